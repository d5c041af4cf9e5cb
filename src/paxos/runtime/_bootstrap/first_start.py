"""The first start of a node, in which it bootstraps the cluster with the other initial members.

`paxos._engine.cluster.bootstrap` contains the protocol. During bootstrap, a data directory holds
only the subdirectory `founding` with the node's `BootstrapRecord`. The log is created atomically
once the node may vote.
"""

import asyncio
import logging
import secrets
import shutil
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from ssl import SSLContext
from typing import Final

from msgspec import structs
from msgspec.msgpack import Encoder

from paxos import durable
from paxos._engine.cluster import bootstrap
from paxos._engine.cluster.bootstrap import (
    Answer,
    Bootstrapper,
    BootstrapPlan,
    BootstrapRecord,
    Voter,
)
from paxos._engine.pacing.timeouts import stretched
from paxos._engine.peers.affiliation import is_chosen_id
from paxos._engine.peers.cluster_guard import SURVEY_TIMEOUT, without_foreign
from paxos._engine.reports.advice import NEEDS_QUORUM, TWO_MEMBERS
from paxos.durable.disk import Directory, PosixDisk, real_disk
from paxos.durable.segments import SECRET_BYTES
from paxos.durable.store import STATE_FILE, UNFINISHED_FILE
from paxos.errors import MisuseError, PaxosError
from paxos.log.entries import Configurations, Member
from paxos.quorum import Quorums
from paxos.runtime._bootstrap.from_backup import BACKUP, begin_restored
from paxos.runtime._bootstrap.protocol import BootstrapServer, SilentError, ask, decode_record
from paxos.runtime._client.log_client import ProbeClient
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster, is_exposed
from paxos.runtime._config.tls import TLS
from paxos.runtime._data_dir.create import create_store, require_cluster
from paxos.runtime._data_dir.inspect import inspect_log
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.runtime._peers.queries import QUERY_TIMEOUT
from paxos.runtime._process.git_ignore import hide_directory_from_git
from paxos.runtime._process.log_once import log_once
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._replica.replica import Make
from paxos.store import create_log_store
from paxos.store._log_store import MANIFEST_BYTES

BOOTSTRAP_DIR: Final = "founding"
"""The subdirectory that holds the bootstrap state."""

RETRY_DELAY = 0.1
"""Seconds between requests to the same initial member."""

WARN_AFTER = 1.0
"""Seconds that a node waits before it logs what it is waiting for."""

MAX_LISTED_FILES = 5
"""How many unexpected files an error names."""

IGNORED = {"lost+found", "lock", UNFINISHED_FILE}
"""Entries that an empty directory may contain on a new volume or after a crash."""

log = logging.getLogger("paxos.runtime")


_encode = Encoder().encode


def data_dir_of(cluster: Cluster, node_id: str) -> Path:
    """Return a node's default data directory, such as `shop-A` next to the cluster file.

    Settings that come from no file have it in the working directory.
    """
    parent = Path() if cluster.source is None else cluster.source.parent
    return parent / f"{cluster.name}-{cluster.require(node_id)}"


def refuse_namesake(data_dir: Path) -> None:
    """Raise `MisuseError` if the working directory has other data under this default's name."""
    namesake = Path(data_dir.name)
    if namesake.resolve() != data_dir.resolve() and not is_unused(namesake):
        raise MisuseError(
            f"this node has data in {namesake.absolute()}, but its default data directory is "
            f"{data_dir}. Pass the one that you want as `data_dir`"
        )


# The data directory.


