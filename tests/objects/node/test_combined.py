"""Objects in the log of another state machine."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from paxos.errors import MisuseError
from paxos.log.entries import Commands
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK, with_objects
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.proof.sim.log.key_value import KeyValueMachine
from paxos.state_machine import TypedStateMachine, UnknownCommandError, command
from paxos.state_machine._calls.sessions import ActivateVersion, encode_request
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._replica.executor import OutdatedError
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._types.versions import version_of
from state_machine.machines import Inventory, apply_next, plain, restarted

PUT = plain(MARK + Objects.put.call("stock", "dict[str, int]", b"bolt", b"3").payload)
OWN_PUT = plain(Inventory.put.call("nut", 2).payload)
NOTE = plain(Inventory.note.call("nut", "rusty").payload)

InventoryWithObjects = with_objects(Inventory)


def activate(version: int) -> Commands[bytes]:
    return Commands((encode_request(ActivateVersion(version, 5)),))


OBJECTS = activate(version_of(1, 1))


def test_without_objects_a_log_keeps_its_digests_and_snapshots() -> None:
    """This lets a rolling deploy add the objects to a running cluster."""
    old, new = Replica(Inventory), Replica(InventoryWithObjects)
    for entry in (OWN_PUT, PUT, NOTE, OWN_PUT):
        assert apply_next(old, entry) == apply_next(new, entry)
    assert old.digest == new.digest
    assert old.state_digest() == new.state_digest()
    assert restarted(old, InventoryWithObjects).machine.own.stock == {"nut": 4}
    assert restarted(new, Inventory).machine.stock == {"nut": 4}


def test_objects_are_unknown_until_the_log_activates_them() -> None:
    replica = Replica(InventoryWithObjects)
    with pytest.raises(UnknownCommandError):
        apply_next(replica, PUT)[0].value()
    apply_next(replica, OBJECTS)
    apply_next(replica, PUT)[0].value()
    assert replica.machine.objects.objects["stock"].entries == {b"bolt": b"3"}


def test_code_without_objects_stops_when_they_are_activated() -> None:
    with pytest.raises(OutdatedError, match="1 with objects 1, but this node supports only 2"):
        apply_next(Replica(Inventory), OBJECTS)


def test_a_snapshot_holds_both_machines() -> None:
    replica = Replica(InventoryWithObjects)
    for entry in (OBJECTS, OWN_PUT, PUT):
        apply_next(replica, entry)
    copy = restarted(replica)
    assert copy.machine.own.stock == {"nut": 2}
    assert copy.machine.objects.objects["stock"].entries == {b"bolt": b"3"}
    assert copy.state_digest() == replica.state_digest()
    assert apply_next(copy, PUT) == apply_next(replica, PUT)


def test_each_machine_has_a_version_of_its_own() -> None:
    replica = Replica(InventoryWithObjects)
    apply_next(replica, OBJECTS)
    with pytest.raises(UnknownCommandError):
        apply_next(replica, NOTE)[0].value()
    apply_next(replica, activate(2))
    apply_next(replica, NOTE)[0].value()
    apply_next(replica, PUT)[0].value()
    assert restarted(replica).machine.active_version == version_of(1, 2)


def test_a_log_of_objects_alone_has_them_from_its_first_slot() -> None:
    replica = Replica(with_objects())
    apply_next(replica, PUT)[0].value()
    assert restarted(replica).machine.objects.objects["stock"].entries == {b"bolt": b"3"}


def test_a_snapshot_is_converted_only_if_both_machines_keep_their_data() -> None:
    replica = Replica(InventoryWithObjects)
    for entry in (OBJECTS, OWN_PUT, PUT):
        apply_next(replica, entry)
    chunks = list(replica.machine.snapshot())
    assert replica.machine.has_converted(chunks)
    for lost_objects in (False, True):
        partial = InventoryWithObjects()
        partial.active_version = replica.machine.active_version
        partial.restore(chunk for chunk in chunks if chunk.startswith(MARK) != lost_objects)
        with pytest.raises(MisuseError, match="fields that this code does not know"):
            partial.has_converted(chunks)


def test_only_polls_of_objects_have_topics_and_can_be_urgent() -> None:
    machine = InventoryWithObjects()
    for lease in (1, 2, 3):
        machine.objects.open_lease(lease, 1000)
        machine.objects.claim("report", lease, 1, "")
    next_holder, last_waiter = (MARK + Objects.tokens.call(lease).payload for lease in (2, 3))
    own = Inventory.there.call("nut").payload
    queries = [next_holder, last_waiter, own]
    assert [machine.topics_of(query) for query in queries] == [[2], [3], None]
    assert [machine.is_urgent(query) for query in queries] == [True, False, False]


def test_only_a_program_without_a_machine_adopts_the_built_in_store() -> None:
    assert with_objects().for_log_of("KeyValues").make is KeyValues
    assert InventoryWithObjects.for_log_of("KeyValues") is InventoryWithObjects


def test_a_machine_is_added_only_to_a_log_of_objects_alone() -> None:
    objects_alone = with_objects()
    name = EmptyMachine.machine_name
    assert objects_alone.for_log_of(name) is objects_alone
    assert InventoryWithObjects.for_log_of("Other") is InventoryWithObjects
    added = InventoryWithObjects.for_log_of(name)
    assert added.machine_name == name
    replica = Replica(added)
    apply_next(replica, PUT)[0].value()
    with pytest.raises(UnknownCommandError):
        apply_next(replica, OWN_PUT)[0].value()
    apply_next(replica, activate(added.version))
    apply_next(replica, OWN_PUT)[0].value()
    assert restarted(replica).machine.own.stock == {"nut": 2}


class Careless(TypedStateMachine):
    """Has a command that fails, and would change the state once more afterwards."""

    count: int = 0

    @command
    def fail(self) -> None:
        def counting() -> Iterator[None]:
            try:
                yield
            finally:
                self.count += 1

        left_open = counting()
        next(left_open)
        raise KeyError


def test_a_failed_command_leaves_nothing_behind() -> None:
    replica = Replica(with_objects(Careless))
    apply_next(replica, plain(Careless.fail.call().payload))
    assert replica.machine.own.count == 0


def test_a_machine_that_cannot_undo_its_failures_is_refused():
    with pytest.raises(MisuseError, match="derive KeyValueMachine from TypedStateMachine"):
        with_objects(KeyValueMachine)
