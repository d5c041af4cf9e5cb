"""The I/O that the checks of a running node need."""

from collections.abc import Callable, Iterator
from typing import Protocol

from paxos._engine.divergence.first_run import FirstRun
from paxos._engine.divergence.verdict import NodeHistory
from paxos._engine.events import ServiceInput
from paxos._wire.peers import Digests
from paxos.log.entries import Entry


class MonitorWorld(Protocol):
    """Timers, messages and disk tasks. The tasks run in order with those of the service."""

    def now(self) -> float:
        """Return the monotonic time, in seconds."""
        ...

    def call_at(self, when: float, callback: Callable[[], None]) -> None:
        """Call back at this time, unless the node has stopped."""

    def send(self, node_id: str, message: Digests) -> None:
        """Send a message to a peer, if it is connected."""

    def feed(self, input: ServiceInput) -> None:
        """Pass an input to the service."""

    def save(self, first_run: FirstRun, done: Callable[[], None]) -> None:
        """Add to the file of results."""

    def save_history(self, history: NodeHistory) -> None:
        """Write the history to disk, unless it is there already."""

    def read_entry(self, slot: int, done: Callable[[Entry[bytes]], None]) -> None:
        """Look up a chosen entry. One that was trimmed is a no-op."""

    def read_exclusively(self, steps: Iterator[None]) -> bool:
        """Take these steps in place of a snapshot. Return False if one is in the way."""
        ...

    def error(self, text: str) -> None:
        """Log an error."""

    def warning(self, text: str) -> None:
        """Log a warning."""
