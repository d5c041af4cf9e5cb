"""A page of the history, which `HistoryPart` carries: entries of the log, with their trail."""

from msgspec import Struct

from paxos.state_machine._once.trail import Applied


class SlotHistory(Struct, array_like=True, frozen=True):
    """A slot that has commands."""

    slot: int
    commands: tuple[bytes, ...]
    unix_time: int = 0
    """The leader's clock in milliseconds, or 0 if it is not known."""

    applied: list[Applied] | None = None
    """For each command, and then for each timer. None if the node has no trail of this slot."""


class HistoryPage(Struct, frozen=True):
    """The next slots from the requested one on. It has none if that one is below `first_kept`."""

    first_kept: int
    end: int
    """The slot to ask for next."""

    slots: list[SlotHistory]
    schema: bytes | None
    """The present schema of the user's class, which also describes all earlier values."""
