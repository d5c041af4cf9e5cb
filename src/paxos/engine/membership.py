"""Changes of the members that clients ask a leader for, one after the other."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping

from paxos.engine.events import Client, Outbox
from paxos.engine.rpc import AskForMembers, Declined, Done, LogReply
from paxos.errors import MisuseError
from paxos.log.entries import Configuration, Member
from paxos.log.events import ChangeMembers
from paxos.state_machine._typed.versions import knows, version_text


def why_not_activate(version: int, members: Iterable[str], connected: Mapping[str, int]) -> str:
    """Name the members that are not connected and the nodes with older code, if there are any.

    `connected` has the version of each node's code. Nodes that are about to join count, too.
    """
    known: dict[str, int | None] = {**dict.fromkeys(members), **connected}
    lacking = [
        f"{name} is not connected" if its is None else f"{name} knows version {version_text(its)}"
        for name, its in sorted(known.items())
        if its is None or not knows(its, version)
    ]
    reason = f"start code that knows version {version_text(version)} on all nodes first: "
    return (reason + ", ".join(lacking))[:1000] if lacking else ""


class MemberChanges:
    """The change that is under way, and the calls that wait for it to take effect."""

    def __init__(self, out: Outbox) -> None:
        self.waiting: deque[tuple[Client, AskForMembers]] = deque()
        self._out = out
        self._under_way: tuple[Configuration, Client, int] | None = None

    def begin_next(self, present: Configuration, connected: Container[str]) -> None:
        """Order the next changes once `present` is in effect. Answer calls that change nothing.

        New members must be connected to this node, because they may have stopped since they caught
        up.
        """
        while self.waiting and self._under_way is None:
            self._begin(*self.waiting.popleft(), present, connected)

    def _begin(
        self,
        client: Client,
        call: AskForMembers,
        present: Configuration,
        connected: Container[str],
    ) -> None:
        members = [Member(*each) for each in call.members]
        before = [Member(*each) for each in call.instead_of]
        absent = [
            f"{each.node_id} is not connected"
            for each in members
            if present.incarnation_of(each.node_id) is None and each.node_id not in connected
        ]
        reply: LogReply | None = None
        try:
            wanted = present.with_members(members, phase1=call.phase1, phase2=call.phase2)
        except MisuseError as error:
            reply = Declined(call.number, str(error)[:1000])
        else:
            if present.names_same_as(wanted.members) and wanted.quorums == present.quorums:
                reply = Done(call.number)  # a repeated call, perhaps
            elif before and not present.names_same_as(before):
                reason = "the members were changed meanwhile: look at them, and ask again"
                reply = Declined(call.number, reason)
            elif absent:
                reason = f"start newcomers first: {', '.join(absent)}"
                reply = Declined(call.number, reason[:1000])
            else:
                self._under_way = wanted, client, call.number
                self._out.orders.append(ChangeMembers(wanted))
        if reply is not None:
            self._out.replies.append((client, reply))

    def answer(self, change: Configuration, reply: Callable[[int], LogReply]) -> None:
        """Answer the client that asked for this change, once it is chosen or refused."""
        if self._under_way is not None and self._under_way[0] == change:
            _, client, number = self._under_way
            self._under_way = None
            self._out.replies.append((client, reply(number)))

    def give_up(self, begun: Callable[[int], LogReply], waiting: Callable[[int], LogReply]) -> None:
        """Give one reply to the call whose change was begun, and another to the waiting calls."""
        if self._under_way is not None:
            self.answer(self._under_way[0], begun)
        self._out.replies += [(client, waiting(call.number)) for client, call in self.waiting]
        self.waiting.clear()
