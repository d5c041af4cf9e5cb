"""Which errors show that a host has run out of descriptors or memory."""

import errno
import os

import pytest

from paxos.errors import FaultError
from paxos.runtime._process.resources import lacks_descriptors, shortage_in

SHORTAGES = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}


def error_of(number):
    return OSError(number, os.strerror(number))


def test_only_a_lack_of_descriptors_or_memory_is_a_shortage():
    assert {number for number in errno.errorcode if shortage_in(error_of(number))} == SHORTAGES


def test_a_shortage_is_found_behind_the_error_that_it_has_caused():
    error = FaultError("cannot read")
    error.__cause__ = error_of(errno.EMFILE)
    assert "ulimit" in shortage_in(error)


@pytest.mark.parametrize(
    ("needed", "number", "lacks"),
    [(2, errno.EMFILE, False), (3, errno.EMFILE, True), (3, errno.EACCES, False)],
)
def test_descriptors_are_counted_by_opening_and_closing_them(needed, number, lacks):
    free = [-1, -2]

    def open_file(*_):
        if not free:
            raise error_of(number)
        return free.pop()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "open", open_file)
        patch.setattr(os, "close", free.append)
        assert lacks_descriptors(needed) == lacks
    assert len(free) == 2