def prepare(
    cluster: Cluster,
    node_id: str,
    data_dir: Path,
    *,
    state: str = "",
    first_slot: int = 0,
    disk: durable.Disk | None = None,
) -> None:
    """Prepare an empty data directory for bootstrap, and give it a random disk ID.

    When restoring a backup, `state` is its digest, and `first_slot` is the slot at which this node
    proposes to start the log. Raises `MisuseError` if the directory is in use, and the errors of
    `durable.init`.
    """
    owner = durable.Owner(cluster.name, cluster.require(node_id), incarnation=secrets.token_hex(8))
    members = cluster.initial_configuration.quorums.members
    record = BootstrapRecord(
        node_id, owner.incarnation, members, state=state, first_slot=first_slot
    )
    check_unused(data_dir, disk)
    if disk is None and not data_dir.absolute().parent.exists():
        raise MisuseError(f"there is no directory {data_dir.absolute().parent}: create it first")
    Directory.make(disk or real_disk(), data_dir)
    if disk is None:
        hide_directory_from_git(data_dir)
    durable.init(
        data_dir / BOOTSTRAP_DIR,
        owner,
        initial=_encode(record),
        slot_bytes=MANIFEST_BYTES,
        disk=disk,
    )


def init_cluster(cluster: Cluster, node_id: str, data_dir: Path | str) -> durable.Owner | None:
    """Let a new cluster start, as `paxos init` does. Call this once, for one of its nodes.

    A cluster that other hosts can reach waits for this, because nodes with empty data directories
    cannot tell a first start from missing volumes. On loopback, it is needed only beside the data
    of a cluster with the same members and addresses. A cluster starts only with all its members.

    Returns:
        The identity of the directory, or None if that already holds a log.

    Raises:
        MisuseError: The node is not an initial member, or the directory is not its own.
        StorageError: The directory cannot be written, or its node is running.
    """
    cluster.require_log()
    data_dir = Path(data_dir)
    if node_id in cluster.joining:
        raise MisuseError(f"{node_id} joins an existing cluster, so it cannot start a new one")
    if not _names(data_dir, None):
        prepare(cluster, node_id, data_dir)
    store = _open(cluster, node_id, data_dir, None)
    if store is None:
        return None
    with store:
        record = decode_record(store.state)
        store.save(_encode(structs.replace(record, is_initialized=True)))
        return store.owner


def is_unused(data_dir: Path, disk: durable.Disk | None = None) -> bool:
    """Return whether a directory is missing, or holds neither a log nor a bootstrap record."""
    names = _names(data_dir, disk)
    has_record = STATE_FILE in _names(data_dir / BOOTSTRAP_DIR, disk)
    return names <= {BOOTSTRAP_DIR} and not has_record


def check_unused(data_dir: Path, disk: durable.Disk | None = None) -> None:
    """Raise `MisuseError` if a directory holds a log or a bootstrap record."""
    if not is_unused(data_dir, disk):
        raise MisuseError(
            f"{data_dir} is in use: name an empty directory. To use this path anyway, stop its "
            "node, and move the directory aside"
        )


def _names(data_dir: Path, disk: durable.Disk | None) -> set[str]:
    """Return the relevant entries of a directory. The set is empty if it does not exist."""
    with suppress(durable.LostError), Directory(disk or real_disk(), data_dir) as opened:
        visible = {name for name in opened.names() if not name.startswith(".")}
        return visible - IGNORED
    return set()


def _require_node(node_id: str, data_dir: Path, disk: durable.Disk | None) -> None:
    """Raise `MisuseError` if the directory holds the log of another node."""
    owner = durable.inspect(data_dir, disk=disk).owner
    if owner is not None and owner.node_id != node_id:
        raise MisuseError(f"{data_dir} belongs to node {owner.node_id}, not {node_id}")


def _require_log_or_empty(data_dir: Path, disk: durable.Disk | None) -> None:
    """Raise `LostError` for other files. They may show a wrong path, or the remains of a log."""
    names = sorted(_names(data_dir, disk) - {BOOTSTRAP_DIR})
    if names and STATE_FILE not in names:
        listing = ", ".join(names[:MAX_LISTED_FILES])
        raise durable.LostError(
            data_dir / STATE_FILE,
            f"no such file, but the directory has others, such as {listing}. If the node is new, "
            "move them away",
        )


