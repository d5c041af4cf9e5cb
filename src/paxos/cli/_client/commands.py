"""Client commands: decide, put, get, watch, activate, members."""

import argparse
import asyncio
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import combinations

from paxos._engine.decision_service import ChosenOutcome
from paxos._engine.pacing.timeouts import IdleTimeout, stretched
from paxos._engine.peers.affiliation import Affiliation
from paxos._engine.peers.rules import Pair, Relation, relation_of
from paxos._engine.peers.succession import PeerStatus
from paxos._engine.reports.advice import NEEDS_QUORUM, TWO_MEMBERS
from paxos._wire.rpc import LogStatus
from paxos.cli._cluster.key_values import all_keys
from paxos.cli._cluster.requests import cluster_of, read_log_cluster, run_request
from paxos.cli._shell.output import (
    FAILED,
    OK,
    Answer,
    InconclusiveError,
    Output,
    encode_json,
    json_value,
    write_line,
)
from paxos.cli._shell.values import utf8, value_of
from paxos.cli._status.replies import (
    NoStatus,
    ask_each,
    find_newest,
    statuses_of,
    unreachable,
    with_node_ids,
)
from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.log.entries import Member
from paxos.messages import ProposalID
from paxos.runtime import (
    AccessDeniedError,
    Address,
    Cluster,
    LogClient,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
    log_status,
)
from paxos.runtime._client.member_wait import ChangePendingError
from paxos.runtime._config.address import NodeName
from paxos.runtime._config.cluster_file import warn_of_unreachable
from paxos.runtime._config.typos import typo_in
from paxos.runtime._decision import client
from paxos.runtime._errors import OtherNodeError
from paxos.runtime._sockets.dial import CONNECT_TIMEOUT
from paxos.runtime._sockets.protocol import text
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._errors import MalformedCommandError, UnknownCommandError

RETRY_DELAY = 0.1
"""Seconds before a membership change is retried, while a new node catches up."""

MIN_ATTEMPT_SECONDS = 0.5
"""The minimum timeout of an attempt, so that a busy leader's refusal still arrives."""

OBJECTS_HINT = "`paxos get` shows only what `paxos put` has stored: see also `paxos objects`"


# One decision.


def decide(options: argparse.Namespace, out: Output) -> Answer:
    """Propose a value, and print the chosen one."""
    cluster = cluster_of(options)
    if cluster.is_log and cluster.source is not None:  # a URL does not name the mode
        raise MisuseError(f"{cluster.source} describes a log: use `paxos objects`")
    nodes = [options.node] if options.node else sorted(cluster.addresses)
    value = os.fsencode(value_of(options))
    outcome = run_request(_decide_at(cluster, nodes, value, options.timeout))
    out.print(f"chosen: {text(outcome.value)}, in ballot {outcome.number}.{outcome.node_id}")
    return OK, {
        "chosen": json_value(outcome.value),
        "yours": outcome.value == value,
        "id": str(ProposalID(outcome.number, outcome.node_id)),
    }


async def _decide_at(
    cluster: Cluster, nodes: Sequence[str], value: bytes, seconds: float
) -> ChosenOutcome:
    """Propose to the first reachable node. Retrying on another node would be safe too."""
    problems: list[str] = []
    try:
        async with asyncio.timeout(seconds):
            for node_id in nodes:
                try:
                    return await client.decide(cluster, node_id, value)
                except UnreachableError as error:
                    problems.append(unreachable(cluster, node_id, error))
    except TimeoutError:
        quorums = cluster.quorums
        if cluster.source is None:  # a URL does not give the quorums
            needed = "a quorum"
        else:
            largest_quorum = max(quorums.phase1, quorums.phase2)
            needed = f"{largest_quorum} of {quorums.weight(quorums.members)} votes"
        raise InconclusiveError(
            f"no answer within {seconds:g} seconds: the outcome is unknown. A decision needs "
            f"{needed}: are enough nodes running? It is safe to retry"
        ) from None
    except FaultError as fault:
        raise InconclusiveError(f"the outcome is unknown: {fault}. It is safe to retry") from fault
    raise UnreachableError("nothing was proposed: " + "; ".join(problems))


# The key-value state machine of `paxos node`.


def put(options: argparse.Namespace, out: Output) -> Answer:
    """Set the value of a key."""
    key = utf8("KEY", options.key)
    value = utf8("VALUE", value_of(options))
    call = KeyValues.put.call(key, value)
    writes = _ask_log(options, lambda client: client.call(call, timeout=options.timeout))
    out.print(f"Stored. This was write number {writes}")
    return OK, {"writes": writes}


