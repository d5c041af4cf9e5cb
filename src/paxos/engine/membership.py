"""Membership changes that clients request from the leader, one at a time."""

from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping

from paxos.engine.events import Client, Outbox
from paxos.engine.rpc import AskForMembers, Declined, Done, LogReply
from paxos.errors import MisuseError
from paxos.log.entries import Configuration, Member
from paxos.log.events import ChangeMembers
from paxos.state_machine._typed.versions import knows, version_text


def why_not_activate(version: int, members: Iterable[str], connected: Mapping[str, int]) -> str:
    """Return why a version cannot be activated yet, or an empty string.

    All members must be connected, and all connected nodes (including joining ones) must support the
    version. `connected` maps each node to the version of its code.
    """
    known: dict[str, int | None] = {**dict.fromkeys(members), **connected}
    lacking = [
        f"{name} is not connected"
        if supported is None
        else f"{name} knows version {version_text(supported)}"
        for name, supported in sorted(known.items())
        if supported is None or not knows(supported, version)
    ]
    reason = f"start code that knows version {version_text(version)} on all nodes first: "
    return (reason + ", ".join(lacking))[:1000] if lacking else ""


class MemberChanges:
    """The membership change in progress, and the requests queued behind it."""

    def __init__(self, out: Outbox) -> None:
        self.waiting: deque[tuple[Client, AskForMembers]] = deque()
        self._out = out
        self._pending: tuple[Configuration, Client, int] | None = None

    def begin_next(self, present: Configuration, connected: Container[str]) -> None:
        """Start the next change once `present` is in effect. No-op changes succeed immediately.

        New members must be connected to this node, because they may have stopped since they caught
        up.
        """
        while self.waiting and self._pending is None:
            self._begin(*self.waiting.popleft(), present, connected)

    def _begin(
        self, client: Client, call: AskForMembers, present: Configuration, connected: Container[str]
    ) -> None:
        members = [Member(*member) for member in call.members]
        before = [Member(*member) for member in call.instead_of]
        absent = [
            f"{member.node_id} is not connected"
            for member in members
            if present.incarnation_of(member.node_id) is None and member.node_id not in connected
        ]
        reply: LogReply | None = None
        try:
            wanted = present.with_members(members, phase1=call.phase1, phase2=call.phase2)
        except MisuseError as error:
            reply = Declined(call.number, str(error)[:1000])
        else:
            if present.names_same_as(wanted.members) and wanted.quorums == present.quorums:
                reply = Done(call.number)  # probably a retry
            elif before and not present.names_same_as(before):
                reason = "the members were changed concurrently: check them, and try again"
                reply = Declined(call.number, reason)
            elif absent:
                reason = f"start the new members first: {', '.join(absent)}"
                reply = Declined(call.number, reason[:1000])
            else:
                self._pending = wanted, client, call.number
                self._out.orders.append(ChangeMembers(wanted))
        if reply is not None:
            self._out.replies.append((client, reply))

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
