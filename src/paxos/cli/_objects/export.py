"""Reads all objects at one point of the log, as the lines of a dump."""

# pyright: reportPrivateUsage=false

import asyncio
from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import aclosing, suppress
from itertools import batched, chain, repeat
from typing import Any, Final

from msgspec import UNSET, json, msgpack

from paxos.cli._objects.commands import Untyped
from paxos.cli._objects.dump_format import Line
from paxos.codec._decision import UNREADABLE
from paxos.objects import AccessDeniedError, CommandError, ObjectCluster, connect
from paxos.objects._client.client import ObjectClient
from paxos.objects._containers.base import first_that_fit
from paxos.objects._machine.keys import TRANSIENT
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import ONLY
from paxos.objects._machine.structs import Exported
from paxos.objects._queues.job_list import read_jobs
from paxos.runtime import Cluster
from paxos.runtime._client.inquiries import ask_applied_below
lazy from paxos.cli._objects.frozen_objects import FrozenObjects

ATTEMPTS: Final = 10
"""How often a client that may take no snapshot tries to read between two entries of the log."""

PAGES_PER_CHECK: Final = 16
"""After how many pages a dump checks that the log has not grown, so that it starts over early."""

CONCURRENT_OBJECTS: Final = 16
"""How many objects that need requests of their own are read at a time."""

_NIL: Final = msgpack.encode(None)
_encode: Final = msgpack.Encoder().encode
_decode: Final = msgpack.decode


async def read_all(settings: Cluster, timeout: float) -> list[Line]:
    """Return the lines of all objects, sorted by name."""
    async with connect(settings, timeout=timeout) as cluster:
        for _ in range(ATTEMPTS):
            lines = await _read_unchanged(cluster, timeout)
            if lines is not None:
                return lines
            with suppress(AccessDeniedError):
                return await _read_snapshot(settings, cluster, timeout)
    raise AccessDeniedError(
        "the log kept growing during the dump, so it needs a snapshot, which only an admin may "
        "take: use such a token"
    )


async def _read_unchanged(cluster: ObjectCluster, timeout: float) -> list[Line] | None:
    """Read the objects page by page. Return None if the log has grown meanwhile."""
    before = await ask_applied_below(cluster.client, timeout=timeout)

    async def has_grown() -> bool:
        return await ask_applied_below(cluster.client, timeout=timeout) != before

    kinds = {info.name: info.type for info in await cluster.list_objects()}
    pages: list[list[Line]] = []
    try:
        async with aclosing(_pages(cluster, kinds)) as arriving:
            async for page in arriving:
                pages.append(page)
                if len(pages) % PAGES_PER_CHECK == 0 and await has_grown():
                    return None
    except CommandError:  # an object has been replaced by another type
        return None
    return None if await has_grown() else list(chain.from_iterable(pages))


async def _read_snapshot(settings: Cluster, cluster: ObjectCluster, timeout: float) -> list[Line]:
    frozen = FrozenObjects(settings, cluster.client)
    await frozen.fetch(await ask_applied_below(cluster.client, timeout=timeout))
    return [line async for page in _pages(frozen, frozen.kinds()) for line in page]


async def _pages(client: ObjectClient, kinds: Mapping[str, str]) -> AsyncGenerator[list[Line]]:
    """Yield the lines of these objects in order. Small objects share a request."""
    names = list(kinds)
    room = Untyped(client, "", "")._room_in(Objects.export.call([]))
    done = 0
    while done < len(names):
        wanted = names[done : done + Objects.page_items]
        count = len(first_that_fit([name.encode() for name in wanted], room))
        contents = await client.read(Objects.export.call(wanted[:count]))
        done += len(contents)
        found = dict(zip(wanted, contents, strict=False))
        lines = _lines_of_small(kinds, {name: rows for name, rows in found.items() if rows})
        others = [Untyped(client, name, kinds[name]) for name in found if found[name] is None]
        for batch in batched(others, CONCURRENT_OBJECTS, strict=False):
            for shared, own_lines in zip(batch, await _lines_of_each(batch), strict=True):
                lines[shared.name] = own_lines
        each_object = (lines.get(name) or _lines_of_empty(name, kinds[name]) for name in found)
        yield list(chain.from_iterable(each_object))