def get(options: argparse.Namespace, out: Output) -> Answer:
    """Print the value of a key, or list all keys. The read is linearizable.

    With `--stale`, it reflects what one node has applied so far, and needs no quorum.
    """
    if options.key is None:
        return _list_keys(options, out)
    call = KeyValues.get.call(utf8("KEY", options.key))
    value = _ask_log(
        options, lambda client: client.ask(call, stale=options.stale, timeout=options.timeout)
    )
    if value is None:
        Output(stderr=True, quiet=out.quiet).print(OBJECTS_HINT)
        return FAILED, {"value": None, "error": f"there is no key {options.key!r}"}
    if not out.quiet:
        write_line(value, keep="\n\t")
    return OK, {"value": value}


def _list_keys(options: argparse.Namespace, out: Output) -> Answer:
    async def read_keys(log_client: LogClient) -> list[str]:
        ask = partial(log_client.ask, stale=options.stale, timeout=options.timeout)
        return await all_keys(ask)

    keys = _ask_log(options, read_keys)
    if not keys:
        Output(stderr=True, quiet=out.quiet).print(f"There are no keys. {OBJECTS_HINT}")
    if not out.quiet:
        for key in keys:
            write_line(key.replace("\n", r"\n"))  # in a pipe too, each key has one line
    return OK, {"keys": keys}


def watch(options: argparse.Namespace, _: Output) -> Answer:
    """Print the value of a key each time it changes, until Ctrl-C."""
    errors = Output(stderr=True)
    call = KeyValues.get.call(utf8("KEY", options.key))

    async def follow(log_client: LogClient) -> None:
        with suppress(asyncio.CancelledError):  # by Ctrl-C
            async for value in log_client.watch(call):
                line = encode_json({"value": value}) if options.json else value
                if line is None:
                    errors.print(f"there is no key {options.key!r}")
                elif not write_line(line):  # standard output is closed, or has no reader
                    return

    _ask_log(options, follow)
    return OK, None


def activate(options: argparse.Namespace, out: Output) -> Answer:
    """Activate a version of the state machine's commands."""
    version: int = options.version
    _ask_log(options, lambda client: client.activate_version(version, timeout=options.timeout))
    out.print(f"Version {version} of the commands is active")
    return OK, {"version": version}


def _ask_log[R](options: argparse.Namespace, ask: Callable[[LogClient], Awaitable[R]]) -> R:
    cluster = read_log_cluster(options)

    async def with_client() -> R:
        async with LogClient(cluster) as log_client:
            return await ask(log_client)

    try:
        return run_request(with_client())
    except (UnknownCommandError, MalformedCommandError) as error:
        raise MisuseError(
            "this cluster does not run the key-value state machine of `paxos node`, which `paxos "
            f"{options.command}` needs: use `paxos objects`, or `connect` of paxos.objects"
        ) from error


# Membership.


def members(options: argparse.Namespace, out: Output) -> Answer:
    """Apply any requested membership change, then list the members."""
    cluster = with_node_ids(read_log_cluster(options))
    change = change_members(
        cluster,
        options.timeout,
        add=options.add,
        remove=options.remove,
        move=options.move,
        # A quorum size of 0 means unchanged.
        phase1=options.phase1 or 0,
        phase2=options.phase2 or 0,
        force=options.force,
    )
    try:
        new_members = run_request(change)
    except UnreachableError as error:
        raise UnreachableError(f"{error}. Start the missing nodes. {NEEDS_QUORUM}") from error
    if len(new_members) == 2 and (options.add or options.remove):
        Output(stderr=True).print(f"paxos: warning: {TWO_MEMBERS}")
    described: list[dict[str, str]] = []
    for member in new_members:
        out.print(f"{member.node_id}  {member.address}")
        address_in_file = str(cluster.addresses.get(member.node_id, ""))
        if cluster.source and member.address != address_in_file:
            out.print(f"   {cluster.source} does not have this address: update the file")
        described.append(
            {"node": member.node_id, "address": member.address, "incarnation": member.incarnation}
        )
    return OK, {"members": described}


