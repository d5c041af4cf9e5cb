"""Commands that ask running nodes: decide, put, get, watch, activate, members."""

from __future__ import annotations

import argparse
import asyncio
import os
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TypeVar

from paxos.cli.key_values import KeyValues, all_keys
from paxos.cli.output import (
    FAILED,
    OK,
    Answer,
    InconclusiveError,
    Output,
    encode_json,
    json_value,
    write_line,
)
from paxos.cli.status import cluster_of, newest_of, statuses_of, unreachable
from paxos.errors import FaultError, MisuseError
from paxos.log.entries import Member
from paxos.messages import ProposalID
from paxos.runtime import (
    Address,
    Cluster,
    LogClient,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
    client,
    log_status,
    protocol,
)
from paxos.runtime._net.dial import CONNECT_TIMEOUT
from paxos.runtime.cluster_file import warn_of_unreachable
from paxos.runtime.protocol import text
from paxos.state_machine.application import MalformedCommandError, UnknownCommandError

R = TypeVar("R")

RETRY_DELAY = 0.1
"""Seconds before a new node that has not caught up is proposed again."""

OBJECTS_HINT = (
    "`paxos get` shows only what `paxos put` has stored. Read shared objects, such as dicts and "
    "queues, with `connect` of paxos.objects"
)


def _run(asking: Coroutine[object, None, R]) -> R:
    """Run to the end. Raises `InconclusiveError` if the outcome is unknown."""
    try:
        return asyncio.run(asking)
    except KeyboardInterrupt:
        raise InconclusiveError("interrupted: what was sent may still be carried out") from None
    except UnknownOutcomeError as fault:
        raise InconclusiveError(f"the outcome is unknown: {fault}") from fault


# One decision.


def decide(options: argparse.Namespace, out: Output) -> Answer:
    """Propose a value, and print the chosen one."""
    cluster = cluster_of(options)
    if cluster.is_log:
        raise MisuseError(f"{options.cluster} describes a log: use `paxos put` and `paxos get`")
    nodes = [options.node] if options.node else sorted(cluster.addresses)
    value = os.fsencode(options.value)
    outcome = _run(_decide_at(cluster, nodes, value, options.timeout))
    out.print(f"chosen: {text(outcome.value)}, in ballot {outcome.number}.{outcome.node_id}")
    return OK, {
        "chosen": json_value(outcome.value),
        "yours": outcome.value == value,
        "id": str(ProposalID(outcome.number, outcome.node_id)),
    }


async def _decide_at(
    cluster: Cluster, nodes: Sequence[str], value: bytes, seconds: float
) -> protocol.ChosenOutcome:
    """Ask the first node that can be reached. To ask another after that would still be safe."""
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
        raise InconclusiveError(
            f"no answer within {seconds:g} seconds: the outcome is unknown. A decision needs "
            f"{max(quorums.phase1, quorums.phase2)} of {quorums.weight(quorums.members)} votes: "
            "are enough nodes running? Asking again is safe"
        ) from None
    except FaultError as fault:
        raise InconclusiveError(f"the outcome is unknown: {fault}. Asking again is safe") from fault
    raise UnreachableError("nothing was proposed: " + "; ".join(problems))


# A log of keys and values, as `paxos node` runs it.


def put(options: argparse.Namespace, out: Output) -> Answer:
    """Store a value under a key."""
    call = KeyValues.put.call(_utf8("KEY", options.key), _utf8("VALUE", options.value))
    writes = _ask_log(options, lambda client: client.call(call, timeout=options.timeout))
    out.print(f"Stored. This was write number {writes}")
    return OK, {"writes": writes}


