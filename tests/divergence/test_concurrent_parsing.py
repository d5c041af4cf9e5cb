"""A node parses its machine's source as it starts, while other threads may be parsing too."""

import os
import sys
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

from paxos.state_machine._source import syntax as _syntax
from paxos.state_machine._source.syntax import Source


def test_concurrent_parses_restore_the_warning_filters():
    filters = list(warnings.filters)
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(4) as pool:
            for _ in range(10):
                list(pool.map(lambda _: Source(__file__, globals()), range(8)))
    finally:
        sys.setswitchinterval(interval)
    assert warnings.filters == filters


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_child_does_not_wait_for_a_parse_of_its_parent():
    def fork():
        if not (child := os.fork()):
            os._exit(not _syntax._parser_lock.acquire(blocking=False))
        return os.waitpid(child, 0)[1]

    with _syntax._parser_lock, ThreadPoolExecutor(1) as pool:
        assert pool.submit(fork).result() == 0