async def change_members(
    cluster: Cluster,
    seconds: float,
    add: Sequence[str],
    remove: Sequence[str],
    move: Sequence[str] = (),
    phase1: int = 0,
    phase2: int = 0,
    *,
    force: bool = False,
) -> tuple[Member, ...]:
    """Change the membership within `seconds`, and return the new members.

    The request is retried while a new node is still catching up, and if a reply is lost.
    `wanted_members` describes `add`, `remove` and `move`. `phase1` and `phase2` are the new quorum
    sizes, or 0 to leave them unchanged. Unless the change is forced, this returns only once the
    new members can do without the old ones.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + seconds
    longest = stretched(CONNECT_TIMEOUT, cluster.timing)
    status_timeout = IdleTimeout(min(longest, seconds / 3))  # for nodes that may be down
    newest, affiliations = await _survey(cluster, status_timeout)
    current = tuple(Member(*fields) for fields in newest.members)
    current_ids = {member.node_id for member in current}
    is_repeated = bool(add) and await _have_joined(add, current, cluster, status_timeout)
    if is_repeated:
        # An earlier attempt succeeded, but its reply was lost or its client gave up.
        add = ()
        remove = sorted(current_ids.intersection(remove))
    wanted = wanted_members(current, cluster, add, remove, move)
    must_wait = is_repeated and not force
    if wanted == current and not (phase1 or phase2 or must_wait):
        if not (newest.leads or newest.leader):
            Output(stderr=True).print(
                f"paxos: this list may be outdated, because it is from {newest.node_id}, which has "
                "no leader: see `paxos status`"
            )
        return current
    new_members = await _with_incarnations(cluster, wanted, current_ids, status_timeout)
    added = [member for member in new_members if member.node_id not in current_ids]
    running = [Address.parse(member.address) for member in added if member.incarnation]
    _require_one_cluster(affiliations | await _affiliations(cluster, running, status_timeout))
    responsive_id = newest.node_id if newest.node_id in cluster.addresses else None
    async with LogClient(cluster, node_id=responsive_id) as log_client:
        request = partial(
            log_client.change_members,
            new_members,
            expected=current,
            phase1=phase1,
            phase2=phase2,
            force=force,
            wait=not force,
        )
        try:
            await _retry_change(request, deadline, adds_members=bool(add))
        except ChangePendingError:
            raise
        except UnknownOutcomeError as error:
            raise UnknownOutcomeError(f"{error}. The old nodes must keep running") from error
    return new_members


async def _retry_change(
    request: Callable[..., Awaitable[None]], deadline: float, *, adds_members: bool
) -> None:
    """Repeat a request until it succeeds, is refused for good, or the deadline is near."""
    now = asyncio.get_running_loop().time
    unknown_outcome: UnknownOutcomeError | None = None
    while True:
        asked_at = now()
        try:
            await request(timeout=max(deadline - now(), MIN_ATTEMPT_SECONDS))
        except ChangePendingError:
            raise
        except UnknownOutcomeError as error:
            unknown_outcome = error  # the request is idempotent
            if now() + RETRY_DELAY > deadline:
                raise
        except RefusedError as error:
            # Only an addition is worth retrying, since its node may still be catching up.
            # A retry that the deadline cuts short would turn a refusal into an unknown outcome.
            round_trip = now() - asked_at
            next_reply_at = now() + RETRY_DELAY + round_trip
            is_final = not adds_members or isinstance(error, AccessDeniedError)
            if is_final or next_reply_at + MIN_ATTEMPT_SECONDS > deadline:
                if unknown_outcome is None:
                    raise
                # Despite this refusal, an earlier attempt may have succeeded.
                raise unknown_outcome from error
        else:
            return
        await asyncio.sleep(RETRY_DELAY)


async def _survey(cluster: Cluster, seconds: float) -> tuple[LogStatus, dict[str, Affiliation]]:
    """Return the status of the most up-to-date node that replies, and the `_affiliations`."""
    statuses = await statuses_of(cluster, cluster.addresses, seconds)
    newest = await find_newest(cluster, statuses, seconds)
    if newest is None:
        raise UnreachableError("no node answers: " + "; ".join(map(str, statuses.values())))
    answering = [
        cluster.addresses[node_id]
        for node_id, status in statuses.items()
        if not isinstance(status, NoStatus) or status.is_replaced
    ]
    affiliations = await _affiliations(cluster, answering, seconds)
    _require_one_cluster(affiliations)
    return newest, affiliations


async def _affiliations(
    cluster: Cluster, addresses: Iterable[Address], seconds: float
) -> dict[str, Affiliation]:
    """Return what the node at each of these addresses knows about its cluster, if it answers."""
    unnamed = replace(cluster, addresses={str(address): address for address in addresses})

    async def ask(address: str) -> Affiliation | None:
        with suppress(PaxosError):
            async with LogClient(unnamed, node_id=address, pinned=True) as node:
                info = await node.node_info(timeout=seconds)
                status = await node.status(timeout=seconds)
                return Affiliation.from_status(PeerStatus(info.cluster_id, status), cluster.name)
        return None

    found = await ask_each(unnamed.addresses, ask)
    return {address: node for address, node in found.items() if node is not None}


def _require_one_cluster(nodes: Mapping[str, Affiliation]) -> None:
    """Refuse to guess which cluster is meant: the longest log may be that of the other one."""
    remedy = (
        "stop the nodes that belong to another cluster, or remove their addresses from your "
        "settings. Nothing was changed"
    )
    ids = {address: node.cluster_id for address, node in nodes.items() if node.cluster_id}
    if len(set(ids.values())) > 1:
        found = ", ".join(f"{address} has {each}" for address, each in ids.items())
        raise FaultError(f"the cluster IDs differ ({found}): {remedy}")
    # A cluster without an origin derives its ID from its name, and a new one has none yet.
    bound = [address for address, node in nodes.items() if node.is_bound]
    for one, other in combinations(bound, 2):
        if relation_of(Pair(nodes[one], nodes[other])) is Relation.FOREIGN:
            raise FaultError(f"{one} and {other} have no member in common: {remedy}")


async def _have_joined(
    add: Sequence[str], current: tuple[Member, ...], cluster: Cluster, seconds: float
) -> bool:
    """Whether these nodes are already members, with their current incarnations."""
    current_ids = {member.node_id for member in current}
    for argument in add:
        node_id, address = _parse_member(argument, cluster)
        if node_id not in current_ids:
            return False
        found = await _with_incarnation(cluster, Member(node_id, "", address), seconds)
        if not found.incarnation or found not in current:
            return False
    return True


async def _with_incarnations(
    cluster: Cluster, wanted: Iterable[Member], current_ids: set[str], seconds: float
) -> tuple[Member, ...]:
    """Return the wanted members, with the incarnations of the new ones filled in."""
    members: list[Member] = []
    for member in wanted:
        if member.node_id in current_ids:
            members.append(member)
        else:
            members.append(await _with_incarnation(cluster, member, seconds))
    return tuple(members)


async def _with_incarnation(cluster: Cluster, new: Member, seconds: float) -> Member:
    """Look up a new node's incarnation, so that only that data directory can become the member."""
    address = Address.parse(new.address)
    alone = replace(cluster, addresses={new.node_id: address})
    try:
        status = await log_status(alone, new.node_id, timeout=seconds)
    except OtherNodeError:
        raise
    except FaultError:
        return new
    return Member(new.node_id, status.incarnation, new.address)