def get(options: argparse.Namespace, out: Output) -> Answer:
    """Print the value under a key, or all keys. It shows every write that was acknowledged before.

    With `--stale`, it is what one node has applied so far, which needs no quorum.
    """
    limits = {"stale": options.stale, "timeout": options.timeout}
    notes = Output(stderr=True, quiet=out.quiet)
    answer: dict[str, object]
    if options.key is None:
        lines = _ask_log(options, lambda client: all_keys(partial(client.ask, **limits)))
        answer = {"keys": lines}
        if not lines:
            notes.print(f"There are no keys. {OBJECTS_HINT}")
    else:
        call = KeyValues.get.call(_utf8("KEY", options.key))
        value = _ask_log(options, lambda client: client.ask(call, **limits))
        if value is None:
            notes.print(OBJECTS_HINT)
            return FAILED, {"value": None, "error": f"there is no key {options.key!r}"}
        lines = [value]
        answer = {"value": value}
    if not out.quiet:
        for line in lines:
            write_line(line, keep="" if options.key is None else "\n\t")
    return OK, answer


def watch(options: argparse.Namespace, _: Output) -> Answer:
    """Print the value under a key, and again whenever it has changed, until Ctrl-C."""
    errors = Output(stderr=True)
    call = KeyValues.get.call(_utf8("KEY", options.key))

    async def follow(log_client: LogClient) -> None:
        with suppress(asyncio.CancelledError):  # by Ctrl-C
            async for value in log_client.watch(call):
                line = encode_json({"value": value}) if options.json else value
                if line is None:
                    errors.print(f"there is no key {options.key!r}")
                elif not write_line(line):
                    return

    _ask_log(options, follow)
    return OK, None


def _utf8(name: str, argument: str) -> str:
    """Raise `MisuseError` for bytes that are not UTF-8, which Python passes on as surrogates."""
    try:
        argument.encode()
    except UnicodeEncodeError:
        raise MisuseError(f"{name} is not UTF-8 text: {os.fsencode(argument)!r}") from None
    return argument


def activate(options: argparse.Namespace, out: Output) -> Answer:
    """Switch a log to a version of its commands."""
    version: int = options.version
    _ask_log(options, lambda client: client.activate_version(version, timeout=options.timeout))
    out.print(f"Version {version} of the commands is active")
    return OK, {"version": version}


def _ask_log(options: argparse.Namespace, ask: Callable[[LogClient], Awaitable[R]]) -> R:
    cluster = _read_log_cluster(options)

    async def with_client() -> R:
        async with LogClient(cluster) as log_client:
            return await ask(log_client)

    try:
        return _run(with_client())
    except (UnknownCommandError, MalformedCommandError) as error:
        raise MisuseError(
            f"this log does not run the keys and values of `paxos node`, which `paxos "
            f"{options.command}` needs: use `connect` of paxos.objects in Python, or LogClient"
        ) from error


def _read_log_cluster(options: argparse.Namespace) -> Cluster:
    cluster = cluster_of(options)
    if not cluster.is_log:
        raise MisuseError(
            f"{options.cluster} describes a cluster for one decision, not a log: use `paxos decide`"
        )
    return cluster


# Members of a log.


def members(options: argparse.Namespace, out: Output) -> Answer:
    """List the members, after changing them if that is asked for."""
    cluster = _read_log_cluster(options)
    change = options.add, options.remove, options.move, options.phase1 or 0, options.phase2 or 0
    present = _run(change_members(cluster, options.timeout, *change))
    for member in present:
        out.print(f"{member.node_id}  {member.address}")
        if member.address != str(cluster.addresses.get(member.node_id, "")):
            out.print(f"   {options.cluster} does not have this address: update the file")
    described = [
        {"node": each.node_id, "address": each.address, "incarnation": each.incarnation}
        for each in present
    ]
    return OK, {"members": described}


