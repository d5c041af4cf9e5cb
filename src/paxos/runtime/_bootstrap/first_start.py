"""The first start of a node: it founds the log together with the others.

`paxos.engine.bootstrap` has the rule. While a log is being founded, a node's folder has only
the subfolder `founding`, with what its disk has joined. The log itself appears in one step, when
the disk may vote.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from ssl import SSLContext, SSLError
from typing import Final

from msgspec.msgpack import Decoder, Encoder

from paxos import durable
from paxos.durable.disk import Directory, real_disk
from paxos.durable.segments import SECRET_BYTES
from paxos.engine.bootstrap import Answer, Bootstrapper, BootstrapRecord, Founding, Voter
from paxos.errors import MisuseError, PaxosError
from paxos.log.entries import Configurations, Member
from paxos.runtime._bootstrap.from_backup import begin_restored
from paxos.runtime._bootstrap.protocol import BootstrapServer, SilentError, ask
from paxos.runtime._data_dir.create import create_store
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.runtime._net.log_once import log_once
from paxos.runtime.cluster_file import Cluster
from paxos.runtime.log_client import LogClient
from paxos.runtime.protocol import decoded
from paxos.runtime.tls import TLS
from paxos.state_machine.application import StateMachine
from paxos.state_machine.replica import Make
from paxos.store import MANIFEST_BYTES, create_log_store

FOUNDING: Final = "founding"
"""The subfolder for everything before the log."""

RETRY_DELAY = 0.1
"""Seconds between two questions to the same founder."""

QUIET = 1.0
"""How many seconds a node waits before it says for whom."""

IGNORED = {"lost+found", "lock", durable.UNFINISHED_FILE}
"""Names that an empty folder may have: of a new volume, or after a crash."""

log = logging.getLogger("paxos.runtime")


_encode = Encoder().encode
_cards: Decoder[BootstrapRecord] = Decoder(BootstrapRecord)


def data_dir_of(cluster: Cluster, node_id: str, beside: Path) -> Path:
    """Return the default folder of a node: beside the cluster file, named `shop-A`."""
    return beside / f"{cluster.name}-{cluster.require(node_id)}"


# The folder.


def prepare(
    cluster: Cluster,
    node_id: str,
    data_dir: Path,
    *,
    state: str = "",
    first_slot: int = 0,
    disk: durable.Disk | None = None,
) -> None:
    """Prepare an empty folder for the founding of a log. The disk draws its number.

    A log that begins with a backup has the digest of its `state`, and proposes a `first_slot`.
    Raises `MisuseError` if the folder is in use, and the errors of `durable.init`.
    """
    owner = durable.Owner(cluster.name, cluster.require(node_id), secrets.token_hex(8))
    card = BootstrapRecord(node_id, owner.incarnation, state=state, first_slot=first_slot)
    if not is_unused(data_dir, disk):
        raise MisuseError(f"{data_dir} is in use: name an empty folder, or one that does not exist")
    if disk is None and not data_dir.absolute().parent.exists():
        raise MisuseError(f"there is no folder {data_dir.absolute().parent}: create that first")
    Directory.make(disk or real_disk(), data_dir)
    durable.init(
        data_dir / FOUNDING, owner, initial=_encode(card), slot_bytes=MANIFEST_BYTES, disk=disk
    )


def is_unused(data_dir: Path, disk: durable.Disk | None = None) -> bool:
    """Whether a folder is missing or empty, apart from a `founding` without a card."""
    names = _names(data_dir, disk)
    return not names - {FOUNDING} and durable.STATE_FILE not in _names(data_dir / FOUNDING, disk)


def _names(data_dir: Path, disk: durable.Disk | None) -> set[str]:
    """Return the names in a folder. None if it is missing."""
    with suppress(durable.LostError), Directory(disk or real_disk(), data_dir) as opened:
        return {name for name in opened.names() if name not in IGNORED and name[0] != "."}
    return set()


def _open(
    cluster: Cluster, node_id: str, data_dir: Path, disk: durable.Disk | None
) -> durable.Store | None:
    """Open what a founder has saved. Return None if there is a log already.

    Prepares an empty folder. Raises `MisuseError` if the log must have begun without this disk.
    """
    owner = durable.inspect(data_dir, disk=disk).owner
    if owner is not None and owner.node_id != node_id:
        raise MisuseError(f"{data_dir} belongs to node {owner.node_id}, not {node_id}")
    drawn_for = durable.inspect(data_dir / FOUNDING, disk=disk).owner
    if drawn_for is not None and (drawn_for.cluster, drawn_for.node_id) != (cluster.name, node_id):
        forget_unjoined(data_dir, disk)
    names, prepared = _names(data_dir, disk), _names(data_dir / FOUNDING, disk)
    is_founding = durable.STATE_FILE in prepared  # a crash may leave parts of a restored log
    if durable.STATE_FILE in names:
        _forget_card(data_dir, disk)
        return None
    if names - {FOUNDING} and not is_founding:
        return None  # its opening will refuse it
    if not is_founding:
        if prepared:
            raise MisuseError(f"{data_dir} is incomplete: run `paxos restore` again")
        if cluster.joining:
            raise MisuseError(
                f"{node_id} has no folder {data_dir}, but the log has begun: its cluster.toml has "
                f"a node with joins = true. Bring the folder back. If it is lost, replace {node_id}"
            )
        prepare(cluster, node_id, data_dir, disk=disk)
    return durable.open(data_dir / FOUNDING, cluster=cluster.name, node_id=node_id, disk=disk)


def inspect_founding(data_dir: Path, disk: durable.Disk | None = None) -> BootstrapRecord | None:
    """Return what a founder has saved if its log has not begun. Changes nothing."""
    if durable.STATE_FILE in _names(data_dir, disk):
        return None
    state = durable.inspect(data_dir / FOUNDING, disk=disk).state
    return None if state is None else decoded(_cards, state)


def founder_in(data_dir: Path, disk: durable.Disk | None = None) -> BootstrapRecord | None:
    """Return what a founder has saved. If its log has begun, remove what is left of that."""
    if durable.STATE_FILE in _names(data_dir, disk):
        _forget_card(data_dir, disk)
    return inspect_founding(data_dir, disk)


def forget_unjoined(data_dir: Path, disk: durable.Disk | None = None) -> None:
    """Empty a folder with the card of a disk that has joined nothing, and so promised nothing.

    A first start that was refused or stopped leaves such a card. Raises `LockedError` if a node
    waits in this folder.
    """
    card = inspect_founding(data_dir, disk)
    if card is not None and _is_free(card):
        with durable.open(data_dir / FOUNDING, disk=disk) as store:  # it may have joined meanwhile
            if _is_free(decoded(_cards, store.state)):
                _remove_card(data_dir, disk)


def _is_free(card: BootstrapRecord) -> bool:
    """Whether this disk has joined nothing, and has no backup with which it is to begin."""
    return card.founding is None and not card.state


def _remove_card(data_dir: Path, disk: durable.Disk | None) -> None:
    with Directory(disk or real_disk(), data_dir / FOUNDING) as opened:
        opened.remove(durable.STATE_FILE)
        opened.sync()


def _forget_card(data_dir: Path, disk: durable.Disk | None) -> None:
    """Remove the card of a disk that has a log, before it votes, and what else stands beside it.

    Somebody may delete the log's files, and not the subfolder. With the card, this disk would then
    vote again, and know nothing of its promises.
    """
    if durable.STATE_FILE in _names(data_dir / FOUNDING, disk):
        _remove_card(data_dir, disk)
    if disk is None:
        shutil.rmtree(data_dir / FOUNDING, ignore_errors=True)


def _begin(
    cluster: Cluster,
    card: BootstrapRecord,
    founding: Founding,
    data_dir: Path,
    make: Make[StateMachine],
    disk: durable.Disk | None,
) -> None:
    """Create the log: this disk may vote from now on."""
    owner = durable.Owner(cluster.name, card.node_id, card.incarnation(founding.round))
    if founding.state:
        begin_restored(data_dir, data_dir / FOUNDING, owner, founding, cluster, make)
        return
    create_log_store(
        data_dir,
        owner,
        Configurations.fixed(founding.configuration),
        window=cluster.log_limits.window,
        secret=secrets.token_bytes(SECRET_BYTES),
        disk=disk,
    )


def _has_no_log(data_dir: Path, disk: durable.Disk | None) -> bool:
    """Whether a folder is unused, or has only a founder's card."""
    return is_unused(data_dir, disk) or inspect_founding(data_dir, disk) is not None