def _open(
    cluster: Cluster, node_id: str, data_dir: Path, disk: durable.Disk | None
) -> durable.Store | None:
    """Open the bootstrap record, creating it if necessary. Return None if there is a log.

    Raises `MisuseError` if the cluster must have been bootstrapped without this directory.
    """
    bootstrap_dir = data_dir / BOOTSTRAP_DIR
    _require_node(node_id, data_dir, disk)
    owner = durable.inspect(bootstrap_dir, disk=disk).owner
    if owner is not None and (owner.cluster != cluster.name or owner.node_id != node_id):
        forget_unjoined(data_dir, disk)  # the record is from a start under another name

    entries = _names(data_dir, disk)
    bootstrap_entries = _names(bootstrap_dir, disk)
    has_log = STATE_FILE in entries
    has_record = STATE_FILE in bootstrap_entries
    if has_log:
        _discard_record(data_dir, disk)
        return None
    # With a record, any other files are parts of a restored log that a crash has left.
    if has_record:
        require_cluster(data_dir, owner, cluster)
    else:
        _require_log_or_empty(data_dir, disk)
        if bootstrap_entries:  # a restore was interrupted before it wrote the record
            raise MisuseError(f"{data_dir} is incomplete: run `paxos restore` again")
        if cluster.joining:
            raise MisuseError(_why_no_bootstrap(cluster, node_id, data_dir))
        prepare(cluster, node_id, data_dir, disk=disk)
    return durable.open(bootstrap_dir, cluster=cluster.name, node_id=node_id, disk=disk)


def _why_no_bootstrap(cluster: Cluster, node_id: str, data_dir: Path) -> str:
    joining = " and ".join(sorted(cluster.joining))
    return (
        f"{node_id} has no data directory at {data_dir}, and starts no new cluster, because its "
        f"cluster.toml has joins = true for {joining}. If the cluster is new, stop all nodes, "
        f"remove every joins = true, move any data directory of {joining} aside, and start all "
        f"nodes with empty data directories. If it has run before, start {node_id} from its "
        f"original directory, or replace {node_id}. {NEEDS_QUORUM}"
    )


def _earlier_directories(node_id: str, data_dir: Path, disk: durable.Disk | None) -> list[Path]:
    """Return the node's default data directories beside this one, under any cluster name."""
    parent = data_dir.absolute().parent
    try:
        names = sorted(_names(parent, disk) - {data_dir.name})
    except durable.StorageError:  # a node needs no right to list that directory
        return []
    found: list[Path] = []
    for name in names:
        if name.endswith(f"-{node_id}"):
            with suppress(durable.StorageError):
                is_restored = BACKUP in _names(parent / name / BOOTSTRAP_DIR, disk)
                if is_restored or STATE_FILE in _names(parent / name, disk):
                    found.append(parent / name)
    return found


class _UnlockedDisk(PosixDisk):
    """For reading the directory of another node, which a lock could keep from starting."""

    def lock(self, directory: int, *, shared: bool) -> bool:
        """Lock nothing."""
        del directory, shared
        return True


def _refuse_rename(cluster: Cluster, node_id: str, data_dir: Path) -> None:
    """Raise `MisuseError` if a new cluster would replace one that only has another name."""
    if not _has_no_log(data_dir, None):
        return
    record = inspect_bootstrap(data_dir)
    if record is not None and (record.is_initialized or not _is_free(record)):
        return
    for directory in _earlier_directories(node_id, data_dir, None):
        old_name = _other_name_of(cluster, directory)
        if old_name and not _is_initialized_beside(cluster, data_dir):
            raise MisuseError(
                f"{node_id} has no data in {data_dir}, but {directory} holds cluster "
                f'"{old_name}", with the same members and addresses. Only a restore renames a '
                "cluster: change the name back, or stop all nodes and run `paxos restore` on all "
                "initial members. For an empty cluster that has never run, use: "
                f"paxos init --node {node_id} {data_dir}"
            )


def _other_name_of(cluster: Cluster, directory: Path) -> str:
    """Return the name of a log that differs from this cluster only in that, or an empty string."""
    try:
        found = inspect_log(directory, disk=_UnlockedDisk())
    except durable.StorageError:  # it may be another user's
        return ""
    if found is None or found.report.owner is None:
        return ""
    # The anchor has earlier members, and is readable even if the log is damaged.
    histories = [part.configurations for part in (found.anchor, found.state) if part is not None]
    addresses = {node_id: str(address) for node_id, address in cluster.addresses.items()}
    for history in histories:
        if addresses == {member.node_id: member.address for member in history.newest.members}:
            name = found.report.owner.cluster
            return "" if name == cluster.name else name
    return ""


