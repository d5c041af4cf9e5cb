"""The table of what a node may do while it doubts its replica."""

from itertools import combinations

import pytest

from paxos.state_machine._trust import Doubt, Rights, Trust

FORBIDDEN = {
    Doubt.UNCHECKED: {"regular_snapshot"},
    Doubt.UNCHECKED_ROWS: {"commit", "snapshot"},
    Doubt.DIFFERS: {"install"},
    Doubt.STRANDED: {"lead"},
    Doubt.OUTVOTED: {"send_snapshot"},
    Doubt.DIVERGED: {"lead"},
    Doubt.DAMAGED: {"send_snapshot", "install", "lead"},
    Doubt.NO_DIRECTORY: {"regular_snapshot", "lead", "follow"},
}


def forbidden(trust):
    return {right for right in Rights._fields if not getattr(trust.may, right)}


@pytest.mark.parametrize("doubt", Doubt)
def test_a_doubt_forbids_what_its_row_says(doubt):
    trust = Trust()
    trust.set(doubt, "a reason")
    assert forbidden(trust) == FORBIDDEN[doubt]


@pytest.mark.parametrize(("one", "other"), list(combinations(Doubt, 2)))
def test_two_doubts_leave_only_the_rights_that_both_allow(one, other):
    trust = Trust()
    trust.set(one, "a reason")
    trust.set(other, "another reason")
    assert forbidden(trust) == FORBIDDEN[one] | FORBIDDEN[other]


@pytest.mark.parametrize("doubt", Doubt)
def test_the_end_of_a_doubt_restores_all_rights(doubt):
    trust = Trust()
    trust.set(doubt, "a reason")
    trust.set(doubt, "")
    assert forbidden(trust) == set()


def test_a_listener_hears_only_that_a_doubt_begins():
    trust = Trust()
    heard = []
    trust.listen(heard.append)
    for reason in "a reason", "a better reason", "":
        trust.set(Doubt.OUTVOTED, reason)
    assert heard == [Doubt.OUTVOTED]
