"""Replaces a leader that keeps its links but gets no new connections, as behind a firewall.

Such a leader sees no error. But its followers see clients that keep coming back, so they try to
connect too, and report a failure. That counts only if the follower itself gets new connections, or
nodes that are all blocked would take turns forever. `HostHealth` decides what follows from it.

A leader that loses large packets, as with a wrong MTU, looks the same, except that small requests
work. A follower reports that only if its own large packets reach another member.
"""

from collections.abc import Callable, Collection
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from paxos._engine.events import ReportedUnreachable
from paxos._engine.pacing.timeouts import NetworkTimeout, stretched
from paxos._wire.peers import Unreachable
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._peers.queries import PeerQueries
from paxos.runtime._sockets import log_protocol as wire
from paxos.timing import NEVER

CHECK_TIMEOUT: Final = NetworkTimeout(2.0)
"""Shorter than a client's attempt to connect, so that its next one finds the new leader."""

MIN_REDIRECT_GAP: Final = 1.0
MAX_REDIRECT_GAP: Final = 15.0
"""Two redirects to one leader start a check if they are this many seconds apart."""


class Reachability:
    """Sends and checks the reports."""

    def __init__(
        self,
        world: AsyncioWorld[Any, Any],
        queries: PeerQueries,
        is_connected: Callable[[str], bool],
        members: Callable[[], Collection[str]],
    ) -> None:
        self._world = world
        self._queries = queries
        self._is_connected = is_connected
        self._members = members
        self._leader = ""
        self._redirected_at = -NEVER

    def record_redirect(self, leader: str) -> None:
        """Record that this node has sent or relayed a client to the leader."""
        now = self._world.now()
        gap = now - self._redirected_at if leader == self._leader else NEVER
        if gap < MIN_REDIRECT_GAP or not self._is_connected(leader):
            return
        has_new_client = self._world.last_client_at > self._redirected_at
        self._leader = leader
        self._redirected_at = now
        if gap <= stretched(MAX_REDIRECT_GAP, self._world.peers.timing):
            report = Unreachable(has_new_client)
            self._world.background.start(self, partial(self._check_leader, leader, report))

    def record_report(self, sender: str, report: Unreachable) -> None:
        """Handle a peer's report that it cannot connect to this node."""
        if report.has_new_client or report.drops_large_packets:
            self._accept_report(sender, drops_large_packets=report.drops_large_packets)
        else:
            self._world.background.start(self, partial(self._check_sender, sender))

    async def _check_leader(self, leader: str, report: Unreachable) -> None:
        if await self._reaches(leader):
            if not await self._drops_large_packets(leader):
                return
            report = replace(report, drops_large_packets=True)
        if self._is_connected(leader):
            self._world.peers.send_control(leader, wire.part_body(report))

    async def _drops_large_packets(self, leader: str) -> bool:
        if await self._echoes(leader):
            return False
        others = [name for name in self._members() if name != leader and self._is_connected(name)]
        for other in others:
            if await self._echoes(other):
                return True
        return False

    async def _echoes(self, node_id: str) -> bool:
        address = self._world.peers.address_of(node_id)
        return await self._queries.echoes(node_id, address, CHECK_TIMEOUT)

    async def _check_sender(self, sender: str) -> None:
        if await self._reaches(sender):
            self._accept_report(sender)

    async def _reaches(self, node_id: str) -> bool:
        address = self._world.peers.address_of(node_id)
        return await self._queries.status_of(node_id, address, CHECK_TIMEOUT) is not None

    def _accept_report(self, sender: str, *, drops_large_packets: bool = False) -> None:
        report = ReportedUnreachable(sender, self._world.last_client_at, drops_large_packets)
        self._world.feed_soon(report)
