"""Lets a bare `SQLiteStateMachine` follow a log in which `join` has activated the objects.

`join` does that unasked, for the clock and the revised rules. So it must not lock out a program
that passes the bare class to `serve_log`.
"""

from typing import Any

from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MachineWithObjects
from paxos.state_machine._classes.application import name_of
from paxos.state_machine._disk.machine import DiskStateMachine, LateObjects
from paxos.state_machine._types.versions import version_of


class _Wrapper(MachineWithObjects, LateObjects):
    def __getattr__(self, name: str) -> Any:
        """Let a program that expects its own class in `replica.machine` use that."""
        if name.startswith("_") or not name.isidentifier():
            raise AttributeError(name)
        return getattr(self.own, name)


def with_late_objects(own: DiskStateMachine) -> MachineWithObjects:
    """Wrap a machine that already exists."""
    cls = type(own)
    class_attributes = {
        "make": cls,
        "version": version_of(Objects.version, cls.version),
        "machine_name": name_of(own),
        "snapshot_is_stable": own.snapshot_is_stable,
    }
    wrapper: type[_Wrapper] = type(cls.__name__, (_Wrapper,), class_attributes)
    return wrapper(own)
