"""Checks that a state can be restored, before it becomes a backup."""

from collections.abc import Callable, Iterable
from itertools import zip_longest

from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine
from paxos.state_machine._disk.stored import disk_machine_in, fitted
from paxos.state_machine._errors import words
from paxos.state_machine._once.switch import Switch
from paxos.state_machine._replica.replica import Make


def checked_chunks(machine: StateMachine, make: Make[StateMachine]) -> tuple[Iterable[bytes], str]:
    """Return the snapshot of a machine, and why a new one could not restore it, or ""."""
    cls = type(own_machine(machine))
    if (cls.snapshot, cls.restore) == (TypedStateMachine.snapshot, TypedStateMachine.restore):
        return machine.snapshot(), ""  # each command has checked what it stored
    if disk_machine_in(machine) is not None:  # it may not fit into memory
        problem = _why_not_restore(machine.snapshot, make, machine.active_version)
        return machine.snapshot(), problem
    chunks = list(machine.snapshot())
    return chunks, _why_not_restore(lambda: iter(chunks), make, machine.active_version)


def _why_not_restore(
    read: Callable[[], Iterable[bytes]], make: Make[StateMachine], version: int
) -> str:
    try:
        restored = fitted(make(), version)
        switch = Switch(restored)
        restored.active_version = version
        switch.restore(restored, iter(read()))
        is_same = all(new == old for new, old in zip_longest(restored.snapshot(), read()))
        if is_same or restored.has_converted(read()):
            return ""
    except Exception as error:  # noqa: BLE001 - `restore` may raise anything
        return words(error)
    return "the restored state differs"
