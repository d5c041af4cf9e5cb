"""`paxos objects`: list, read, edit and watch shared objects, without their Python types.

The cluster stores each object's declared type as text, such as `dict[str, list[int]]`. Reading
needs no type, because values are MessagePack. Writing rebuilds the type from that text, so that a
value from the shell is validated and encoded exactly as a program's would be.
"""

# pyright: reportPrivateUsage=false

import argparse
import ast
import asyncio
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict
from datetime import date, datetime
from decimal import Decimal
from functools import lru_cache
from itertools import batched, repeat
from math import isfinite
from typing import Any, Final, cast
from uuid import UUID

import msgspec

from paxos._printable import one_line
from paxos.cli._cluster.requests import read_log_cluster, run_request
from paxos.cli._shell.output import FAILED, OK, Answer, Output, encode_json, plural, write_line
from paxos.cli._shell.values import parse_json, value_of
from paxos.codec._decision import UNREADABLE
from paxos.errors import MisuseError
from paxos.objects import Dict, ObjectCluster, connect
from paxos.objects._client.client import ObjectClient
from paxos.objects._containers.base import SharedObject
from paxos.objects._machine.machine import Objects
from paxos.objects._queues.job_list import cancel_call, move_items, read_claims, read_jobs
from paxos.objects._values.stored_coder import StoredCoder

_SCALARS = str, int, float, bool, bytes
_CONTAINERS = list, dict, tuple, set, frozenset
_CLASSES = *_SCALARS, *_CONTAINERS, UUID, Decimal, date, datetime
TYPES: dict[str, Any] = {cls.__name__.lower(): cls for cls in _CLASSES} | {"Any": Any}
"""The names in a declared type that the shell can construct values for."""

MAX_COLUMN_WIDTH: Final = 80
"""A longer name or type extends only its own row."""

LINES_PER_WRITE: Final = 1000


def objects(options: argparse.Namespace, _out: Output) -> Answer:
    """List all objects, or run an action on one."""
    if options.action == "set":
        options.value = value_of(options)  # before the event loop runs: reading may block
    if options.action == "delete":
        has_key = options.key is not None  # a script's unset variable may have dropped it
        if has_key == options.all:
            raise MisuseError(f"either name a KEY, or pass --all to delete all of {options.name!r}")

    async def run() -> Answer:
        async with connect(read_log_cluster(options), timeout=options.timeout) as cluster:
            if options.action in {None, "list"}:
                return await _list(cluster, options)
            kind = options.type or await _declared_type(cluster, options.name)
            shared = Untyped(cluster, options.name, kind)
            action = ACTIONS[options.action]
            return await action(shared, options)

    return run_request(run())


async def _list(cluster: ObjectCluster, options: argparse.Namespace) -> Answer:
    infos = await cluster.list_objects()
    if options.json:
        return OK, {"objects": [msgspec.structs.asdict(info) for info in infos]}
    rows = [("NAME", "TYPE", "SIZE")]
    rows += [(one_line(info.name), one_line(info.type), str(info.size)) for info in infos]
    name_width = max(len(name) for name, _, _ in rows if len(name) <= MAX_COLUMN_WIDTH)
    type_width = max(len(kind) for _, kind, _ in rows if len(kind) <= MAX_COLUMN_WIDTH)
    lines = (f"{name:{name_width}}  {kind:{type_width}}  {size}" for name, kind, size in rows)
    for batch in batched(lines, LINES_PER_WRITE, strict=False):
        if not write_line("\n".join(batch), keep="\n\t"):
            break
    return OK, {}


async def _declared_type(cluster: ObjectClient, name: str) -> str:
    kind = await cluster.read(Objects.kind_of.call(name))
    if kind is not None:
        return kind
    hint = "see `paxos objects` and `paxos locks`, or create a dict with `set --type TYPE`"
    raise MisuseError(f"there is no object {name!r}: {hint}")


class Untyped(SharedObject):
    """A shared object for which only the name and the declared type, as text, are known."""

    def __init__(self, cluster: ObjectClient, name: str, kind: str) -> None:
        super().__init__(cluster, name)
        self.kind = kind
        self.sort = kind.partition("[")[0]
        """The type without its parameters, such as "dict"."""

    def coder(self, position: int) -> StoredCoder[Any]:
        """Return the coder of a type parameter. Raises `MisuseError` if it involves a class."""
        coder = _coder_of(self.kind, position)
        if coder is None:
            limit = f"the shell builds values only from {', '.join(TYPES)}: use Python"
            raise MisuseError(f"{self.name!r} is a {self.kind}, but {limit}")
        return coder

    async def key(self, text: str) -> bytes:
        """Return the stored form of a dict's key or a set's item."""
        if self.sort not in {"dict", "set"}:
            raise MisuseError(f"{self.name!r} is a {self.kind}, which has no keys to get or delete")
        key_coder = self.coder(0)
        self._coders = (key_coder,)
        key = _parse(key_coder, text, "KEY")
        return await self._stored_key(key)


@lru_cache(maxsize=256)
def _coder_of(kind: str, position: int) -> StoredCoder[Any] | None:
    try:
        declaration = cast("ast.Subscript", ast.parse(kind, mode="eval").body)
        in_brackets = declaration.slice
        parameters = in_brackets.elts if isinstance(in_brackets, ast.Tuple) else [in_brackets]
        return StoredCoder(_type_of(parameters[position]))
    except (
        AttributeError,
        LookupError,
        SyntaxError,
        TypeError,
        ValueError,
        RecursionError,
        MemoryError,
    ):
        return None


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


def _parse(coder: StoredCoder[Any], text: str, name: str) -> Any:
    return parse_json(name, text, coder.codec.annotation, coder.kind)


