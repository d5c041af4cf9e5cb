"""Membership changes that clients request from the leader, one at a time."""

from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping
from typing import Any

from paxos._engine.events import Client, Outputs
from paxos._wire.protocol import MAX_REASON_LENGTH
from paxos._wire.rpc import AskForMembers, Declined, Done, LogReply
from paxos.errors import MisuseError
from paxos.heartbeat import NEVER, Heartbeats
from paxos.log.entries import Configuration, Member
from paxos.log.events import ChangeMembers
from paxos.log.log_node import LogNode
from paxos.messages import Envelope, Heartbeat
from paxos.state_machine._types.versions import knows, version_text

CHECK_TIMEOUTS = 2.0
"""How long a change waits for a quorum to answer, in election timeouts.

It is long enough for a member that is busy or reconnecting.
"""

MAX_CHECK_SECONDS = 3.0
"""The longest wait beyond a heartbeat's round trip, so that a refusal beats a client's timeout."""

EXTRA_HEARTBEAT_INTERVAL = 0.5
"""Seconds between heartbeats during that wait, if the configured interval is longer."""

"""The length limit of `rpc.Reason`."""


def why_not_activate(version: int, members: Iterable[str], connected: Mapping[str, int]) -> str:
    """Return why a version cannot be activated yet, or an empty string.

    All members must be connected, and all connected nodes (including joining ones) must support the
    version. `connected` maps each node to the version of its code.
    """
    # A member that is not connected keeps the value None.
    versions_by_node: dict[str, int | None] = {**dict.fromkeys(members), **connected}
    problems: list[str] = []
    for name, supported in sorted(versions_by_node.items()):
        if supported is None:
            problems.append(f"{name} is not connected")
        elif not knows(supported, version):
            problems.append(f"{name} knows version {version_text(supported)}")
    if not problems:
        return ""
    advice = f"start code that knows version {version_text(version)} on all nodes first"
    return f"{advice}: {', '.join(problems)}"[:MAX_REASON_LENGTH]


def why_no_quorum(wanted: Configuration, reachable: Container[str]) -> str:
    """Return why the reachable nodes could not run this configuration, or an empty string.

    They need the quorums of both phases: one to elect a leader, and one to choose entries.
    """
    names = [member.node_id for member in wanted.members]
    missing = [name for name in names if name not in reachable]
    available = len(names) - len(missing)
    needed = max(wanted.quorums.phase1, wanted.quorums.phase2)
    if available >= needed:
        return ""
    return (
        f"the cluster would lose its quorum: it would need {needed} of {len(names)} members, but "
        f"the leader can reach only {available}. Nothing was changed. Check the node IDs, start or "
        "remove the unreachable members, or force the change (--force, or force=True). "
        f"Unreachable: {', '.join(missing)}"
    )


