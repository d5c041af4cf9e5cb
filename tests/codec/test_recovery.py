"""Recovering a machine from its node's store."""

from __future__ import annotations

from pathlib import Path

import pytest

from paxos import DurableState, Identity, Proposal, ProposalID, Quorums, Timing, durable
from paxos.codec import MalformedError, encode_state, recover_machine

OWNER = durable.Owner("shop", "A", "a1b2c3d4")
STATE = DurableState(3, ProposalID(5, "B"), Proposal(ProposalID(4, "C"), b"tea"))
MEMBERS = Quorums.majority("ABC")


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """The memory of a node that has run."""
    durable.init(tmp_path / "A", OWNER, initial=encode_state(DurableState()))
    with durable.open(tmp_path / "A") as store:
        store.save(encode_state(STATE))
    return tmp_path / "A"


def test_recovery_restores_the_promise_and_the_accepted_proposal(directory: Path) -> None:
    with durable.open(directory) as store:
        assert recover_machine(store, MEMBERS, now=0.0).node.durable == STATE


def test_a_recovered_machine_has_the_identity_stored_on_disk(directory: Path) -> None:
    with durable.open(directory) as store:
        machine = recover_machine(store, MEMBERS, now=0.0)
    assert machine.node.node.identity == Identity("shop", "A", "a1b2c3d4")


def test_a_recovered_machine_uses_the_given_time_and_timing(directory: Path) -> None:
    timing = Timing(interval=1.0, window=10.0, backoff=1.0)
    with durable.open(directory) as store:
        machine = recover_machine(store, MEMBERS, timing=timing, now=100.0)
    assert machine.deadline == 110.0 + timing.delay("A", 0)


def test_a_store_without_node_state_is_refused(tmp_path: Path) -> None:
    durable.init(tmp_path / "A", OWNER, initial=b"something else")
    with (
        durable.open(tmp_path / "A") as store,
        pytest.raises(MalformedError, match="cannot decode"),
    ):
        recover_machine(store, MEMBERS, now=0.0)
