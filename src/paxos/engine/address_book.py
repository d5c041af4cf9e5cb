"""The addresses at which a client looks for the nodes. No I/O.

Clients may be outside the nodes' network, and so unable to reach the addresses that nodes report.
So a node's configured address comes first. It may be outdated, so the reported one is the fallback.
"""

from collections.abc import Mapping

from paxos.engine.rpc import LogStatus


class AddressBook:
    """Decides which address a client tries next."""

    def __init__(self, configured: Mapping[str, str]) -> None:
        """`configured` has the address of each node in the client's cluster file, by node ID."""
        self.unreachable: dict[str, str] = {}
        """Addresses that could not be reached, with the reason if it is known."""

        self._configured = dict(configured)
        self._known = list(configured.values())
        """The addresses to try, in order."""

    def after(self, current: str) -> str:
        """Return the address to try when the current one has failed."""
        index = self._known.index(current) if current in self._known else -1
        return self._known[(index + 1) % len(self._known)]

    def of_leader(self, node_id: str, reported: str, current: str) -> str:
        """Return the address of the leader to which the current node has redirected the client."""
        configured = self._configured.get(node_id, reported)
        if {configured, reported} <= self.unreachable.keys():
            self.unreachable.clear()  # it may be back
        if configured == current or configured in self.unreachable:
            return reported
        return configured

    def update(self, status: LogStatus, current: str) -> None:
        """Prefer the current members, because every configured node may eventually be replaced."""
        members = {node_id: address for node_id, _, address in status.members if address}
        own = [address for node_id, address in self._configured.items() if node_id in members]
        current_last = sorted(self._configured.values(), key=lambda address: address == current)
        self._known = [*dict.fromkeys([*own, *members.values(), *current_last])]
