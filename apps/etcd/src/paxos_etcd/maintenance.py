"""The methods that operators and their scripts call."""

import asyncio
import hashlib
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, NoReturn

from paxos import PaxosError
from paxos.runtime import create_backup
from paxos_etcd import errors
from paxos_etcd.commands import Alarm, Import
from paxos_etcd.errors import Code, EtcdError, unimplemented
from paxos_etcd.mvcc import Record
from paxos_etcd.node import StoreNode
from paxos_etcd.reconfiguration import Reconfiguration
from paxos_etcd.schema import messages
from paxos_etcd.service import Send

ETCD_VERSION = "3.5.13"
"""The version whose API this is. Kubernetes enables watch progress requests from this one on."""

CLUSTER_VERSION = "3.5.0"

GET, ACTIVATE, DEACTIVATE = range(3)
NO_ALARM, NOSPACE = range(2)

MAX_SNAPSHOTS = 4
"""How many snapshots a node sends at once. Each takes a temporary file."""

BLOB_BYTES = 64 << 10
SECTOR_BYTES = 512
HEALTH_INTERVAL = 1.0


class Maintenance:
    """Status, alarms, snapshots, health and imports."""

    def __init__(self, node: StoreNode, data_dir: Path, peer_scheme: str) -> None:
        """`peer_scheme` is the scheme of the peer URLs in the member list."""
        self._node = node
        self._data_dir = data_dir
        self.members = Reconfiguration(node, peer_scheme)
        self._snapshots = asyncio.Semaphore(MAX_SNAPSHOTS)

    async def status(self, _: Any) -> Any:
        """Report the state of this node."""
        node = self._node
        status = node.server.status()
        store = node.store
        roster = node.roster
        member_ids = {member.name: member.member_id for member in roster.voting}
        response = messages.StatusResponse(
            version=ETCD_VERSION,
            dbSize=store.size,
            dbSizeInUse=store.size,
            leader=member_ids.get(status.leader, 0),
            isLearner=not roster.votes(node.node_id, node.incarnation),
            raftIndex=status.chosen_below,
            raftTerm=store.state.term,
            raftAppliedIndex=status.applied_below,
        )
        if not status.leader:
            response.errors.append(errors.NO_LEADER)
        elif reason := node.no_data_reason():
            response.errors.append(reason)
        response.errors.extend(f"memberID:{member} alarm:NOSPACE " for member in node.alarms())
        return node.stamped(response)

    async def alarm(self, request: Any) -> Any:
        """List, raise or clear NOSPACE alarms. The alarm of the quota only clears itself."""
        node = self._node
        member_id = request.memberID
        if request.action not in (GET, ACTIVATE, DEACTIVATE):
            raise EtcdError(f"unknown alarm action {request.action}")
        if request.action == ACTIVATE and request.alarm not in (NO_ALARM, NOSPACE):
            raise unimplemented("alarms other than NOSPACE")
        reported_members: list[int] = []
        if request.action == GET:
            await node.catch_up()
            # As a filter, NO_ALARM selects all alarms.
            if request.alarm in (NO_ALARM, NOSPACE):
                reported_members = node.alarms()
        elif request.alarm == NOSPACE:
            await node.linearize()
            is_active = request.action == ACTIVATE
            if is_active or member_id in node.store.extras.alarms:
                await node.write_versioned(Alarm(member_id, is_active))
                await node.linearize()
                reported_members = [member_id]
        alarms = [{"memberID": member, "alarm": NOSPACE} for member in reported_members]
        return node.stamped(messages.AlarmResponse(alarms=alarms))

    async def defragment(self, _: Any) -> Any:
        """Wait until the compacted history is freed. Nothing else is ever fragmented."""
        await self._node.catch_up()
        await self._node.swept()
        return self._node.stamped(messages.HeaderResponse())

    async def snapshot(self, _: Any, send: Send) -> None:
        """Send a backup for `paxos restore`, with the padding and the hash that etcdctl expects."""
        if self._snapshots.locked():
            raise EtcdError(errors.TOO_MANY_REQUESTS)
        async with self._snapshots:
            try:
                await self._require_current_data()
                file = await self._backup()
            except (EtcdError, PaxosError, OSError) as error:
                # etcdctl has no deadline for a snapshot, and would retry UNAVAILABLE forever.
                raise EtcdError(
                    f"cannot take a snapshot: {error}. Use another member, or run `paxos backup "
                    f"--data-dir {self._data_dir} FILE` on this host",
                    Code.FAILED_PRECONDITION,
                ) from error
            with file:
                remaining = file.tell()
                file.seek(0)
                digest = hashlib.sha256()
                while blob := await asyncio.to_thread(file.read, BLOB_BYTES):
                    digest.update(blob)
                    remaining -= len(blob)
                    await send(messages.SnapshotResponse(remaining_bytes=remaining, blob=blob))
        await send(messages.SnapshotResponse(blob=digest.digest()))

    async def _require_current_data(self) -> None:
        """A snapshot has every acknowledged write, which only a quorum can confirm."""
        node = self._node
        if not node.has_vote:
            raise EtcdError(errors.NOT_FOR_LEARNER)
        try:
            await node.linearize()
        except EtcdError as error:
            raise EtcdError("this member reaches no quorum") from error
        await node.require_data()

    async def _backup(self) -> IO[bytes]:
        """Return a temporary file with a padded backup, positioned at its end."""
        server = self._node.server
        file = await asyncio.to_thread(tempfile.TemporaryFile, "w+b", dir=self._data_dir)
        try:
            # Behind a port mapping, a node may not reach its own advertised address.
            async with server.client(pinned=True) as client:
                await create_backup(server.cluster, file, client=client)
            # etcdctl expects whole sectors before the hash. The byte 0x80 marks the start of the
            # padding, so that `paxos restore` can strip it.
            file.write(b"\x80")
            rest_of_sector = -file.tell() % SECTOR_BYTES
            file.write(bytes(rest_of_sector))
            file.flush()
        except BaseException:
            with suppress(OSError):  # on a full disk, closing repeats the failed write
                file.close()
            raise
        return file

    async def authenticate(self, _: Any) -> NoReturn:
        """Reply as etcd does when authentication is off. Clients then continue without it."""
        raise EtcdError(errors.AUTH_NOT_ENABLED)

    async def auth_status(self, _: Any) -> Any:
        """Report that authentication is off."""
        return self._node.stamped(messages.AuthStatusResponse(authRevision=1))

    async def check_health(self, request: Any) -> Any:
        """Answer gRPC's standard health check, as `/readyz` does."""
        if request.service:
            raise EtcdError("unknown service", Code.NOT_FOUND)
        return self._health(request)

    async def watch_health(self, request: Any, send: Send) -> NoReturn:
        """Send the health now, and whenever it has changed."""
        last = None
        while True:
            response = self._health(request)
            if response.status != last:
                last = response.status
                await send(response)
            await asyncio.sleep(HEALTH_INTERVAL)

    def _health(self, request: Any) -> Any:
        if request.service:
            return messages.HealthCheckResponse(status="SERVICE_UNKNOWN")
        status = "NOT_SERVING" if self._node.server.not_ready_reason() else "SERVING"
        return messages.HealthCheckResponse(status=status)

    async def import_batch(self, request: Any) -> Any:
        """Load a batch that `paxos-etcd import` has read from etcd."""
        node = self._node
        await node.linearize()
        if request.is_first and not node.store.accepts_import:
            # The state machine would refuse too, but only after `write_versioned` has activated
            # a new version of the commands.
            raise EtcdError(errors.NOT_EMPTY)
        if not request.is_first and node.store.size > node.limits.quota_bytes:
            raise EtcdError(errors.NO_SPACE)
        records = tuple(
            Record(
                mod_revision=kv.mod_revision,
                step=0,
                key=kv.key,
                create_revision=kv.create_revision,
                version=kv.version,
                value=kv.value,
                lease=kv.lease,
            )
            for kv in request.kvs
        )
        command = Import(
            import_id=request.ID,
            is_first=request.is_first,
            is_last=request.is_last,
            revision=request.revision,
            compacted=request.compact_revision,
            term=request.raft_term,
            leases=tuple((lease.ID, lease.TTL) for lease in request.leases),
            records=records,
        )
        result = await node.write_versioned(command)
        return node.stamped(messages.HeaderResponse(), result.revision)
