"""Old and new code treat a new command as unknown until its version is activated."""

from __future__ import annotations

from typing import ClassVar

import pytest

from paxos.errors import MisuseError
from paxos.log.entries import Commands
from paxos.state_machine import TypedStateMachine, command
from paxos.state_machine._calls.sessions import ActivateVersion, Outcome, Verdict, encode_request
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._types.versions import (
    MAX_ADDED,
    added_as,
    joined,
    knows,
    parts_of,
    requested,
    version_of,
    version_text,
)
from state_machine.machines import Inventory, apply_next, plain, restarted

NOTE_PAYLOAD = Inventory.note.call("bolt", "rusty").payload
NOTE = plain(NOTE_PAYLOAD)


def activate(version: int) -> Commands[bytes]:
    return Commands((encode_request(ActivateVersion(version, 5)),))


class FirstInventory(TypedStateMachine):
    """Inventory as it was before version 2."""

    version: ClassVar[int] = 1

    stock: dict[str, int]
    reserved: list[tuple[str, int]]
    moved: int = 0

    @command
    def put(self, item: str, count: int) -> int:
        self.stock[item] = self.stock.get(item, 0) + count
        self.moved += count
        return self.stock[item]


def test_a_command_is_unknown_before_its_version_is_active() -> None:
    replica = Replica(Inventory)
    assert apply_next(replica, NOTE)[0].verdict is Verdict.UNKNOWN_COMMAND
    assert apply_next(replica, activate(2)) == [Outcome(None, 5, Verdict.ACTIVATED)]
    assert apply_next(replica, NOTE)[0].verdict is Verdict.ANSWERED


def test_a_version_never_goes_back() -> None:
    replica = Replica(Inventory)
    for version in (2, 1):
        assert apply_next(replica, activate(version))[0].verdict is Verdict.ACTIVATED
    assert replica.machine.active_version == 2


def test_the_versions_of_an_application_and_its_objects_are_compared_one_by_one() -> None:
    both = version_of(1, 2)
    assert knows(both, 2)
    assert knows(both, version_of(1, 1))
    assert not knows(version_of(1, 1), 2)
    assert not knows(2, version_of(1, 1))
    assert joined(version_of(1, 1), 2) == joined(2, version_of(1, 1)) == both
    assert version_text(both) == "2 with objects 1"


@pytest.mark.parametrize("older", [1704067200000, 1704067200000000000])
def test_a_version_may_be_a_timestamp(older: int) -> None:
    newer = older + older // 500
    assert knows(newer, older)
    assert not knows(older, newer)
    assert joined(newer, older) == newer
    assert version_text(newer) == str(newer)


def test_a_nanosecond_timestamp_is_too_high_a_version_for_objects() -> None:
    with pytest.raises(MisuseError, match="number versions from 1"):
        version_of(1, 1704067200000000000)


def test_a_requested_version_of_an_added_machine_activates_that_machine() -> None:
    own = version_of(3, 2) + added_as("Ledger", 2)
    other = version_of(3, 2) + added_as("Shop", 2)
    version = requested(2, own)
    assert parts_of(version) == (1, 2), "it activates no newer objects"
    assert knows(own, version)
    assert not knows(other, version)
    assert requested(MAX_ADDED, own) == MAX_ADDED
    assert requested(2, version_of(3, 2)) == 2


def test_the_version_of_an_added_machine_leaves_room_for_its_name() -> None:
    assert added_as("Ledger", MAX_ADDED - 1) == added_as("Ledger", 1)
    with pytest.raises(MisuseError, match=f"version {MAX_ADDED} is too high to be added"):
        added_as("Ledger", MAX_ADDED)


def test_old_and_new_code_agree_until_the_version_is_activated() -> None:
    old, new = Replica(FirstInventory), Replica(Inventory)
    for entry in (plain(Inventory.put.call("bolt", 1).payload), activate(1)):
        assert apply_next(old, entry) == apply_next(new, entry)
    assert (old.digest, old.state_digest()) == (new.digest, new.state_digest())


@pytest.mark.parametrize("payload", [NOTE_PAYLOAD, NOTE_PAYLOAD[:-1], b"\x92\xa4note\x01"])
def test_old_and_new_code_reject_an_inactive_command_identically(payload: bytes) -> None:
    old, new = Replica(FirstInventory), Replica(Inventory)
    outcomes = apply_next(new, plain(payload))
    assert outcomes == apply_next(old, plain(payload))
    assert outcomes[0].verdict is Verdict.UNKNOWN_COMMAND
    assert old.digest == new.digest


def test_new_code_restores_a_snapshot_of_old_code() -> None:
    old = Replica(FirstInventory)
    apply_next(old, plain(Inventory.put.call("bolt", 1).payload))
    new = restarted(old, Inventory)
    assert new.machine.stock == {"bolt": 1}
    assert new.state_digest() == old.state_digest()


def test_the_active_version_is_in_the_snapshot() -> None:
    replica = Replica(Inventory)
    apply_next(replica, activate(2))
    apply_next(replica, NOTE)
    copy = restarted(replica)
    assert (copy.machine.active_version, copy.machine.notes) == (2, {"bolt": "rusty"})