def _join(
    cluster: Cluster, node_id: str, data_dir: Path, disk: durable.Disk | None, *, has_begun: bool
) -> None:
    """Create an empty log for a new member.

    A card from an earlier start goes first. After a crash between the two steps, the folder is
    unused. `has_begun` says that the log has begun without this node: then a card that has joined a
    founding is worth nothing, either.
    """
    forget_unjoined(data_dir, disk)
    if not is_unused(data_dir, disk):
        durable.open(data_dir / FOUNDING, cluster=cluster.name, node_id=node_id, disk=disk).close()
        if not has_begun:
            raise MisuseError(
                f"{data_dir} was prepared for a founder of a log. If {node_id} is one, remove "
                f"joins = true from [nodes.{node_id}] in the cluster.toml. If not, start the nodes "
                "that have the log first"
            )
        _remove_card(data_dir, disk)
    create_store(cluster, node_id, data_dir, disk=disk)


# Founding.


async def found_log(
    cluster: Cluster,
    node_id: str,
    data_dir: Path,
    make: Make[StateMachine],
    *,
    tls: TLS | None = None,
    disk: durable.Disk | None = None,
    worker: type[DiskThread] = DiskThread,
) -> None:
    """Return once this node has a log in its folder. On its first start, it waits for the others.

    A node that joins a log later gets an empty one. `make` makes the state machine if the log
    begins with a backup. `disk` and `worker` are those of `serve_log`. Raises `MisuseError`, which
    says what to do, if this disk comes too late.
    """
    tls = tls or cluster.load_tls(cluster.require(node_id))
    if node_id in cluster.joining:
        if await worker.run_blocking(partial(_has_no_log, data_dir, disk), lambda _: None):
            has_begun = await require_unknown(cluster, node_id)
            join = partial(_join, cluster, node_id, data_dir, disk, has_begun=has_begun)
            await worker.run_blocking(join, lambda _: None)
        return
    store = await worker.run_blocking(partial(_open, cluster, node_id, data_dir, disk), _close)
    if store is None:
        return
    try:
        founder = Bootstrapper(decoded(_cards, store.state), cluster.founding)
        await _agree(founder, cluster, tls, partial(_save, store, worker))
        founding = founder.card.founding
        assert founding is not None  # noqa: S101 - it votes in one
        members = ", ".join(each.node_id for each in founding.configuration.members)
        log.warning("%s: a new log begins. Its founders are %s", node_id, members)
        begin = partial(_begin, cluster, founder.card, founding, data_dir, make, disk)
        await worker.run_blocking(begin, lambda _: None)
    finally:
        store.close()
    await worker.run_blocking(partial(_forget_card, data_dir, disk), lambda _: None)


