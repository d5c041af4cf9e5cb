"""Waits until the new members of a cluster can do without the old ones.

A change takes effect a pipeline window after it is chosen, and the old members decide the slots in
between. They are needed until every phase-1 quorum of the new members includes one that has saved
those slots as chosen. A removed node applies this rule in `Log._receive_saved_below`. A client
cannot ask that node, which may be down or may have exited, so it asks the new members.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import replace
from typing import Final, Protocol

from paxos._engine.pacing.timeouts import IdleTimeout, stretched
from paxos._wire.rpc import LogStatus
from paxos.errors import PaxosError
from paxos.log.entries import Member
from paxos.runtime._client.inquiries import Reader, ask_applied_below, ask_metrics
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._errors import (
    AccessDeniedError,
    ClusterMismatchError,
    RefusedError,
    UnknownOutcomeError,
)

PROBE_TIMEOUT: Final = 2.5
"""Seconds of silence after which a member counts as unreachable."""

FIRST_DELAY: Final = 0.02
MAX_DELAY: Final = 0.5


class ChangePendingError(UnknownOutcomeError):
    """A membership change is chosen, but the new members may still need the old ones."""


class Client(Reader, Protocol):
    """What the wait needs of a `LogClient`."""

    @property
    def cluster_id(self) -> str: ...
    async def status(self, *, timeout: float) -> LogStatus: ...
    async def change_members(
        self, members: Iterable[Member], *, expected: Iterable[Member], timeout: float
    ) -> None: ...


class MemberWait:
    """One wait, for a change that is already chosen."""

    def __init__(
        self,
        client: Client,
        cluster: Cluster,
        pinned_client: Callable[[Cluster], AbstractAsyncContextManager[Client]],
        timeout: float,
    ) -> None:
        """`pinned_client` returns a client of the only node in the settings that it is given."""
        self._client = client
        self._cluster = cluster
        self._pinned_client = pinned_client
        self._timeout = timeout

    async def until_safe(self, members: tuple[Member, ...]) -> None:
        """Return once only these members are needed. Raises `ChangePendingError`."""
        try:
            async with asyncio.timeout(self._timeout):
                await self._poll(members)
        except (TimeoutError, PaxosError) as error:
            raise ChangePendingError(
                "the change is chosen, but the new members have not confirmed in time that they "
                "can do without the old ones. The old nodes must keep running until the removed "
                "ones exit by themselves. Start any that are down: see `paxos status`"
            ) from error

    async def _poll(self, members: tuple[Member, ...]) -> None:
        status = await self._client.status(timeout=self._timeout)
        listed = {node_id for node_id, _, _ in status.members}
        if listed != {member.node_id for member in members}:  # it lags, or has a later change
            status = await self._until_leading(members)
        if await self._have_enough_saved(status):
            return
        # The rest are unreachable from here. Only the leader can show that they follow it. Then
        # ask once more, because they may have just started.
        status = await self._until_leading(members)
        await self._have_enough_saved(status)

    async def _until_leading(self, members: tuple[Member, ...]) -> LogStatus:
        """Wait until the change is in effect on a leader that a quorum follows."""
        client = self._client
        for delay in _delays():
            try:
                # This changes nothing, and is answered only once the last change is in effect.
                await client.change_members(members, expected=members, timeout=self._timeout)
                break
            except AccessDeniedError, ClusterMismatchError:
                raise
            except RefusedError:  # a later change has followed
                break
            except UnknownOutcomeError:  # the leader has changed
                await asyncio.sleep(delay)
        with suppress(RefusedError):
            await ask_applied_below(client, timeout=self._timeout)  # this needs the quorum
        return await client.status(timeout=self._timeout)

    async def _have_enough_saved(self, status: LogStatus) -> bool:
        """Wait until enough of these members have saved the change, or all that can tell."""
        members = [Member(*fields) for fields in status.members]
        saved: set[str] = set()
        enough = asyncio.Event()

        async def count(member: Member, address: str) -> None:
            needed = await self._until_saved(member, address, status.chosen_below)
            if needed is None:
                return
            saved.add(member.node_id)
            if len(saved) >= needed:
                enough.set()
                for task in tasks:
                    task.cancel()

        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(count(member, address))
                for member in members
                for address in self._addresses_of(member)
            ]
        return enough.is_set()

    def _addresses_of(self, member: Member) -> list[str]:
        """Return its own address and that in the client's settings. Either may be unreachable."""
        configured = self._cluster.addresses.get(member.node_id, member.address)
        return sorted({member.address, str(configured)})

    async def _until_saved(self, member: Member, address: str, below: int) -> int | None:
        """Wait until a member has saved the changes below this slot, and they are in effect.

        Returns how many members must have done so, or None if this one cannot tell.
        """
        longest = stretched(PROBE_TIMEOUT, self._cluster.timing)
        timeout = IdleTimeout(min(longest, self._timeout / 4))
        with suppress(PaxosError):
            alone = replace(self._cluster, addresses={member.node_id: Address.parse(address)})
            async with self._pinned_client(alone) as node:
                for delay in _delays():
                    status = await node.status(timeout=timeout)
                    metrics = await ask_metrics(node, timeout=timeout)
                    is_ours = node.cluster_id in ("", self._client.cluster_id)
                    if not (is_ours and _is_from(member, status)):
                        break
                    if status.chosen_below >= below and metrics.has_saved_members:
                        return metrics.members_needed
                    await asyncio.sleep(delay)
        return None


def _is_from(member: Member, status: LogStatus) -> bool:
    return member.node_id == status.node_id and member.incarnation in ("", status.incarnation)


def _delays() -> Iterator[float]:
    delay = FIRST_DELAY
    while True:
        yield delay
        delay = min(2 * delay, MAX_DELAY)
