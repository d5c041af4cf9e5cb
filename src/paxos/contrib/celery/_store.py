"""The broker's objects in a cluster.

One of kombu's queues is stored as several: one for each level of priority, and one for each
subscriber to its broadcasts.
"""

import os
from collections import defaultdict
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from functools import partial
from typing import Final, NamedTuple
from uuid import uuid4

from paxos import blocking
from paxos._history.celery import former_levels
from paxos.contrib.celery._client import acquire_client
from paxos.contrib.celery._messages import LARGE_BODY, is_transient, peek
from paxos.contrib.celery._options import Options, priority_steps
from paxos.contrib.celery._results import LargeResults
from paxos.contrib.celery._values import LargeValues, Uploads

CONTROL: Final = ".pidbox"
"""The suffix of the exchanges and queues for remote control."""

_EVENTS: Final = "celeryev."
_SUBSCRIBER: Final = "#subscriber-"
_PRIORITY: Final = "#priority-"

_MAX_LISTED: Final = 10_000
"""The length of the longest queue that is searched for references to large bodies."""


class Binding(NamedTuple):
    """A route from an exchange to a queue, as in kombu's tables. The class name is stored."""

    routing_key: str
    pattern: str | None
    """The routing key as a regular expression, in a topic exchange."""

    queue: str