def _close(store: durable.Store | None) -> None:
    if store is not None:
        store.close()


async def _save(store: durable.Store, worker: type[DiskThread], card: BootstrapRecord) -> None:
    await worker.run_blocking(partial(store.save, _encode(card)), lambda _: None)


async def _agree(
    founder: Bootstrapper,
    cluster: Cluster,
    tls: TLS | None,
    save: Callable[[BootstrapRecord], Awaitable[None]],
) -> None:
    """Ask the other founders, and answer them, until this disk may vote."""
    loop, warn = asyncio.get_running_loop(), log_once(log.warning)
    own, known, since = founder.card.node_id, dict(founder.heard), loop.time()
    asking = dict[str, asyncio.Task[Answer]]()
    connecting = None if tls is None else tls.connecting
    reception = BootstrapServer(cluster, lambda: founder.card, lambda: founder.not_ready_reason)
    async with reception.listening(own, tls):
        try:
            while not founder.may_vote:
                if founder.to_save is not None:
                    await save(founder.to_save)
                    founder.saved()
                    continue
                for node in founder.others:
                    if node.node_id not in asking:
                        answer = _answer_of(cluster, node, connecting, founder.missed)
                        asking[node.node_id] = asyncio.create_task(answer)
                await asyncio.wait(
                    asking.values(), timeout=QUIET, return_when=asyncio.FIRST_COMPLETED
                )
                for node_id in [each for each, task in asking.items() if task.done()]:
                    founder.hear(asking.pop(node_id).result())
                if founder.heard != known:
                    known, since = dict(founder.heard), loop.time()
                elif loop.time() - since > QUIET:
                    warn(founder.not_ready_reason)
        finally:
            for task in asking.values():
                task.cancel()


