"""Revocations that outlast the workers that have received them."""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="import-untyped, no-untyped-call"
# pyright: basic

import time
from collections.abc import Iterator
from hashlib import sha256
from itertools import batched
from typing import Any, Final

from kombu.utils import json

from paxos import blocking
from paxos.contrib.celery._messages import LARGE_MESSAGE, Payload, peek
from paxos.contrib.celery._store import CeleryStore

MIN_AGE: Final = 3 * 3600.0
"""Seconds for which a revocation stays even if no task matches it, as in a worker's memory."""

_PRUNE_PERIOD: Final = 3600.0
_BATCH: Final = 200
_MAX_KEY: Final = 1000
"""A longer key is stored as its hash, so that no stamp exceeds the size of a call."""


class Revocations:
    """The revoked task IDs and stamps of one application."""

    def __init__(self, store: CeleryStore) -> None:
        self._store = store
        self._times = store.cluster.dict[str, float](f"{store.prefix}:revoked")
        """When each was revoked. A key is the JSON of `[id]`, or of `[header, stamp]`."""

        self._pruned = store.cluster.counter(f"{store.prefix}:revoked-pruning")
        """It expires when the next worker should prune."""

    def record(self, command: Any) -> None:
        """Store what a remote control command revokes, if anything."""
        now = time.time()
        for keys in batched(_keys_in(command), _BATCH, strict=False):

            def write(transaction: blocking.Transaction, keys: tuple[str, ...] = keys) -> None:
                times = transaction.dict[str, float](self._times.name)
                for key in keys:
                    times.set(key, now)

            self._store.cluster.transact(write)

    def task_ids(self) -> list[Any]:
        """Return the revoked IDs, in the order of their revocation."""
        keys = map(json.loads, self._times)
        return [key[0] for key in keys if len(key) == 1]

    def covers(self, task: Payload) -> bool:
        """Whether a task was revoked, by its ID or by a stamp."""
        return bool(self._times.get_many(_keys_of(task)))

    def prune(self) -> Iterator[None]:
        """Remove the old revocations that match no task. This yields after each queue."""
        if not self._times.size() or self._pruned.get():
            return
        if self._pruned.add(ttl=_PRUNE_PERIOD) > 1:  # another worker was faster
            return
        deadline = time.time() - MIN_AGE
        unused = {key: at for key, at in self._times.copy().items() if at < deadline}
        for _ in range(2):  # a listing can miss a job that returns to its queue meanwhile
            for name in self._store.stored_queues() if unused else ():
                for job in self._store.queue(name).jobs():
                    unused = _without_matches(unused, peek(job.item))
                yield
        for key, at in unused.items():
            self._times.compare_and_set(key, at, None)


def _without_matches(revoked: dict[str, float], task: Payload) -> dict[str, float]:
    if LARGE_MESSAGE in task:  # its stamps are stored elsewhere
        return {key: at for key, at in revoked.items() if _is_other_id(key, task)}
    for key in _keys_of(task):
        revoked.pop(key, None)
    return revoked


def _is_other_id(key: str, task: Payload) -> bool:
    return len(json.loads(key)) == 1 and key not in _keys_of(task)


def _keys_in(command: Any) -> list[str]:
    match command:
        case {"method": "revoke", "arguments": {"task_id": task_ids}}:
            return [_key(task_id) for task_id in _as_list(task_ids)]
        case {"method": "revoke_by_stamped_headers", "arguments": {"headers": dict() as stamps}}:
            return _stamp_keys(stamps)
        case {"method": "revoke_by_stamped_headers", "arguments": {"headers": list() as words}}:
            return [_key(*str(word).split("=")[:2]) for word in words if "=" in str(word)]
        case _:
            return []


def _keys_of(task: Payload) -> list[str]:
    match task:
        case {"headers": {"id": task_id, "stamps": dict() as stamps}}:
            return [_key(task_id), *_stamp_keys(stamps)]
        case {"headers": {"id": task_id}} | {"properties": {"correlation_id": task_id}}:
            return [_key(task_id)]
        case _:
            return []


def _stamp_keys(stamps: dict[Any, Any]) -> list[str]:
    return [_key(header, stamp) for header, found in stamps.items() for stamp in _as_list(found)]


def _as_list(value: Any) -> list[Any]:
    match value:
        case None:
            return []
        case list() | tuple() | set():
            return list(value)
        case _:
            return [value]


def _key(*parts: Any) -> str:
    key = str(json.dumps(parts))
    if len(key) <= _MAX_KEY:
        return key
    return str(json.dumps([None, sha256(key.encode()).hexdigest()]))
