"""Reads the history of a cluster in pages, from whichever node has them."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final
from zlib import crc32

from paxos._wire import rpc
from paxos._wire.history import HistoryPage
from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import FaultError, MisuseError
from paxos.runtime import Cluster, LogClient, RefusedError
from paxos.runtime._client.client_driver import UNNUMBERED
from paxos.runtime._client.inquiries import ask_applied_below, inquire
from paxos.state_machine._levels import LEVEL_2

POLL_INTERVAL: Final = 0.1
"""Seconds between two looks for new entries."""

PROBE_TIMEOUT: Final = 2.0
"""Seconds to wait for a node that may still have a slot which another one lacks."""


class TrimmedError(FaultError):
    """No node that answers has a slot any more."""

    def __init__(self, slot: int, first_kept: int) -> None:
        super().__init__(
            f"the log no longer has slot {slot}, so entries would be missing: it begins at slot "
            f"{first_kept}. To keep more, raise history_bytes under [limits] in cluster.toml"
        )


class Pages:
    """A page never skips a slot."""

    def __init__(self, client: LogClient, cluster: Cluster, timeout: float) -> None:
        self._client = client
        self._cluster = cluster
        self._timeout = timeout

    async def first_kept(self) -> int:
        """Return the first slot of the connected node's log."""
        node = await self._client.node_info(timeout=self._timeout)
        if node.level < LEVEL_2:
            raise MisuseError(
                f"{node.node_id} runs release {node.library_version}, which has no history: "
                "upgrade all nodes"
            )
        status = await self._client.status(timeout=self._timeout)
        return status.first_kept

    async def end(self) -> int:
        """Return a slot below which all acknowledged commands are."""
        return await ask_applied_below(self._client, timeout=self._timeout)

    async def between(self, slot: int, end: int) -> AsyncIterator[HistoryPage]:
        """Yield the pages from one slot on, until they reach another. Raises `TrimmedError`."""
        while slot < end:
            page = await _page_from(self._client, slot, self._timeout)
            if slot < page.first_kept:
                page = await self._from_any_node(slot, page.first_kept)
            if page.end == slot:  # another node has taken over, or an entry is being applied
                await asyncio.sleep(POLL_INTERVAL)
                await self.end()
            slot = page.end
            yield page

    async def _from_any_node(self, slot: int, first_kept: int) -> HistoryPage:
        """A node that has fetched a snapshot has a shorter log than the others."""
        for node_id in self._cluster.addresses:
            with suppress(FaultError, RefusedError):
                async with LogClient(self._cluster, node_id=node_id, pinned=True) as client:
                    client.cluster_id = self._client.cluster_id
                    page = await _page_from(client, slot, PROBE_TIMEOUT)
                if page.end > slot:
                    return page
                first_kept = min(first_kept, max(page.first_kept, slot + 1))
        raise TrimmedError(slot, first_kept)


async def _page_from(client: LogClient, slot: int, timeout: float) -> HistoryPage:
    data = b""
    while True:
        call = rpc.AskForHistory(UNNUMBERED, slot, len(data))
        part = await inquire(client, call, rpc.HistoryPart, timeout)
        data += part.data
        if len(data) < part.size:
            continue
        if crc32(data) == part.checksum:
            return _decode(data)
        data = b""  # the page has changed between two parts


def _decode(data: bytes) -> HistoryPage:
    try:
        page: HistoryPage = msgpack_decoder(HistoryPage).decode(data)
    except UNREADABLE as error:
        raise MalformedError(f"cannot read the history ({error}): upgrade paxos") from error
    return page