def _is_initialized_beside(cluster: Cluster, data_dir: Path) -> bool:
    """Return whether `paxos init` has marked a member's default directory beside this one."""
    for node_id in cluster.addresses:
        directory = data_dir.parent / data_dir_of(cluster, node_id).name
        with suppress(durable.StorageError):
            record = inspect_bootstrap(directory, _UnlockedDisk())
            if record is not None and record.is_initialized:
                return True
    return False


def _hint_at_rename(node_id: str, data_dir: Path, disk: durable.Disk | None) -> str:
    """Return a sentence for the warnings of a bootstrap, or an empty string."""
    earlier = _earlier_directories(node_id, data_dir, disk)
    if not earlier:
        return ""
    listing = ", ".join(map(str, earlier[:MAX_LISTED_FILES]))
    return (
        f". The new cluster is empty, but {node_id} has other data in {listing}. If you have "
        "renamed the cluster, stop all nodes, and change the name back. Only a backup and a "
        "restore keep the data under a new name"
    )


def inspect_bootstrap(data_dir: Path, disk: durable.Disk | None = None) -> BootstrapRecord | None:
    """Return the bootstrap record, or None if bootstrap is not in progress. Read-only."""
    if STATE_FILE in _names(data_dir, disk):
        return None
    state = durable.inspect(data_dir / BOOTSTRAP_DIR, disk=disk).state
    return None if state is None else decode_record(state)


def pending_bootstrap(data_dir: Path, disk: durable.Disk | None = None) -> BootstrapRecord | None:
    """Like `inspect_bootstrap`, but first remove leftovers of a completed bootstrap."""
    if STATE_FILE in _names(data_dir, disk):
        _discard_record(data_dir, disk)
    return inspect_bootstrap(data_dir, disk)


def forget_unjoined(data_dir: Path, disk: durable.Disk | None = None) -> None:
    """Remove the bootstrap record if the node has not yet committed to a bootstrap plan.

    A first start that was refused or interrupted leaves such a record. Raises `LockedError` if a
    node is running in this directory.
    """
    record = inspect_bootstrap(data_dir, disk)
    if record is not None and _is_free(record):
        with durable.open(data_dir / BOOTSTRAP_DIR, disk=disk) as store:
            if _is_free(decode_record(store.state)):  # it may have joined before we got the lock
                _remove_record(data_dir, disk)


def _is_free(record: BootstrapRecord) -> bool:
    """Return whether this record has neither a bootstrap plan nor a backup to restore."""
    return record.plan is None and not record.state


def _remove_record(data_dir: Path, disk: durable.Disk | None) -> None:
    with Directory(disk or real_disk(), data_dir / BOOTSTRAP_DIR) as opened:
        opened.remove(STATE_FILE)
        opened.sync()


def _discard_record(data_dir: Path, disk: durable.Disk | None) -> None:
    """Remove the bootstrap state once the log exists, and before the node votes.

    Otherwise, if an operator deleted the log files but not the subdirectory, the node would create
    a new log and vote again without its promises.
    """
    if STATE_FILE in _names(data_dir / BOOTSTRAP_DIR, disk):
        _remove_record(data_dir, disk)
    if disk is None:
        shutil.rmtree(data_dir / BOOTSTRAP_DIR, ignore_errors=True)


def _create_log(
    cluster: Cluster,
    record: BootstrapRecord,
    plan: BootstrapPlan,
    data_dir: Path,
    make: Make[StateMachine],
    disk: durable.Disk | None,
) -> None:
    """Create the log. From then on, this node may vote."""
    owner = durable.Owner(cluster.name, record.node_id, record.incarnation(plan.round))
    if plan.state:  # the digest of a backup to restore
        begin_restored(data_dir, data_dir / BOOTSTRAP_DIR, owner, plan, cluster, make)
        return
    create_log_store(
        data_dir,
        owner,
        Configurations.fixed(plan.configuration),
        window=cluster.log_limits.window,
        secret=secrets.token_bytes(SECRET_BYTES),
        disk=disk,
    )


