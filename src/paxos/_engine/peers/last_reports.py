"""The last exchange of disk reports, before a node stops cleanly. No I/O.

Reports follow syncs with a delay, so a node that just closed its connections would lack the latest
ones of its peers. So it sends its own with a request for theirs, and waits for the answers.

A member may also stop so soon after its start that it has written nothing, while the others have
moved on. A copy from before that start would then be as good as the original. So such a member
first waits for its next sync.
"""

from collections.abc import Iterable

from paxos._wire.peers import DiskMessage, LastReport, WantLastReport

EXCHANGE_TIMEOUT = 0.5
"""The longest wait, in seconds. A peer may be frozen."""


class LastReports:
    """One node's side of the exchange, whether it is stopping or answering."""

    def __init__(self) -> None:
        self.is_stopping = False
        self._asked_by: set[str] = set()
        self._answers: dict[str, int] = {}
        """For each peer, the first slot that it does not know to be chosen."""

    def after_report_to(self, node_id: str, chosen_below: int) -> list[DiskMessage]:
        """Return the messages that follow a report to this peer."""
        messages: list[DiskMessage] = []
        if node_id in self._asked_by:
            messages.append(LastReport(chosen_below))
        if self.is_stopping and node_id not in self._answers:
            messages.append(WantLastReport())
        return messages

    def receive(self, node_id: str, message: WantLastReport | LastReport) -> bool:
        """Handle a peer's request or answer. Return whether to report immediately."""
        if isinstance(message, WantLastReport) and node_id not in self._asked_by:
            self._asked_by.add(node_id)
            return True
        if isinstance(message, LastReport) and self.is_stopping:
            self._answers[node_id] = message.chosen_below
        return False

    def forget(self, node_id: str) -> None:
        """Drop a peer's request, because its connection has ended."""
        self._asked_by.discard(node_id)

    def is_complete(self, connected: Iterable[str], chosen_below: int, *, has_synced: bool) -> bool:
        """Whether this node may stop. `chosen_below` is the value on its disk."""
        for node_id in connected:
            if node_id not in self._answers:
                return False
            if not has_synced and self._answers[node_id] > chosen_below:
                return False
        return True
