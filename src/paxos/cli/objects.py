"""`paxos objects`: list, read, edit and watch shared objects, without their Python types.

The cluster stores each object's declared type as text, such as `dict[str, list[int]]`. Reading
needs no type, because values are MessagePack. Writing rebuilds the type from that text, so that a
value from the shell is validated and encoded exactly as a program's would be.
"""

# pyright: reportPrivateUsage=false

import argparse
import ast
import asyncio
from contextlib import suppress
from dataclasses import asdict
from datetime import date, datetime
from decimal import Decimal
from functools import partial
from math import isfinite
from typing import Any, Final, cast
from uuid import UUID

import msgspec

from paxos.cli.client import read_log_cluster, run_request
from paxos.cli.output import FAILED, OK, Answer, Output, encode_json, write_line
from paxos.cli.values import parse_json, value_of
from paxos.errors import MisuseError
from paxos.objects import CommandError, Dict, OlderNodeError, connect
from paxos.objects.base import SharedObject
from paxos.objects.client import ObjectClient
from paxos.objects.job_list import cancel_call, move_items, read_claims, read_jobs
from paxos.objects.machine import Objects
from paxos.objects.serializers import Coder

_CLASSES = str, int, float, bool, bytes, list, dict, tuple, set, frozenset, UUID, Decimal, date
TYPES: dict[str, Any] = {it.__name__.lower(): it for it in (*_CLASSES, datetime)} | {"Any": Any}
"""The names in a declared type that the shell can construct values for."""


def objects(options: argparse.Namespace, out: Output) -> Answer:
    """List all objects, or run an action on one."""
    if options.action == "set":
        options.value = value_of(options)  # before the event loop runs: reading may block

    async def run() -> Answer:
        async with connect(read_log_cluster(options), timeout=options.timeout) as cluster:
            if options.action in {None, "list"}:
                infos = await cluster.list_objects()
                rows = [("NAME", "TYPE", "SIZE"), *map(msgspec.structs.astuple, infos)]
                names, types = (max(len(row[column]) for row in rows) for column in (0, 1))
                for name, kind, size in rows:
                    out.print(f"{name:{names}}  {kind:{types}}  {size}")
                return OK, {"objects": [*map(msgspec.structs.asdict, infos)]}
            kind = options.type or await _declared_type(cluster, options.name)
            return await ACTIONS[options.action](Untyped(cluster, options.name, kind), options)

    return run_request(run())


async def _declared_type(cluster: ObjectClient, name: str) -> str:
    """Return an object's type, which the error of a query with a wrong type names.

    Unlike `list_objects`, this takes one query however many objects there are, and works on nodes
    of earlier releases.
    """
    try:
        await Untyped(cluster, name, "?").size()
    except CommandError as error:
        return str(error).rpartition(" is a ")[2].removesuffix(", not a ?")
    hint = "see `paxos objects` and `paxos locks`, or create a dict with `set --type TYPE`"
    raise MisuseError(f"there is no object {name!r}: {hint}")


class Untyped(SharedObject):
    """A shared object for which only the name and the declared type, as text, are known."""

    def __init__(self, cluster: ObjectClient, name: str, kind: str) -> None:
        super().__init__(cluster, name)
        self.kind, self.sort = kind, kind.partition("[")[0]
        self._coder_at: dict[int, Coder[Any]] = {}

    def coder(self, position: int) -> Coder[Any]:
        """Return the coder of a type parameter. Raises `MisuseError` if it involves a class."""
        if position not in self._coder_at:
            self._coder_at[position] = self._new_coder(position)
        return self._coder_at[position]

    def _new_coder(self, position: int) -> Coder[Any]:
        try:
            inside = cast("ast.Subscript", ast.parse(self.kind, mode="eval").body).slice
            return Coder(_type_of(getattr(inside, "elts", [inside])[position]))
        except (AttributeError, LookupError, SyntaxError, TypeError, ValueError):
            limit = f"the shell builds values only from {', '.join(TYPES)}: use Python"
            raise MisuseError(f"{self.name!r} is a {self.kind}, but {limit}") from None

    async def key(self, text: str) -> bytes:
        """Return the stored form of a dict's key or a set's item."""
        if self.sort not in {"dict", "set"}:
            raise MisuseError(f"{self.name!r} is a {self.kind}, which has no keys to get or delete")
        self._coders = (self.coder(0),)
        return await self._stored_key(_parse(self._coders[0], text, "KEY"))


def _type_of(node: ast.expr) -> Any:
    match node:
        case ast.Subscript(value=outer, slice=inner):
            return _type_of(outer)[_type_of(inner)]
        case ast.Tuple(elts=parts):
            return tuple(map(_type_of, parts))
        case ast.BinOp(left=left, right=right):
            return _type_of(left) | _type_of(right)
        case ast.Constant(value=constant):  # None, or the ellipsis of a tuple
            return constant
        case _:
            return TYPES[ast.unparse(node)]


def _parse(coder: Coder[Any], text: str, name: str) -> Any:
    return parse_json(name, text, coder._decoder.type, coder.kind)


def _plain(data: bytes) -> Any:
    """Decode a value into what JSON can express."""
    try:
        return _with_text_keys(msgspec.msgpack.decode(data))
    except (msgspec.MsgspecError, TypeError) as error:  # for example, a dict with classes as keys
        raise MisuseError(f"a value cannot be read without its type: {error}; use Python") from None


def _with_text_keys(value: Any) -> Any:
    known: object = value
    if isinstance(known, dict):
        return {_as_text(key): _with_text_keys(value[key]) for key in value}
    if isinstance(known, list | tuple):
        return [*map(_with_text_keys, value)]
    # JSON has no infinity or NaN, and `null` would look like a removed key.
    is_special = isinstance(known, float) and not isfinite(known)
    return str(value) if is_special else msgspec.to_builtins(value)