async def change_members(
    cluster: Cluster,
    seconds: float,
    add: Sequence[str],
    remove: Sequence[str],
    move: Sequence[str] = (),
    phase1: int = 0,
    phase2: int = 0,
) -> tuple[Member, ...]:
    """Carry out a change within this time, and return the new members: see `wanted_members`.

    A new node is refused until it has caught up. Until then, the request is repeated. So it is when
    an answer was lost.
    """
    now = asyncio.get_running_loop().time
    until = now() + seconds
    patience = min(CONNECT_TIMEOUT, seconds / 3)  # for nodes that may be down
    present = await _present_members(cluster, patience)
    named = {each.node_id for each in present}
    if add and await _have_joined(add, present, cluster, patience):
        # An earlier try was carried out, but its answer was lost, or nobody waited for it.
        add, remove = (), sorted(named.intersection(remove))
    wanted = wanted_members(present, cluster, add, remove, move)
    if wanted == present and not (phase1 or phase2):
        return present
    known = [
        each if each.node_id in named else await _with_incarnation(cluster, each, patience)
        for each in wanted
    ]
    async with LogClient(cluster) as log_client:
        doubt: UnknownOutcomeError | None = None
        while True:
            try:
                await log_client.change_members(
                    known,
                    expected=present,
                    phase1=phase1,
                    phase2=phase2,
                    timeout=max(until - now(), RETRY_DELAY),
                )
            except UnknownOutcomeError as error:
                doubt = error  # to ask again does no harm
                if now() + RETRY_DELAY > until:
                    raise
            except RefusedError as error:
                if not add or now() + RETRY_DELAY > until:
                    if doubt is None:
                        raise
                    raise doubt from error
            else:
                return tuple(known)
            await asyncio.sleep(RETRY_DELAY)


async def _present_members(cluster: Cluster, seconds: float) -> tuple[Member, ...]:
    """Return the members that the newest answer names."""
    statuses = await statuses_of(cluster, cluster.addresses, seconds)
    newest = newest_of(statuses)
    if newest is None:
        raise UnreachableError("no node answers: " + "; ".join(map(str, statuses.values())))
    return tuple(Member(*each) for each in newest.members)


async def _have_joined(
    add: Sequence[str], present: tuple[Member, ...], cluster: Cluster, seconds: float
) -> bool:
    """Whether these nodes are members already, with the disks that they have now."""
    named = {each.node_id for each in present}
    for argument in add:
        node_id, address = _located(argument, cluster)
        if node_id not in named:
            return False
        found = await _with_incarnation(cluster, Member(node_id, "", address), seconds)
        if not found.incarnation or found not in present:
            return False
    return True


async def _with_incarnation(cluster: Cluster, new: Member, seconds: float) -> Member:
    """Add the incarnation of a new node if it answers, so that no other disk can replace it."""
    address = Address.parse(new.address)
    alone = replace(cluster, addresses={new.node_id: address})
    try:
        status = await log_status(alone, new.node_id, timeout=seconds)
    except FaultError:
        return new
    return Member(new.node_id, status.incarnation, new.address)


def wanted_members(
    present: Iterable[Member],
    cluster: Cluster,
    add: Sequence[str],
    remove: Sequence[str],
    move: Sequence[str],
) -> tuple[Member, ...]:
    """The members after a change. Raises `MisuseError` for a change that makes no sense.

    `add` and `move` have the form ID or ID=HOST:PORT. ID alone takes its address from the cluster
    file.
    """
    members = {each.node_id: each for each in present}
    for node_id in remove:
        if node_id not in members:
            raise MisuseError(f"{node_id} is not a member: `paxos members` lists them")
        del members[node_id]
    for argument in move:
        node_id, address = _located(argument, cluster)
        if node_id not in members:
            raise MisuseError(f"{node_id} is not a member: use --add")
        members[node_id] = Member(node_id, members[node_id].incarnation, address)
    for argument in add:
        node_id, address = _located(argument, cluster)
        if node_id in members or node_id in remove:
            raise MisuseError(f"{node_id} is already a member: give a new disk a new node ID")
        members[node_id] = Member(node_id, "", address)
    if not members:
        raise MisuseError("this would remove the last member: keep one")
    if add or move:
        warn_of_unreachable({name: Address.parse(each.address) for name, each in members.items()})
    return tuple(sorted(members.values(), key=lambda each: each.node_id))


def _located(argument: str, cluster: Cluster) -> tuple[str, str]:
    node_id, _, address = argument.partition("=")
    if address:
        return node_id, str(Address.parse(address))
    if node_id not in cluster.addresses:
        raise MisuseError(
            f"the cluster file has no address of {node_id}: write {node_id}=HOST:PORT"
        )
    return node_id, str(cluster.addresses[node_id])