def _has_no_log(data_dir: Path, disk: durable.Disk | None) -> bool:
    """Return whether a directory is unused, or holds only a bootstrap record."""
    return is_unused(data_dir, disk) or inspect_bootstrap(data_dir, disk) is not None


def _join(
    cluster: Cluster,
    node_id: str,
    data_dir: Path,
    disk: durable.Disk | None,
    *,
    is_bootstrapped: bool,
) -> None:
    """Create an empty log for a joining member.

    Any bootstrap record from an earlier start is removed first, so a crash between the two steps
    leaves the directory unused. If the cluster `is_bootstrapped` without this node, even a record
    that has joined a plan is obsolete.
    """
    forget_unjoined(data_dir, disk)
    if not is_unused(data_dir, disk):
        # Opening the record fails if it belongs to another node, or if a node is using it.
        bootstrap_dir = data_dir / BOOTSTRAP_DIR
        store = durable.open(bootstrap_dir, cluster=cluster.name, node_id=node_id, disk=disk)
        store.close()
        if not is_bootstrapped:
            raise MisuseError(
                f"{data_dir} was prepared for an initial member. If {node_id} is one, remove "
                f"joins = true from [nodes.{node_id}] in cluster.toml. If not, start the "
                "cluster's members first"
            )
        _remove_record(data_dir, disk)
    create_store(cluster, node_id, data_dir, disk=disk)


# The bootstrap.


async def bootstrap_log(
    cluster: Cluster,
    node_id: str,
    data_dir: Path,
    make: Make[StateMachine],
    *,
    tls: TLS | None = None,
    disk: durable.Disk | None = None,
    worker: type[DiskThread] = DiskThread,
    on_waiting: Callable[[], None] = lambda: None,
) -> None:
    """Make sure that the data directory holds a log, bootstrapping the cluster if necessary.

    An initial member waits for the others, and a joining node gets an empty log. `make` is used
    only to restore a backup. `disk` and `worker` are as in `serve_log`. `on_waiting` is called if
    there are others to wait for. Raises `MisuseError` if the cluster was already bootstrapped
    without this directory, or under another name.
    """
    tls = tls or cluster.load_tls(cluster.require(node_id))
    if node_id in cluster.joining:
        if await worker.run_blocking(partial(_has_no_log, data_dir, disk)):
            members = await discover_members(cluster, node_id)
            cluster = settings_for_joining(cluster, node_id, members)
            join = partial(_join, cluster, node_id, data_dir, disk, is_bootstrapped=bool(members))
            await worker.run_blocking(join)
        else:
            await worker.run_blocking(partial(_require_node, node_id, data_dir, disk))
            await worker.run_blocking(partial(_require_log_or_empty, data_dir, disk))
        return
    needs_init = is_exposed(cluster)
    if not needs_init and cluster.network is None and disk is None:  # on loopback
        await worker.run_blocking(partial(_refuse_rename, cluster, node_id, data_dir))
    open_record = partial(_open, cluster, node_id, data_dir, disk)
    store = await worker.run_blocking(open_record, discard=_close)
    if store is None:  # the log already exists
        return
    with store:
        record = decode_record(store.state)
        bootstrapper = Bootstrapper(record, cluster.initial_configuration, needs_init=needs_init)
        if record.state and not record.initial_members:  # a record without its members
            await _save(store, worker, bootstrapper.record)
        if bootstrapper.others or bootstrapper.awaits_init:
            on_waiting()
        hint = ""
        if not record.state:
            hint = await worker.run_blocking(partial(_hint_at_rename, node_id, data_dir, disk))
        await _agree(bootstrapper, cluster, tls, save=partial(_save, store, worker), hint=hint)
        plan = bootstrapper.record.plan
        assert plan is not None  # noqa: S101 - `_agree` returns only once there is a plan
        _log_start(node_id, plan, hint)
        create = partial(_create_log, cluster, bootstrapper.record, plan, data_dir, make, disk)
        await worker.run_blocking(create)
    await worker.run_blocking(partial(_discard_record, data_dir, disk))


