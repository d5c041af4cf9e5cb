"""Abstract time for heartbeats: any armed timer may fire next.

An explorer that tracked real timestamps would try only one clock speed, and would never terminate.
Instead, each deadline is reduced to one of three values: pending, expired or unset. The clock
always reads 0, so the number of states stays finite.

This deliberately allows more behaviors than real clocks do, so a property that holds here holds for
all clocks. In particular, a late or duplicated heartbeat round counts as a new one.
"""

from typing import cast

from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.heartbeat import NEVER, NOBODY, HeartbeatNode, Leader
from paxos.messages import NOTHING_CHOSEN, Heartbeat
from paxos.proof.rules.breakage import AnyMachine, AnyNode
from paxos.proof.scenario.commands import Timer

NOW = 0.0
PENDING = 1.0
EXPIRED = -NEVER

CHALLENGE = "challenge"
ROUND = "round"
LEADER = "leader"
PERSIST = "persist"
SETTLE = "settle"
ANSWER = "answer-of-"
"""The prefix of the timer that expires a member's heartbeat reply. The member's ID follows it."""

_FIELDS = {CHALLENGE: "waits_until", ROUND: "round_at", PERSIST: "persist_due"}
"""Maps each timer whose deadline is a field of `Heartbeats` to the name of that field."""


def normalised(node: HeartbeatNode[str]) -> HeartbeatNode[str]:
    """Return the node with each deadline reduced to pending, expired or unset."""
    beats = node.heartbeats
    ballot, since, until = beats.followed
    if EXPIRED < since < NEVER:
        since = NOW
    beats = replace(
        beats,
        followed=Leader(ballot, since, _abstracted(until)),
        answers=tuple((member, _abstracted(until)) for member, until in beats.answers),
        heard=Heartbeat(beats.heard.leading, EXPIRED),
        asked_at=EXPIRED,
        attempt=0,  # the attempt count only lengthens backoffs
        **{field: _abstracted(getattr(beats, field)) for field in _FIELDS.values()},
    )
    return replace(node, heartbeats=beats)


def _abstracted(instant: float) -> float:
    if instant == NEVER:
        return NEVER
    return PENDING if instant > NOW else EXPIRED


def timers(node: HeartbeatNode[str]) -> tuple[str, ...]:
    """Return the names of the timers that may fire next."""
    beats = node.heartbeats
    if node.chosen is not NOTHING_CHOSEN:
        return ()
    armed = {
        CHALLENGE: beats.waits_until == PENDING and beats.followed == NOBODY,
        ROUND: beats.round_at == PENDING,
        LEADER: beats.followed.until == PENDING,
        PERSIST: beats.persist_due == PENDING,
        SETTLE: beats.followed.since == NOW,
    }
    armed |= {ANSWER + member: until == PENDING for member, until in beats.answers}
    return tuple(name for name, is_armed in armed.items() if is_armed)


def fired(node: HeartbeatNode[str], name: str) -> HeartbeatNode[str]:
    """Return the node with the deadline of this timer set to the current time."""
    beats = node.heartbeats
    if name in _FIELDS:
        beats = replace(beats, **{_FIELDS[name]: NOW})
    elif name == LEADER:
        beats = replace(beats, followed=beats.followed._replace(until=NOW))
    elif name.startswith(ANSWER):
        beats = beats.count({**dict(beats.answers), name.removeprefix(ANSWER): NOW})
    elif beats.followed != NOBODY:  # a scenario may fire `SETTLE` after the leader is gone
        beats = replace(beats, followed=beats.followed._replace(since=EXPIRED))
    return replace(node, heartbeats=beats)


def fire[M](machine: M, command: Timer) -> M:
    """Return the machine with a timer set to fire now. Raises `MisuseError` if it is not armed."""
    node: AnyNode = _real(machine).node
    armed = timers(node) if isinstance(node, HeartbeatNode) else ()
    if not isinstance(node, HeartbeatNode) or command.name not in (*armed, SETTLE):
        raise MisuseError(f"{command.node_id} has no timer {command.name!r}: it has {armed}")
    return _with_node(machine, fired(node, command.name))


def at_rest[M](machine: M) -> M:
    """Return the machine with each deadline reduced to pending, expired or unset."""
    node: AnyNode = _real(machine).node
    return _with_node(machine, normalised(node)) if isinstance(node, HeartbeatNode) else machine


def _with_node[M](machine: M, node: HeartbeatNode[str]) -> M:
    real = _real(machine)
    return cast("M", type(real).restore(real.snapshot()._replace(node=node)))


def _real(machine: object) -> AnyMachine:
    return cast("AnyMachine", machine)  # only single-decree clusters use abstract time