def _as_text(key: object) -> str:
    plain = _with_text_keys(key)
    return plain if isinstance(plain, str) else encode_json(plain)


async def _get(shared: Untyped, options: argparse.Namespace) -> Answer:
    if options.key is not None:
        if (found := await shared._get(await shared.key(options.key))) is None:
            return FAILED, {"error": f"{shared.name!r} has no key {options.key!r}"}
        value: object = shared.sort == "set" or _plain(found)
    elif shared.sort == "dict":
        entries = (await shared._read()).items()
        value = {_as_text(_plain(key)): _plain(data) for key, data in entries}
    elif shared.sort == "set":
        value = [*map(_plain, await shared._read())]
    else:
        items = [_plain(data) for _, data in sorted((await shared._read()).items())]
        value = items if shared.sort == "queue" else sum(items)
    return _show(value, options)


async def _stats(shared: Untyped, options: argparse.Namespace) -> Answer:
    if shared.sort != "queue":
        raise MisuseError(f"{shared.name!r} is a {shared.kind}: `stats` counts only queues")
    stats = await shared._cluster.read(Objects.stats.call(shared.name, shared.kind))
    counts = msgspec.structs.asdict(stats)
    if not options.json:
        return _show(counts, options)
    answer: dict[str, object] = {"value": counts}
    with suppress(OlderNodeError):
        answer["workers"] = await _workers_of(shared)
    return OK, answer


async def _workers_of(shared: Untyped) -> list[dict[str, object]]:
    """Describe each process that has jobs. This does not wait for version 4 to be activated."""
    read = partial(shared._cluster._read, stale=False)
    times: dict[tuple[str | None, int | None], list[int]] = {}
    for claim in await read_claims(read, shared.name, shared.kind):
        times.setdefault(claim.process or (None, None), []).append(claim.held_for)
    return [
        {"host": host, "pid": pid, "jobs": len(held_for), "held_for": max(held_for) / 1000}
        for (host, pid), held_for in times.items()
    ]


def _check_queue(shared: Untyped, action: str) -> None:
    if shared.sort != "queue":
        raise MisuseError(f"{shared.name!r} is a {shared.kind}: `{action}` needs a queue")


async def _jobs(shared: Untyped, options: argparse.Namespace) -> Answer:
    _check_queue(shared, "jobs")
    jobs: list[dict[str, object]] = []
    for job in await read_jobs(shared._cluster, shared.name, shared.kind, options.state):
        fields = {name: value for name, value in asdict(job).items() if value is not None}
        jobs.append(fields | {"item": _plain(job.item)})
    if not options.json:
        for fields in jobs:
            if not write_line(encode_json(fields)):
                break
    return OK, {"jobs": jobs}


async def _cancel(shared: Untyped, options: argparse.Namespace) -> Answer:
    _check_queue(shared, "cancel")
    if not await shared._cluster.change(cancel_call(shared.name, shared.kind, options.id)):
        remedy = "`paxos objects jobs` lists the current IDs"
        return FAILED, {"error": f"{shared.name!r} has no waiting job {options.id}: {remedy}"}
    return OK, {}


async def _requeue(shared: Untyped, options: argparse.Namespace) -> Answer:
    _check_queue(shared, "requeue")
    if options.target == shared.name:
        raise MisuseError("name the dead-letter queue first, and then the queue for its items")
    await _declared_type(shared._cluster, options.target)  # so that a typo creates no queue
    moved = await move_items(shared._cluster, shared.name, shared.kind, options.target, None)
    return _show({"moved": moved}, options)


def _show(value: object, options: argparse.Namespace) -> Answer:
    """Print a value as JSON, unless `--json` will print the whole answer."""
    if not options.json:
        write_line(encode_json(value))
    return OK, {"value": value}


async def _set(shared: Untyped, options: argparse.Namespace) -> Answer:
    if shared.sort != "dict":
        raise MisuseError(f"{shared.name!r} is a {shared.kind}: `set` changes only dicts")
    typed = Dict[Any, Any](shared._cluster, shared.name)
    typed._coders = keys, values = shared.coder(0), shared.coder(1)
    key = _parse(keys, options.key, "KEY")
    value = _parse(values, options.value, "VALUE")
    await typed.set(key, value, ttl=options.ttl)
    return OK, {}


async def _delete(shared: Untyped, options: argparse.Namespace) -> Answer:
    if options.key is None:
        await shared.delete()
        return OK, {}
    remove = Objects.remove.call(shared.name, shared.kind, await shared.key(options.key))
    if await shared._cluster.change(remove) is None:
        return FAILED, {"error": f"{shared.name!r} has no key {options.key!r}"}
    return OK, {}


async def _watch(shared: Untyped, _: argparse.Namespace) -> Answer:
    if shared.sort == "queue":
        raise MisuseError(f"{shared.name!r} is a queue, which cannot be watched: use `get`")
    with suppress(asyncio.CancelledError):  # by Ctrl-C
        async for key, data in shared._updates():
            change = {} if shared.sort == "counter" else {"key": _plain(key)}
            change["value"] = None if data is None else shared.sort == "set" or _plain(data)
            if not write_line(encode_json(change)):
                break
    return OK, None


ACTIONS: Final = {
    "get": _get,
    "stats": _stats,
    "jobs": _jobs,
    "cancel": _cancel,
    "requeue": _requeue,
    "set": _set,
    "delete": _delete,
    "watch": _watch,
}
