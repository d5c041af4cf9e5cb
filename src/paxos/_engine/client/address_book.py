"""The addresses at which a client looks for the nodes. No I/O.

Clients may be outside the nodes' network, and so unable to reach the addresses that nodes report.
So a node's configured address comes first. It may be outdated, so the reported one is the fallback.
"""

from collections.abc import Mapping

from paxos._wire.rpc import LogStatus


class AddressBook:
    """Decides which address a client tries next."""

    def __init__(self, configured: Mapping[str, str]) -> None:
        """`configured` has the address of each node in the client's cluster file, by node ID."""
        self.unreachable: dict[str, str] = {}
        """Addresses that could not be reached, with the reason if it is known."""

        self._configured = dict(configured)
        self._known = list(configured.values())
        """The addresses to try, in order."""

        self._members = self._known
        """The addresses of the current members, as opposed to nodes that were removed."""

        self._failed: set[str] = set()
        """The addresses that have failed or redirected since the client was last served."""

        self._tried: set[str] = set()
        """The addresses that were dialed since a node of the client's own cluster last answered."""

        self._foreign: set[str] = set()
        """Those at which the latest attempt has reached a node of another cluster."""

        self._mismatched: set[str] = set()
        """Those at which it has reached a node with another protocol number or secret."""

    @property
    def is_incompatible(self) -> bool:
        """Whether most nodes have another protocol or secret. A single one may be misconfigured."""
        configured = set(self._configured.values())
        return 2 * len(self._mismatched & configured) > len(configured)

    @property
    def is_taken_over(self) -> bool:
        """Whether another cluster has most configured addresses, and none leads to the client's.

        A single node of another cluster may only have reused the address of a member that is down.
        """
        configured = set(self._configured.values())
        is_majority = 2 * len(self._foreign & configured) > len(configured)
        return is_majority and self._tried.issuperset(self._known)

    def dialing(self, address: str) -> None:
        """Record an attempt to connect."""
        self._tried.add(address)
        self._foreign.discard(address)
        self._mismatched.discard(address)

    def reached_own_cluster(self) -> None:
        """Record that a node of the client's cluster has answered."""
        self._tried.clear()
        self._foreign.clear()
        self._mismatched.clear()

    def reached_other_cluster(self, address: str) -> None:
        """Record that a node of another cluster has this address."""
        self._tried.add(address)
        self._foreign.add(address)
        self.unreachable[address] = "a node of another cluster has that address"

    def reached_incompatible(self, address: str) -> None:
        """Record that a node with another protocol number or secret has this address."""
        self._mismatched.add(address)

    def after(self, current: str) -> str:
        """Record that the current address has failed, and return the one to try next.

        Removed nodes are probably gone, so they are tried only after every member has failed.
        """
        self._failed.add(current)
        index = self._known.index(current) if current in self._known else -1
        following = self._known[(index + 1) % len(self._known)]
        if following in self._members:
            return following
        untried = (address for address in self._members if address not in self._failed)
        return next(untried, following)

    def served(self) -> None:
        """Record that the cluster has served a request that needs a leader."""
        self._failed.clear()

    def of_leader(self, node_id: str, reported: str, current: str) -> str:
        """Return the address of the leader to which the current node has redirected the client."""
        self._failed.add(current)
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
        self._members = [*own, *members.values()]
        self._known = [*dict.fromkeys([*self._members, *current_last])]