def _log_start(node_id: str, plan: BootstrapPlan, hint: str) -> None:
    members = plan.configuration.quorums.members
    names = ", ".join(members)
    if plan.state:
        log.info("%s: starting the restored cluster with the members %s", node_id, names)
    else:
        log.warning(
            "%s: bootstrapping a new cluster with the initial members %s%s", node_id, names, hint
        )
    if len(members) == 2:
        log.warning("%s: %s", node_id, TWO_MEMBERS)


def _close(store: durable.Store | None) -> None:
    if store is not None:
        store.close()


async def _save(store: durable.Store, worker: type[DiskThread], record: BootstrapRecord) -> None:
    await worker.run_blocking(partial(store.save, _encode(record)))


async def _agree(
    bootstrapper: Bootstrapper,
    cluster: Cluster,
    tls: TLS | None,
    save: Callable[[BootstrapRecord], Awaitable[None]],
    hint: str,
) -> None:
    """Exchange records with the other initial members until this node may vote.

    `hint` ends each warning about the wait.
    """
    loop = asyncio.get_running_loop()
    warn = log_once(log.warning)
    last_replies = dict(bootstrapper.replies)
    last_change = loop.time()
    requests: dict[str, asyncio.Task[Answer]] = {}
    client_context = None if tls is None else tls.connecting
    server = BootstrapServer(cluster, bootstrapper)
    async with server.listening(bootstrapper.record.node_id, tls):
        try:
            while not bootstrapper.may_vote:
                if bootstrapper.to_save is not None:
                    await save(bootstrapper.to_save)
                    bootstrapper.saved()
                    continue
                for node in bootstrapper.others:
                    if node.node_id not in requests:
                        poll = _answer_of(cluster, node, client_context, bootstrapper.missed)
                        requests[node.node_id] = asyncio.create_task(poll)
                await _wait_for_one(requests.values())
                answered = [node_id for node_id, task in requests.items() if task.done()]
                for node_id in answered:
                    request = requests.pop(node_id)
                    bootstrapper.receive(request.result())
                # Say what this node is waiting for, but only once the replies stop changing.
                if bootstrapper.replies != last_replies:
                    last_replies = dict(bootstrapper.replies)
                    last_change = loop.time()
                elif loop.time() - last_change > WARN_AFTER:
                    reason = bootstrapper.not_ready_reason
                    if bootstrapper.conflict is None and not bootstrapper.awaits_init:
                        reason += ". For a new cluster, this is normal: start the other nodes"
                    warn(reason + hint)
        finally:
            for task in requests.values():
                task.cancel()


async def _wait_for_one(requests: Collection[asyncio.Task[Answer]]) -> None:
    if requests:
        await asyncio.wait(requests, timeout=WARN_AFTER, return_when=asyncio.FIRST_COMPLETED)
    else:  # a single node waits only for `paxos init`
        await asyncio.sleep(RETRY_DELAY)


async def _answer_of(
    cluster: Cluster, node: Member, tls: SSLContext | None, missed: Callable[[str], None]
) -> Answer:
    """Poll an initial member until it replies. Call `missed` after each failure."""
    last_error = ""
    while True:
        await asyncio.sleep(RETRY_DELAY)
        try:
            return await ask(cluster, node, tls)
        except SilentError as error:
            missed(node.node_id)
            if str(error) != last_error:
                last_error = str(error)
                _log_silence(node, error)


def _log_silence(node: Member, error: SilentError) -> None:
    """Warn if something is wrong with a node. That it has not started yet is normal."""
    where = f"{node.node_id} at {node.address}"
    if error.is_running:
        log.warning("%s does not answer as an initial member: %s", where, str(error))
    else:
        log.info("%s does not answer: %s", where, str(error))


def settings_for_joining(cluster: Cluster, node_id: str, members: dict[str, str]) -> Cluster:
    """Return the settings for a new log: the `members` of a running cluster override the file's."""
    if not members or members.keys() == cluster.addresses.keys() - cluster.joining:
        return cluster
    addresses = {name: Address.parse(address) for name, address in members.items()}
    addresses[node_id] = cluster.addresses[node_id]
    return replace(
        cluster,
        addresses=dict(sorted(addresses.items())),
        quorums=Quorums.majority(sorted(members)),
        joining=frozenset({node_id}),
    )


