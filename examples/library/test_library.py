"""The library's tests. In this directory, run `pytest`."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped"
# pyright: basic

import pytest
from django.db import IntegrityError
from library import Library

from paxos.state_machine import CommandError
from paxos.testing import LocalCluster


@pytest.fixture
def library() -> Library:
    """A plain instance, with a temporary database."""
    library = Library()
    library.migrate()
    library.add("Emma")
    return library


def test_a_book_is_lent_to_one_reader_at_a_time(library: Library) -> None:
    loan = library.lend("Emma", "ann")
    with pytest.raises(CommandError, match="on loan"):
        library.lend("Emma", "bob")
    library.take_back(loan)
    library.lend("Emma", "bob")
    assert library.borrowed_by("bob") == ["Emma"]


def test_a_loan_can_be_renewed_twice(library: Library) -> None:
    loan = library.lend("Emma", "ann")
    assert [library.renew(loan) for _ in range(3)] == [True, True, False]


def test_the_random_id_of_a_loan_survives_the_leader() -> None:
    with LocalCluster(Library) as cluster:
        cluster.call(Library.migrate.call())
        cluster.call(Library.add.call("Emma"))
        loan = cluster.call(Library.lend.call("Emma", "ann"))
        cluster.crash(cluster.leader)
        assert cluster.call(Library.renew.call(loan))


def test_the_caller_gets_the_error_of_the_orm() -> None:
    with LocalCluster(Library) as cluster:
        cluster.call(Library.migrate.call())
        cluster.call(Library.add.call("Emma"))
        with pytest.raises(IntegrityError, match="UNIQUE"):
            cluster.call(Library.add.call("Emma"))