def _lines_of_empty(name: str, kind: str) -> list[Line]:
    return [] if kind == "counter" else [Line(name, kind)]  # such a counter has just expired


def _lines_of_small(
    kinds: Mapping[str, str], contents: Mapping[str, list[Exported]]
) -> dict[str, list[Line]]:
    """Convert the entries of many objects together, which is much faster."""
    names = [name for name, rows in contents.items() for _ in rows]
    rows = list(chain.from_iterable(contents.values()))
    lines: dict[str, list[Line]] = {name: [] for name in contents}
    for line in _lines_of_rows(names, map(kinds.__getitem__, names), rows):
        lines[line.name].append(line)
    return lines


async def _lines_of_each(batch: Iterable[Untyped]) -> list[list[Line]]:
    reads = [asyncio.create_task(_lines_of_large(shared)) for shared in batch]
    try:
        return await asyncio.gather(*reads)
    finally:
        for read in reads:
            read.cancel()


async def _lines_of_large(shared: Untyped) -> list[Line]:
    names = repeat(shared.name)
    kinds = repeat(shared.kind)
    if shared.sort == "queue":
        return _lines_of_rows(names, kinds, await _jobs_of(shared))
    entries = await shared._read()
    if not await shared._cluster.read(Objects.has_lifetimes.call(shared.name, shared.kind)):
        return list(map(Line, names, kinds, *_columns(entries), *_columns(entries.values())))
    lifetimes = await shared._ask_about(Objects.lifetimes.call, list(entries))
    rows = map(Exported, entries, entries.values(), lifetimes)
    return _lines_of_rows(names, kinds, [row for row in rows if row.ttl != TRANSIENT])


async def _jobs_of(shared: Untyped) -> list[Exported]:
    """Return all jobs. One in progress becomes ready, and its attempt is refunded."""
    rows: list[Exported] = []
    for job in await read_jobs(shared._cluster, shared.name, shared.kind):
        attempts = job.attempts
        if job.state == "in_progress" and attempts > 0:
            attempts -= 1
        delay = None if job.ready_in is None else round(job.ready_in * 1000)
        rows.append(Exported(ONLY, job.item, delay=delay, attempts=attempts))
    return rows


def _lines_of_rows(names: Iterable[str], kinds: Iterable[str], rows: list[Exported]) -> list[Line]:
    keys = _columns(row.key for row in rows)
    values = _columns(row.value for row in rows)
    ttls = [None if row.ttl is None else max(row.ttl, 1) / 1000 for row in rows]  # never 0
    delays = [None if row.delay is None else row.delay / 1000 for row in rows]
    attempts = [row.attempts for row in rows]
    return list(map(Line, names, kinds, *keys, *values, ttls, delays, attempts))


def _columns(stored: Iterable[bytes]) -> tuple[list[Any], list[Any]]:
    """Return a field of `Line` for each key or value: first for JSON, and then for MessagePack.

    JSON is used if it gives the same bytes again. An empty placeholder has neither field.
    """
    plain: list[Any] = []
    exact: list[Any] = []
    for batch in batched(stored, Objects.page_items, strict=False):
        values = _through_json([data or _NIL for data in batch])
        restored = tuple(map(_encode, values))
        if restored == batch:
            plain += values
            exact += [UNSET] * len(batch)
            continue
        for value, again, data in zip(values, restored, batch, strict=True):
            plain.append(value if again == data else UNSET)
            exact.append(data if data and again != data else UNSET)
    return plain, exact


def _through_json(stored: list[bytes]) -> list[Any]:
    """Return what JSON makes of each value, or None if it cannot hold it."""
    try:
        values: list[Any] = json.decode(json.encode(list(map(_decode, stored))))
    except (TypeError, *UNREADABLE):
        return [None] if len(stored) == 1 else [_through_json([data])[0] for data in stored]
    return values