async def _answer_of(
    cluster: Cluster, node: Member, tls: SSLContext | None, missed: Callable[[str], None]
) -> Answer:
    """Ask a founder until it answers. Report each time that it does not."""
    said = ""
    while True:
        await asyncio.sleep(RETRY_DELAY)
        try:
            return await ask(cluster, node, tls)
        except SilentError as error:
            missed(node.node_id)
            if str(error) != said:
                said = str(error)
                where = f"{node.node_id} at {node.address}"
                if isinstance(error.__cause__, SilentError | SSLError | None):
                    log.warning("%s does not answer as a founder: %s", where, said)
                else:  # it may start later
                    log.info("%s does not answer: %s", where, said)


async def require_unknown(cluster: Cluster, node_id: str) -> bool:
    """Make sure that no node that can be reached knows a disk of this node.

    Return whether a log has begun without this node, as one of its members says. Raises
    `MisuseError` if one knows a disk, or waits for this node as a founder: a new disk would not be
    heard.
    """
    connecting = None
    if cluster.tls is not None:
        try:
            connecting = cluster.tls.load(node_id).connecting
        except MisuseError as error:  # a folder may be older than the certificates
            log.warning("%s asks no other node whether it knows a disk of it: %s", node_id, error)
            return False
    others = [
        Member(other, "", str(address))
        for other, address in cluster.addresses.items()
        if other != node_id
    ]
    answers = await asyncio.gather(
        *(ask(cluster, each, connecting) for each in others), return_exceptions=True
    )
    for answer in answers:
        if isinstance(answer, Voter) and dict(answer.members).get(node_id):
            raise MisuseError(
                f"{answer.node_id} knows another disk of {node_id}. Bring the folder of {node_id} "
                "back. If it is lost, replace the node: it has broken its promises"
            )
        if isinstance(answer, BootstrapRecord):
            _require_no_founder(answer, cluster, node_id)
        if isinstance(answer, BaseException) and not isinstance(answer, SilentError):
            raise answer
    voters = [each for each in answers if isinstance(each, Voter)]
    lists = [(each.node_id, dict(each.members)) for each in voters]
    return any(other in members and node_id not in members for other, members in lists)


async def machine_of_peers(cluster: Cluster, node_id: str, tls: TLS | None) -> str:
    """Ask another node for the name of the cluster's state machine. Return "" if none answers."""
    tls = tls or cluster.load_tls(node_id)
    connecting = None if tls is None else tls.connecting
    first = min(cluster.addresses.keys() - cluster.joining)
    with suppress(PaxosError):
        async with LogClient(cluster, node_id=first, tls=connecting) as client:
            return (await client.node_info(timeout=QUIET)).machine
    return ""


def _require_no_founder(card: BootstrapRecord, cluster: Cluster, node_id: str) -> None:
    """Raise `MisuseError` if the founder with this card needs another first start of this node."""
    if node_id not in cluster.joining:
        raise MisuseError(
            f"{card.node_id} founds the log without `paxos init`. Start this node in the "
            f"same way: paxos node --node {node_id}"
        )
    founding = card.founding
    if node_id in card.founders or (founding is not None and founding.disk_of(node_id) is not None):
        raise MisuseError(
            f"{card.node_id} waits for {node_id} as a founder of the log: remove joins = true from "
            f"[nodes.{node_id}] in the cluster.toml of {node_id}, or write it into all others"
        )
