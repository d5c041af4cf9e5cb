"""The hook through which a caller learns which command is running."""

from collections.abc import Callable
from typing import TypeAlias

from msgspec import Struct

from paxos.state_machine._inspection.logged_calls import typed_name_of


class RunningCall(Struct, frozen=True, array_like=True, gc=False):
    """A command, and its position in the log."""

    slot: int
    index: int
    """Its index in the outcomes of the entry, where timers follow the requests."""

    is_timer: bool
    command: bytes

    @property
    def source(self) -> str:
        """Where in its entry the call comes from."""
        return "a timer" if self.is_timer else f"command {self.index}"

    def __str__(self) -> str:
        """Describe the call without its arguments, which may be secrets."""
        return f"{typed_name_of(self.command) or 'apply'} (slot {self.slot}, {self.source})"


Tracer: TypeAlias = Callable[[RunningCall, Callable[[bytes], bytes]], bytes]
"""Runs the command of a call with the given function, and returns its result."""