class MemberChanges:
    """The membership change in progress, and the requests queued behind it.

    A change that leaves no quorum of running members cannot be undone, because undoing it needs a
    quorum. So unless it is forced, a change waits until such a quorum has answered a new heartbeat.
    An open connection is not enough, because a host that hangs or loses power does not close it.
    """

    def __init__(self, out: Outputs) -> None:
        self.waiting: deque[tuple[Client, AskForMembers]] = deque()
        self.incarnations: dict[str, str] = {}
        """The incarnation of each connected peer."""

        self.heartbeat_due = NEVER
        """When to call `extra_heartbeat`."""

        self._out = out
        self._pending: tuple[Configuration, Client, int] | None = None
        self._checking_since = NEVER
        """When the first request in the queue began to wait for heartbeat replies."""

        self._answered_rounds: dict[str, float] = {}
        """For each member, when the latest heartbeat that it has answered was sent."""

    def record_answer(self, heartbeats: Heartbeats, node_id: str, sent_at: float) -> None:
        """Record a reply to a heartbeat."""
        rounds = self._answered_rounds
        if node_id not in rounds:  # the members may have changed
            is_member = heartbeats.quorums.is_member
            self._answered_rounds = {name: rounds[name] for name in rounds if is_member(name)}
        self._answered_rounds[node_id] = sent_at

    def begin_next(
        self,
        present: Configuration,
        connected: Container[str],
        heartbeats: Heartbeats,
        now: float,
        outdated: Container[str] = (),
    ) -> None:
        """Start the next change once `present` is in effect. No-op changes succeed immediately.

        Call this after each input for as long as requests are waiting. `outdated` contains the
        connected nodes whose code does not support the log's active version.
        """
        while self.waiting and self._pending is None:
            client, call = self.waiting[0]
            self._checking_since = min(self._checking_since, now)
            outcome = _validate(call, present, connected, outdated)
            if isinstance(outcome, Configuration):
                outcome = self._with_incarnations(call.number, present, outcome)
            if isinstance(outcome, Configuration) and not call.force:
                reachable = self._reachable(present, outcome, heartbeats)
                reason = why_no_quorum(outcome, reachable)
                if reason:
                    if now < self._checking_since + _check_duration(heartbeats):
                        self._schedule_extra_heartbeat(heartbeats, now)
                        return  # more members may still answer
                    outcome = Declined(call.number, reason[:MAX_REASON_LENGTH])
            self.waiting.popleft()
            self._checking_since = NEVER
            if isinstance(outcome, Configuration):
                self._pending = outcome, client, call.number
                self._out.orders.append(ChangeMembers(outcome))
            else:
                self._out.replies.append((client, outcome))

    def _schedule_extra_heartbeat(self, heartbeats: Heartbeats, now: float) -> None:
        if heartbeats.timing.interval > EXTRA_HEARTBEAT_INTERVAL:
            self.heartbeat_due = min(self.heartbeat_due, now + EXTRA_HEARTBEAT_INTERVAL)

    def extra_heartbeat(self, node: LogNode[bytes], now: float) -> tuple[Envelope[Any], ...]:
        """Ask the members to answer now, because a client would not wait for the next round."""
        if not (self.waiting and node.heartbeats.leads):
            self.heartbeat_due = NEVER
            return ()
        self.heartbeat_due = now + EXTRA_HEARTBEAT_INTERVAL
        return node.log.to_others(Heartbeat(node.heartbeats.ballot, now))

    def _with_incarnations(
        self, number: int, present: Configuration, wanted: Configuration
    ) -> Configuration | Declined:
        """Tie each new member to the data directory from which it is connected."""
        members = {member.node_id: member for member in wanted.members}
        for node_id in _new_members(present, wanted):
            requested = members[node_id]
            running = self.incarnations.get(node_id) or requested.incarnation
            if requested.incarnation not in ("", running):
                reason = (
                    f"{node_id} is connected from another data directory than the requested one: "
                    f"stop all but one {node_id}, and try again"
                )
                return Declined(number, reason)
            members[node_id] = Member(node_id, running, requested.address)
        return Configuration(tuple(members.values()), wanted.phase1, wanted.phase2)

    def _reachable(
        self, present: Configuration, wanted: Configuration, heartbeats: Heartbeats
    ) -> set[str]:
        """Return the leader, the members that answered since the check began, and the new members.

        New members get no heartbeats. The log accepts them only while they keep up with it.
        """
        oldest_expiry = self._checking_since + heartbeats.timeout
        answered = {name for name, expiry in heartbeats.answers if expiry > oldest_expiry}
        # If the timeout has shrunk, `answered` can include members with only an old answer, or
        # with none: a new leader gives each member a grace period for its first one.
        rounds = self._answered_rounds
        recent = {name for name, sent_at in rounds.items() if sent_at >= self._checking_since}
        return {heartbeats.node_id, *(answered & recent), *_new_members(present, wanted)}

    def answer(self, change: Configuration, reply: Callable[[int], LogReply]) -> None:
        """Reply to the client that requested this change, once it is chosen or refused."""
        if self._pending is not None and self._pending[0] == change:
            _, client, number = self._pending
            self._pending = None
            self._out.replies.append((client, reply(number)))

    def give_up(
        self, started: Callable[[int], LogReply], waiting: Callable[[int], LogReply]
    ) -> None:
        """Send one reply for the change in progress, and another to the queued requests."""
        if self._pending is not None:
            self.answer(self._pending[0], started)
        self._out.replies += [(client, waiting(call.number)) for client, call in self.waiting]
        self.waiting.clear()
        self._checking_since = NEVER


def _check_duration(heartbeats: Heartbeats) -> float:
    """Return how many seconds a change waits for a quorum to answer."""
    until_replies = min(heartbeats.timing.interval, EXTRA_HEARTBEAT_INTERVAL) + heartbeats.link_lag
    return min(CHECK_TIMEOUTS * heartbeats.timeout, until_replies + MAX_CHECK_SECONDS)


def _validate(
    call: AskForMembers, present: Configuration, connected: Container[str], outdated: Container[str]
) -> Configuration | Done | Declined:
    """Return the requested configuration, or the reply if the request is redundant or invalid."""
    members = [Member(*member) for member in call.members]
    expected_present = [Member(*member) for member in call.instead_of]
    try:
        wanted = present.with_members(members, phase1=call.phase1, phase2=call.phase2)
    except MisuseError as error:
        return Declined(call.number, str(error)[:MAX_REASON_LENGTH])
    if present.names_same_as(wanted.members) and wanted.quorums == present.quorums:
        return Done(call.number)  # probably a retry
    if expected_present and not present.names_same_as(expected_present):
        reason = "the members were changed concurrently: check them, and try again"
        return Declined(call.number, reason)
    new_members = _new_members(present, wanted)
    # A new member may have stopped since it caught up.
    absent = [name for name in new_members if name not in connected]
    if absent:
        details = ", ".join(f"{name} is not connected" for name in absent)
        return Declined(call.number, f"start the new members first: {details}"[:MAX_REASON_LENGTH])
    # An outdated node can look caught up until it applies the activation, and then it stops.
    outdated_members = [name for name in new_members if name in outdated]
    if outdated_members and not call.force:
        reason = (
            f"the code of {', '.join(outdated_members)} does not support the cluster's active "
            "version: run the same program and release as the members, and try again"
        )
        return Declined(call.number, reason[:MAX_REASON_LENGTH])
    return wanted


def _new_members(present: Configuration, wanted: Configuration) -> list[str]:
    names = [member.node_id for member in wanted.members]
    return [name for name in names if present.incarnation_of(name) is None]