def wanted_members(
    current: Iterable[Member],
    cluster: Cluster,
    add: Sequence[str],
    remove: Sequence[str],
    move: Sequence[str],
) -> tuple[Member, ...]:
    """Return the members after a change. Raises `MisuseError` if the change is invalid.

    Items of `add` and `move` have the form ID or ID=HOST:PORT. A bare ID takes its address from the
    cluster file.
    """
    members = {member.node_id: member for member in current}
    for node_id in remove:
        if node_id not in members:
            raise MisuseError(
                f"{node_id} is not a member: `paxos members` lists them{typo_in(node_id)}"
            )
        del members[node_id]
    for argument in move:
        node_id, address = _parse_member(argument, cluster)
        if node_id not in members:
            raise MisuseError(f"{node_id} is not a member: use --add")
        members[node_id] = Member(node_id, members[node_id].incarnation, address)
    for argument in add:
        node_id, address = _parse_member(argument, cluster)
        if node_id in members or node_id in remove:
            raise MisuseError(
                f"{node_id} is already a member: a node with a new disk needs a new node ID. To "
                f"reuse this one, first run `paxos members --remove {node_id}`, which needs a "
                "quorum"
            )
        members[node_id] = Member(node_id, incarnation="", address=address)  # filled in later
    if not members:
        raise MisuseError("this would remove the last member: a cluster needs at least one")
    if add or move:
        addresses = {node_id: Address.parse(member.address) for node_id, member in members.items()}
        warn_of_unreachable(addresses)
    return tuple(members[node_id] for node_id in sorted(members))


def _parse_member(argument: str, cluster: Cluster) -> tuple[str, str]:
    node_id, _, address = argument.partition("=")
    if not node_id or ":" in node_id:
        raise MisuseError(f"{argument!r} does not begin with a node ID: write ID or ID=HOST:PORT")
    if address == str(NodeName(node_id)):  # on a MessageNetwork
        return node_id, address
    if address:
        return node_id, str(Address.written(address))
    if node_id not in cluster.addresses:
        raise MisuseError(
            f"the cluster file has no address for {node_id}: write {node_id}=HOST:PORT"
        )
    return node_id, str(cluster.addresses[node_id])
