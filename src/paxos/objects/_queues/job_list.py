"""Reads the jobs of a queue in all states, and converts between jobs and their IDs."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final, Literal, TypeAlias, get_args

from paxos.errors import MisuseError
from paxos.objects._client.client import ObjectClient
from paxos.objects._containers.base import paced
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queue_admin import HeldItem, WaitingItem, checksum_of
from paxos.state_machine._classes.application import Call
from paxos.state_machine._errors import shown

JobState: TypeAlias = Literal["ready", "delayed", "in_progress"]
Read: TypeAlias = Callable[[Call[Any]], Awaitable[Any]]

CONCURRENT_READS: Final = 32
"""How many items in progress are requested at a time."""

_ID: Final = re.compile(r"(ready|delayed)-([0-9]{1,18})-([0-9a-f]{8})")


@dataclass(frozen=True, slots=True)
class JobInfo[V]:
    """An item of a queue, as `Queue.jobs` returns it.

    Attributes:
        item: The item.
        state: `"ready"`, `"delayed"` or `"in_progress"`.
        attempts: How many attempts have been counted, including one in progress.
        id: Identifies a waiting job for `Queue.cancel`, until its state changes. None if it is in
            progress.
        ready_in: The seconds until a delayed job is ready.
        held_for: The seconds since a worker took the job, as for `Contender.held_for`.
        host: The host name of that worker. None if the log has not recorded it.
        pid: The process ID of that worker. None if the log has not recorded it.
    """

    item: V
    state: JobState
    attempts: int
    id: str | None = None
    ready_in: float | None = None
    held_for: float | None = None
    host: str | None = None
    pid: int | None = None


async def read_jobs(
    cluster: ObjectClient, name: str, kind: str, state: JobState | None = None
) -> list[JobInfo[bytes]]:
    """Return the jobs in progress, the ready ones and the delayed ones, with encoded items.

    The states are read in the order in which a job passes through them, so that it is not missed.
    """
    if state is not None and state not in get_args(JobState):
        raise MisuseError(f"`state` must be one of {get_args(JobState)}, not {shown(state)}")
    delayed: list[JobInfo[bytes]] = []
    ready: list[JobInfo[bytes]] = []
    in_progress: list[JobInfo[bytes]] = []
    if state in {None, "delayed"}:
        items = await _read_pages(cluster.read, Objects.delayed_page.call, name, kind)
        in_order = sorted(items, key=lambda item: (item.delay, item.number))
        delayed = [_waiting_job(item, "delayed") async for item in paced(in_order)]
    if state in {None, "ready"}:
        items = await _read_pages(cluster.read, Objects.ready_page.call, name, kind)
        ready = [_waiting_job(item, "ready") async for item in paced(reversed(items))]
    if state in {None, "in_progress"}:
        in_progress = await _read_in_progress(cluster, name, kind)
    return in_progress + ready + delayed


def cancel_call(name: str, kind: str, job_id: object) -> Call[bool]:
    """Return the command that cancels a job. Raises `MisuseError` for an invalid ID."""
    found = _ID.fullmatch(job_id) if isinstance(job_id, str) else None
    if found is None:
        raise MisuseError(f"{shown(job_id)} is not a job ID: take one from the list of jobs")
    state, number, checksum = found.groups()
    return Objects.cancel.call(name, kind, state == "delayed", int(number), bytes.fromhex(checksum))


async def move_items(
    cluster: ObjectClient, name: str, kind: str, target: str, limit: int | None
) -> int:
    """Move up to `limit` of the items that are ready now to another queue. Return how many."""
    wanted = await cluster.read(Objects.size.call(name, kind))
    if limit is not None:
        wanted = min(wanted, limit)
    total = 0
    while total < wanted:
        moved = await cluster.change(Objects.move.call(name, kind, target, wanted - total))
        if not moved:
            break
        total += moved
    return total


async def read_claims(read: Read, name: str, kind: str) -> list[HeldItem]:
    """Return the claims that hold items of a queue, oldest first."""
    claims = await _read_pages(read, Objects.held_page.call, name, kind)
    return sorted({claim.token: claim for claim in claims}.values())


async def _read_pages[Cursor, T](
    read: Read,
    page_of: Callable[[str, str, Any], Call[tuple[Cursor, list[T]]]],
    name: str,
    kind: str,
) -> list[T]:
    end, page = await read(page_of(name, kind, None))
    found: list[T] = page
    while end:
        end, page = await read(page_of(name, kind, end))
        found += page
    return found


async def _read_in_progress(cluster: ObjectClient, name: str, kind: str) -> list[JobInfo[bytes]]:
    claims = await read_claims(cluster.read, name, kind)
    jobs: list[JobInfo[bytes]] = []
    for start in range(0, len(claims), CONCURRENT_READS):
        batch = claims[start : start + CONCURRENT_READS]
        reads = [cluster.read(Objects.item.call(claim.lease, claim.number)) for claim in batch]
        for claim, item in zip(batch, await asyncio.gather(*reads), strict=True):
            if item is not None:  # otherwise, it has ended meanwhile
                jobs.append(_held_job(claim, item))
    return jobs


def _waiting_job(found: WaitingItem, state: JobState) -> JobInfo[bytes]:
    job_id = f"{state}-{found.number}-{checksum_of(found.item).hex()}"
    ready_in = found.delay / 1000 if state == "delayed" else None
    return JobInfo(found.item, state, found.attempts, job_id, ready_in)


def _held_job(claim: HeldItem, item: bytes) -> JobInfo[bytes]:
    host, pid = claim.process or (None, None)
    held_for = claim.held_for / 1000
    return JobInfo(item, "in_progress", claim.attempts, held_for=held_for, host=host, pid=pid)
