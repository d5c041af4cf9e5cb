"""The clients that wait for the outcomes of commands."""

from collections.abc import Callable, Iterable, Sequence

from paxos._engine.events import Client, Outputs
from paxos._engine.pacing.delay_window import REQUEST_COST
from paxos._wire.rpc import Answered, LogReply
from paxos.state_machine._calls.sessions import Outcome

REQUEST_BYTES = 4096
"""Every this many bytes of pending requests count as one more request, which bounds memory."""


class WaitingClients:
    """A command is identified by its bytes, which include its session and sequence number."""

    def __init__(self, out: Outputs) -> None:
        self._out = out
        self._commands: dict[bytes, list[tuple[Client, int]]] = {}
        """For each pending command, the clients that wait for it, with their request numbers."""

        self.urgent: set[bytes] = set()
        """The pending commands that are urgent. They do not use up the room of other requests."""

        self.command_cost = 0
        """The cost of all pending commands, as a `DelayWindow` counts it."""

    @property
    def count(self) -> int:
        """The number of pending requests."""
        return len(self._commands)

    @property
    def waiting(self) -> int:
        """Like `count`, but large commands count several times."""
        command_bytes = self.command_cost - REQUEST_COST * len(self._commands)
        return self.count + command_bytes // REQUEST_BYTES

    def is_pending(self, request: bytes) -> bool:
        """Whether a client is waiting for this command."""
        return request in self._commands

    def first_for(self, request: bytes) -> Client:
        """Return the first client that waits for this command, or None."""
        return next((client for client, _ in self._commands.get(request, ())), None)

    def wait_for(self, request: bytes, client: Client, number: int) -> bool:
        """Reply to this client once the request is applied. Return False for a duplicate."""
        clients = self._commands.get(request)
        if clients is None:
            self._commands[request] = [(client, number)]
            self.command_cost += len(request) + REQUEST_COST
            return True
        clients.append((client, number))
        return False

    def send_outcomes(self, requests: Sequence[bytes], outcomes: Iterable[Outcome]) -> int:
        """Reply to all clients that wait for these requests, and return their number."""
        pending = self._commands.keys() & requests
        self.urgent -= pending
        self.command_cost -= sum(map(len, pending)) + REQUEST_COST * len(pending)
        replies = self._out.replies
        earlier_replies = len(replies)
        for request, outcome in zip(requests, outcomes, strict=True):
            for client, number in self._commands.pop(request, ()):
                replies.append((client, Answered(number, outcome)))
        return len(replies) - earlier_replies

    def give_up(self, requests: Iterable[bytes], reply: Callable[[int], LogReply]) -> None:
        """Send this reply to all clients that wait for these requests."""
        for request in requests:
            for client, number in self.pop(request):
                self._out.replies.append((client, reply(number)))

    def give_up_all(self, reply: Callable[[int], LogReply], but: Iterable[bytes] = ()) -> None:
        """Send this reply to all waiting clients, except for the requests in `but`."""
        kept = frozenset(but)
        self.give_up([request for request in self._commands if request not in kept], reply)

    def pop(self, request: bytes) -> list[tuple[Client, int]]:
        """Remove and return the clients that wait for this request, with their numbers."""
        clients = self._commands.pop(request, None)
        if clients is None:
            return []
        self.urgent.discard(request)
        self.command_cost -= len(request) + REQUEST_COST
        return clients