class CeleryStore:
    """The objects of one application, as one connection sees them."""

    def __init__(self, url: str, options: Options) -> None:
        self.steps = priority_steps(options)
        self.client = acquire_client(self, url, options)
        self.cluster = self.client.cluster

        self.global_prefix: str = options.get("global_keyprefix") or ""
        key_prefix = options.get("key_prefix", "celery")
        self.prefix = f"{self.global_prefix}{key_prefix}"
        self.queue_prefix = f"{self.prefix}:queue:"
        # Celery itself adds the global prefix to the keys of results.
        self.results = self.cluster.dict[str, bytes](f"{key_prefix}:results")
        self.large_results = LargeResults(self.cluster, key_prefix)
        self.bindings = self.cluster.dict[str, Binding](f"{self.prefix}:bindings")
        self._temporary = self.cluster.set[str](f"{self.prefix}:temporary-queues")
        self._uploads = Uploads(self.cluster, f"{self.prefix}:uploads")
        """The owner of each large body is a stored queue, and its queue if that is temporary."""

        self.declared_temporary: set[str] = set()
        """The queues that this connection has declared as `auto_delete` or `exclusive`."""

        self.subscriptions: dict[str, str] = {}
        """For a queue of broadcasts, the name of this connection's own copy."""

        self._own_bindings: dict[str, str] = {}
        """The queue of each ephemeral binding, by key."""

        self._owner = uuid4().hex
        self._process = os.getpid()

    # Queues.

    def queue(self, name: str) -> blocking.Queue[str]:
        """Return a stored queue."""
        return self.cluster.queue[str](self.queue_prefix + name)

    def levels(self, name: str) -> list[str]:
        """Return the stored queues of a queue, in the order of delivery."""
        if _is_private(name):
            return [name]
        lower = [f"{name}{_PRIORITY}{step}" for step in self.steps[1:]]
        return [*former_levels(name), name, *lower]

    def level_for(self, name: str, priority: int) -> str:
        """Return the stored queue for a message with this priority."""
        if _is_private(name):
            return name
        step = max(step for step in self.steps if step <= priority)
        return name if step == self.steps[0] else f"{name}{_PRIORITY}{step}"

    def large_bodies(self, name: str) -> LargeValues:
        """Return the bodies that do not fit into the messages of a stored queue."""
        return LargeValues(self.cluster.dict[str, bytes](f"{self.prefix}:bodies:{name}"))

    @contextmanager
    def uploading(self, queue: str, name: str, body: bytes) -> Generator[str]:
        """Store a large body, and yield its key. The block must add the message to `name`."""
        is_temporary = _is_private(queue) or queue in self._temporary
        bodies = self.large_bodies(name)
        with self._uploads.uploading((name, queue if is_temporary else ""), bodies) as key:
            bodies.set(key, body)
            yield key

    def delete_body(self, name: str, key: str) -> None:
        """Delete a large body whose message is gone."""
        self.large_bodies(name).delete(key)
        self._uploads.forget(key)

    def delete_orphans(self) -> None:
        """Delete the large bodies whose messages are gone, or will never be read."""
        keys_by_owner: dict[tuple[str, str], set[str]] = defaultdict(set)
        for key, owner in self._uploads.ended().items():
            keys_by_owner[owner].add(key)
        for (name, temporary_queue), keys in keys_by_owner.items():
            if temporary_queue:  # if its reader left during the upload, the message has revived it
                self._temporary.add(temporary_queue)
                self._delete_abandoned_queues()
            items = self._all_items(name)
            if items is not None:
                for key in keys - {peek(item).get(LARGE_BODY) for item in items}:
                    self.delete_body(name, key)

    def _all_items(self, name: str) -> set[str] | None:
        """Return the items of a stored queue at one moment, or None if it is too busy or too long.

        `jobs` is not a snapshot. But an item that it lists twice existed at the count in between.
        """
        if self._count(name) > _MAX_LISTED:
            return None
        before = {job.item for job in self.queue(name).jobs()}
        count = self._count(name)
        items = before & {job.item for job in self.queue(name).jobs()}
        return items if len(items) == count else None

    def _count(self, name: str) -> int:
        stats = self.queue(name).stats()
        return stats.ready + stats.delayed + stats.in_progress

    def may_need_bodies(self, name: str) -> bool:
        """Whether a stored queue has any message, or may be about to get a large one."""
        if self._uploads.running.size():  # first: an upload ends after its message is queued
            return True
        return self._count(name) > 0

    def delete_queue(self, name: str) -> None:
        """Delete a stored queue, and all its messages."""
        bodies = self.large_bodies(name).chunks
        has_bodies = bodies.size() > 0
        self.queue(name).delete()
        if has_bodies or _is_private(name):
            bodies.delete()

    # Bindings.

    def bindings_of(self, exchange: str) -> list[Binding]:
        """Return the routes from an exchange."""
        return list(self.bindings.copy(prefix=f"{exchange}\n").values())

    def bind(self, exchange: str, binding: Binding) -> None:
        """Bind a queue. The binding of a temporary queue ends with this connection."""
        key = self._binding_key(exchange, binding.routing_key, binding.queue)
        if self._is_temporary(binding.queue):
            self._own_bindings[key] = binding.queue
            self.bindings.set(key, binding, ephemeral=True)
            self._temporary.add(binding.queue)
            self._delete_abandoned_queues()
        else:
            self.bindings.set(key, binding)

    def unbind(self, exchange: str, routing_key: str, queue: str) -> None:
        """Remove a route."""
        key = self._binding_key(exchange, routing_key, queue)
        self.bindings.pop(key)
        self._own_bindings.pop(key, None)

    def subscribe(self, exchange: str, routing_key: str, queue: str) -> None:
        """Get a copy of each broadcast, even if other connections use the same queue name."""
        copy = self.subscriptions.setdefault(queue, f"{queue}{_SUBSCRIBER}{uuid4().hex}")
        self.bind(exchange, Binding(routing_key, None, copy))

    def unsubscribe(self, queue: str) -> None:
        """Stop getting the broadcasts for a queue."""
        copy = self.subscriptions.pop(queue, None)
        self._end_bindings([key for key, bound in self._own_bindings.items() if bound == copy])

    def _is_temporary(self, queue: str) -> bool:
        return queue in self.declared_temporary or _SUBSCRIBER in queue

    def _binding_key(self, exchange: str, routing_key: str, queue: str) -> str:
        owner = self._owner if self._is_temporary(queue) else ""
        return f"{exchange}\n{routing_key}\n{queue}\n{owner}"

    # Cleanup.

    def close(self) -> None:
        """End the temporary bindings, and release the client."""
        try:
            self._end_bindings(list(self._own_bindings))
        finally:
            self.client.release(self)

    def _end_bindings(self, keys: list[str]) -> None:
        for key in keys:
            del self._own_bindings[key]
        if keys and os.getpid() == self._process:  # a forked child leaves its parent's alone
            self.client.clean_up(partial(self._remove_bindings, keys))

    def _remove_bindings(self, keys: Iterable[str]) -> None:
        for key in keys:
            self.bindings.pop(key)
        self._delete_abandoned_queues()

    def _delete_abandoned_queues(self) -> None:
        """Delete the temporary queues that have no binding left, and no message to keep."""
        temporary = self._temporary.copy()  # first, because a queue is bound before it is added
        bound = {binding.queue for binding in self.bindings.copy().values()}
        others: list[str] = []
        for name in temporary - bound:
            if _is_private(name):
                self.delete_queue(name)
                self._temporary.discard(name)
            else:
                others.append(name)
        if others:
            self.client.try_in_background(partial(self._delete_unless_needed, others))

    def _delete_unless_needed(self, names: list[str]) -> None:
        """Delete queues that hold only transient messages. A task may arrive at any moment."""
        for name in names:
            queues = [self.queue(level) for level in self.levels(name)]
            waiting = [(queue, job) for queue in queues for job in queue.jobs("ready")]
            if any(binding.queue == name for binding in self.bindings.copy().values()):
                continue
            for queue, job in waiting:
                if is_transient(peek(job.item)):
                    queue.cancel(job)
            if all(queue.delete_if_empty() for queue in queues):
                if name.startswith(_EVENTS):  # no task's body can be on its way
                    self.large_bodies(name).chunks.delete()
                self._temporary.discard(name)


def _is_private(queue: str) -> bool:
    """Whether the messages of a stored queue are meant for one connection only."""
    return queue.endswith(CONTROL) or _SUBSCRIBER in queue
