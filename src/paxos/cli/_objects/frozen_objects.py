"""The shared objects at one point of the log, for a dump of a cluster that keeps changing."""

import asyncio
import secrets
from collections.abc import Iterable

from paxos.objects._client.client import ObjectClient
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.runtime import Cluster, LogClient
from paxos.runtime._backup.create import SNAPSHOT_TIMEOUT, snapshot_chunks
from paxos.state_machine import Call
from paxos.state_machine._replica.snapshots import machine_parts


class FrozenObjects(ObjectClient):
    """A client whose reads come from a node's snapshot."""

    def __init__(self, settings: Cluster, client: LogClient) -> None:
        super().__init__(settings, client)
        self._objects = Objects()

    async def fetch(self, below: int) -> None:
        """Load a snapshot that covers at least the slots below this one."""
        reader_id = secrets.randbits(62)
        first = await self.client.snapshot_part(reader_id, below, 0, timeout=SNAPSHOT_TIMEOUT)
        chunks = snapshot_chunks(self.client, first, reader_id, below, SNAPSHOT_TIMEOUT)
        await asyncio.to_thread(self._restore, chunks)

    def _restore(self, chunks: Iterable[bytes]) -> None:
        parts = [part[len(MARK) :] for part in machine_parts(chunks) if part.startswith(MARK)]
        if parts:  # a log may have no objects
            self._objects.restore(parts)

    def kinds(self) -> dict[str, str]:
        """Return the type of each object, sorted by name."""
        objects = self._objects.objects
        return {name: objects[name].kind for name in sorted(objects)}

    async def read[R](self, call: Call[R], *, stale: bool = False) -> R:
        """Run a query on the snapshot."""
        return call.decode(self._objects.query(call.payload))