async def discover_members(cluster: Cluster, node_id: str) -> dict[str, str]:
    """Return the members' addresses if a peer reports that the cluster runs without this node.

    Otherwise, the result is empty. Raises `MisuseError` if a peer knows this node by another data
    directory or expects it as an initial member, because that peer would refuse a new directory.
    """
    try:
        tls = cluster.load_tls(node_id)
    except MisuseError as error:  # the certificates may not exist yet
        log.warning("%s cannot ask its peers whether it has run before: %s", node_id, error)
        return {}
    client_context = None if tls is None else tls.connecting
    peers = [
        Member(peer_id, incarnation="", address=str(address))
        for peer_id, address in cluster.addresses.items()
        if peer_id != node_id
    ]
    requests = [ask(cluster, peer, client_context) for peer in peers]
    answers = await asyncio.gather(*requests, return_exceptions=True)
    voters: list[Voter] = []
    for answer in answers:
        if isinstance(answer, Voter):  # that peer has finished bootstrapping
            voters.append(answer)
        elif isinstance(answer, BootstrapRecord):  # it is still bootstrapping
            _check_not_awaited(answer, cluster, node_id)
        elif not isinstance(answer, SilentError):
            raise answer  # an unexpected exception that `gather` has returned
    chosen_ids = await _ask_for_chosen_ids(cluster, voters, client_context)
    return bootstrap.members_to_join(node_id, without_foreign(voters, chosen_ids))


async def _ask_for_chosen_ids(
    cluster: Cluster, voters: list[Voter], tls: SSLContext | None
) -> dict[str, str]:
    """Ask the voters for their cluster IDs, and return the random ones by node ID."""
    chosen_ids: dict[str, str] = {}
    for voter in voters:
        try:
            async with ProbeClient(cluster, node_id=voter.node_id, pinned=True, tls=tls) as client:
                info = await client.node_info(timeout=QUERY_TIMEOUT)
        except PaxosError:
            return {}  # beside the others' IDs, this voter could look foreign
        if is_chosen_id(info.cluster_id, cluster.name):
            chosen_ids[voter.node_id] = info.cluster_id
    return chosen_ids


async def machine_of_peers(cluster: Cluster, node_id: str, tls: TLS | None) -> str:
    """Ask all other nodes for the name of the cluster's state machine. Return "" if none knows."""
    tls = tls or cluster.load_tls(node_id)
    connecting = None if tls is None else tls.connecting
    answers: list[str] = []

    async def ask_peer(peer_id: str) -> None:
        with suppress(PaxosError):
            async with ProbeClient(cluster, node_id=peer_id, pinned=True, tls=connecting) as client:
                info = await client.node_info(timeout=QUERY_TIMEOUT)
            if peer_id in cluster.joining and not info.cluster_id:
                return  # it is new too, and may have had nobody to ask
            answers.append(info.machine)
            # A lost host must not delay this node, but the others can still outvote a foreign one.
            if len(answers) == 1:
                now = asyncio.get_running_loop().time()
                limit.reschedule(now + stretched(SURVEY_TIMEOUT, cluster.timing))

    with suppress(TimeoutError):
        async with asyncio.timeout(None) as limit, asyncio.TaskGroup() as tasks:
            for peer_id in cluster.addresses:
                if peer_id != node_id:
                    tasks.create_task(ask_peer(peer_id))
    return max(answers, key=answers.count, default="")


def _check_not_awaited(record: BootstrapRecord, cluster: Cluster, node_id: str) -> None:
    """Raise `MisuseError` if this node is set to join, but a bootstrapping peer waits for it."""
    if node_id not in cluster.joining:
        return
    is_in_plan = record.plan is not None and record.plan.disk_of(node_id) is not None
    if is_in_plan or node_id in record.initial_members:
        raise MisuseError(
            f"{record.node_id} expects {node_id} to be an initial member: remove joins = true from "
            f"[nodes.{node_id}] in the cluster.toml of {node_id}, or add it to all other files"
        )
