"""How a removed member leaves the cluster.

A removed member is still needed to finish the slots in which it had a vote. It therefore waits
until enough of the current members confirm that they have persisted those slots as chosen.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from msgspec.structs import replace

from paxos.log.events import LogStep, Removed
from paxos.log.messages import SavedBelow

if TYPE_CHECKING:  # which imports this module
    from paxos.log.log import Log

L = TypeVar("L", bound="Log[Any]")


def part(log: L, before: L) -> LogStep[L, Any]:
    """After a membership change, notify the removed members, or wait for confirmation."""
    start = log.configurations.start
    if start == before.configurations.start:
        return LogStep(log)
    if log.is_member:
        gone = tuple(member for member in before.voters if member not in log.voters)
        messages = log.slots.to(SavedBelow(start), *gone)
        return LogStep(replace(log, removal_saved_by=None), messages)
    if before.is_member or log.removal_saved_by is not None:
        return LogStep(replace(log, removal_saved_by=()))
    return LogStep(log)


def confirm_removal(log: L, learner: str) -> LogStep[L, Any]:
    """Notify a non-voting node that it is no longer needed, in case it missed the message."""
    start = log.configurations.start
    if not start or learner in log.voters:
        return LogStep(log)
    return LogStep(log, log.to(learner, SavedBelow(start)))


def receive_saved_below(log: L, member: str, slot: int) -> LogStep[L, Any]:
    """Count a member's confirmation, and leave once every phase-1 quorum includes one.

    Any future leader then learns that all earlier slots are chosen, and need not prepare them.
    """
    if log.removal_saved_by is None or log.is_member:
        return LogStep(log)
    if slot < log.configurations.start or not log.quorums.is_member(member):
        return LogStep(log)
    saved_by = tuple(sorted({*log.removal_saved_by, member}))
    if not log.quorums.blocks_phase1(saved_by):
        return LogStep(replace(log, removal_saved_by=saved_by))
    return LogStep(replace(log, removal_saved_by=None), (), (Removed(),))
