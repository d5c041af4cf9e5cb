"""What `paxos.contrib` needs of the objects beyond their public API."""

from collections.abc import Sequence
from typing import Any

from msgspec.msgpack import encode

from paxos.objects._client.client import ObjectClient
from paxos.objects._client.fences import unfenced
from paxos.objects._containers.dicts import Dict
from paxos.objects._machine.integrations import Hits, admit, hits_after
from paxos.objects._machine.machine import Objects
from paxos.objects._queues.queues import Queue
from paxos.runtime._client.inquiries import ask_metrics
from paxos.state_machine._types.durations import milliseconds

__all__ = [
    "Hits",
    "admit",
    "capacity_of",
    "end_delays_early",
    "hit_moving",
    "hit_sliding",
    "hits_after",
    "unfenced",
    "waiting_counts",
]


async def hit_sliding(
    cluster: ObjectClient,
    counts: Dict[str, int],
    keys: tuple[str, str],
    overlap: float,
    *,
    limit: int,
    costs: list[int],
    ttl: float,
) -> list[bool]:
    """Decide hits on a sliding window, given the keys of its previous and its current count."""
    previous, current = map(encode, keys)
    ttl_ms = milliseconds("expiry", ttl)
    call = Objects.hit_sliding.call(
        counts.name, counts.kind, (previous, current), overlap, limit, costs, ttl_ms
    )
    return await cluster.change(call, holding=False)


async def hit_moving(
    cluster: ObjectClient,
    hits: Dict[str, Hits],
    key: str,
    now: int,
    *,
    limit: int,
    costs: list[int],
    ttl: float,
) -> list[bool]:
    """Decide hits on a moving window, at a time in microseconds."""
    ttl_ms = milliseconds("expiry", ttl)
    call = Objects.hit_moving.call(hits.name, hits.kind, encode(key), now, limit, costs, ttl_ms)
    return await cluster.change(call, holding=False)


async def waiting_counts(
    cluster: ObjectClient, queues: Sequence[Queue[Any]]
) -> list[tuple[int, int]]:
    """Count the ready and the delayed items of each queue, at one point in time."""
    return await cluster.read(Objects.waiting_counts.call([(it.name, it.kind) for it in queues]))


async def end_delays_early(cluster: ObjectClient, queue: Queue[Any], count: int) -> None:
    """Make some of the delayed items of a queue ready."""
    call = Objects.end_delays_early.call(queue.name, queue.kind, count)
    await cluster.change(call, holding=False)


async def capacity_of(cluster: ObjectClient) -> int:
    """Return how many bytes all objects may take together, or 0 if there is no limit."""
    metrics = await ask_metrics(cluster.client, timeout=cluster.timeout)
    return metrics.memory.objects_limit_bytes