def _plain(data: bytes) -> Any:
    """Decode a value into what JSON can express."""
    try:
        return _for_json(msgspec.msgpack.decode(data))
    except (TypeError, *UNREADABLE) as error:  # for example, a dict with classes as keys
        raise MisuseError(f"a value cannot be read without its type: {error}; use Python") from None


def _for_json(value: object) -> Any:
    """Convert a value without recursion, because it may be nested deeply."""
    if isinstance(value, str | int | None):
        return value
    root = [value]
    places: list[tuple[Any, Any]] = [(root, 0)]
    while places:
        parent, place = places.pop()
        part = parent[place]
        if isinstance(part, dict):
            entries = cast("dict[object, object]", part).items()
            part = _as_object([(_for_json(key), item) for key, item in entries])
        elif isinstance(part, list | tuple):
            part = list(cast("Iterable[object]", part))
        elif isinstance(part, float) and not isfinite(part):
            part = str(part)  # JSON has no infinity or NaN, and `null` means a removed key
        else:
            part = msgspec.to_builtins(part)
        parent[place] = part
        places += zip(repeat(parent[place]), _places_in(parent[place]))
    return root[0]


def _places_in(value: Any) -> Iterable[Any]:
    """Return the keys of a dict, or the indexes of a list."""
    inspected: object = value  # so that type checkers do not narrow `value` to unknown item types
    if isinstance(inspected, dict):
        return list(value)
    return range(len(value)) if isinstance(inspected, list) else ()


def _as_object(entries: list[tuple[Any, Any]]) -> dict[str, Any] | list[tuple[Any, Any]]:
    """Return a JSON object, or these pairs if keys such as 7 and "7" would become one."""
    by_text = {key if isinstance(key, str) else encode_json(key): item for key, item in entries}
    return by_text if len(by_text) == len(entries) else entries


async def _get(shared: Untyped, options: argparse.Namespace) -> Answer:
    if options.key is None:
        return _show(await _contents(shared), options)
    key = await shared.key(options.key)
    data = await shared._get(key)
    if data is None:
        return FAILED, {"error": f"{shared.name!r} has no key {options.key!r}"}
    return _show(_entry_value(shared, data), options)


async def _contents(shared: Untyped) -> object:
    """Read a whole object, in the form that JSON can express."""
    entries = await shared._read()
    if shared.sort == "dict":
        return _as_object([(_plain(key), _plain(data)) for key, data in entries.items()])
    if shared.sort == "set":
        return [_plain(key) for key in entries]
    items = [_plain(entries[key]) for key in sorted(entries)]
    if shared.sort == "queue":
        return items
    return sum(items)  # a counter has one entry, or none while it is 0


def _entry_value(shared: Untyped, data: bytes) -> object:
    """Decode the value of an entry. A set has no values, so its items show as true."""
    if shared.sort == "set":
        return True
    return _plain(data)


async def _stats(shared: Untyped, options: argparse.Namespace) -> Answer:
    if shared.sort != "queue":
        raise MisuseError(f"{shared.name!r} is a {shared.kind}: `stats` counts only queues")
    stats = await shared._cluster.read(Objects.stats.call(shared.name, shared.kind))
    counts = msgspec.structs.asdict(stats)
    if not options.json:
        return _show(counts, options)
    return OK, {"value": counts, "workers": await _workers_of(shared)}


async def _workers_of(shared: Untyped) -> list[dict[str, object]]:
    """Describe each process that has jobs."""
    times: dict[tuple[str | None, int | None], list[int]] = {}
    for claim in await read_claims(shared._cluster.read, shared.name, shared.kind):
        process = claim.process or (None, None)
        times.setdefault(process, []).append(claim.held_for)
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
    cancel = cancel_call(shared.name, shared.kind, options.id)
    was_waiting = await shared._cluster.change(cancel)
    if not was_waiting:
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
    key_coder = shared.coder(0)
    value_coder = shared.coder(1)
    typed._coders = (key_coder, value_coder)
    key = _parse(key_coder, options.key, "KEY")
    value = _parse(value_coder, options.value, "VALUE")
    await typed.set(key, value, ttl=options.ttl)
    return OK, {}


async def _delete(shared: Untyped, options: argparse.Namespace) -> Answer:
    if options.key is not None:
        return await _delete_key(shared, options)
    contents = await _describe_contents(shared)
    await shared.delete()
    Output(stderr=True).print(
        f"paxos: deleted the whole {shared.sort} {shared.name!r}, with {contents}"
    )
    return OK, {}


async def _describe_contents(shared: Untyped) -> str:
    if shared.sort == "counter":
        return f"the value {await _contents(shared)}"
    if shared.sort == "queue":
        stats = await shared._cluster.read(Objects.stats.call(shared.name, shared.kind))
        return plural(stats.ready + stats.delayed + stats.in_progress, "item")
    return plural(await shared.size(), "key" if shared.sort == "dict" else "item")


async def _delete_key(shared: Untyped, options: argparse.Namespace) -> Answer:
    key = await shared.key(options.key)
    remove = Objects.remove.call(shared.name, shared.kind, key)
    if await shared._cluster.change(remove) is None:
        return FAILED, {"error": f"{shared.name!r} has no key {options.key!r}"}
    return OK, {}


async def _watch(shared: Untyped, _: argparse.Namespace) -> Answer:
    if shared.sort == "queue":
        raise MisuseError(f"{shared.name!r} is a queue, which cannot be watched: use `get`")
    with suppress(asyncio.CancelledError):  # by Ctrl-C
        async for key, data in shared._updates():
            change: dict[str, object] = {}
            if shared.sort != "counter":
                change["key"] = _plain(key)
            change["value"] = None if data is None else _entry_value(shared, data)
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
    "delete-key": _delete_key,
    "watch": _watch,
}
