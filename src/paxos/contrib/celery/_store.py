"""The broker's objects in a cluster.

One of kombu's queues is stored as several: one for each level of priority, and one for each
subscriber to its broadcasts.
"""

from collections import defaultdict
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from typing import Final

from paxos import blocking
from paxos._history.celery import former_levels
from paxos.contrib.celery._client import acquire_client
from paxos.contrib.celery._messages import LARGE_BODY, peek
from paxos.contrib.celery._names import is_private, priority_level
from paxos.contrib.celery._options import Options, priority_steps
from paxos.contrib.celery._results import LargeResults
from paxos.contrib.celery._values import LargeValues, Uploads, check_capacity
from paxos.objects._integrations import end_delays_early, unfenced, waiting_counts

_MAX_LISTED: Final = 10_000
"""The length of the longest queue that is searched for references to large bodies."""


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
        self.temporary = self.cluster.set[str](f"{self.prefix}:temporary-queues")
        """The queues that end once they have no binding left."""

        self._uploads = Uploads(self.cluster, f"{self.prefix}:uploads")
        """The owner of each large body is a stored queue, and its queue if that is temporary."""

    def close(self) -> None:
        """Release the client."""
        self.client.release(self)

    def queue(self, name: str) -> blocking.Queue[str]:
        """Return a stored queue."""
        return self.cluster.queue[str](self.queue_prefix + name)

    def levels(self, name: str) -> list[str]:
        """Return the stored queues of a queue, in the order of delivery."""
        if is_private(name):
            return [name]
        lower = [priority_level(name, step) for step in self.steps[1:]]
        return [*former_levels(name), name, *lower]

    def level_for(self, name: str, priority: int) -> str:
        """Return the stored queue for a message with this priority."""
        if is_private(name):
            return name
        step = max(step for step in self.steps if step <= priority)
        return name if step == self.steps[0] else priority_level(name, step)

    def stored_queues(self) -> list[str]:
        """Return the names of all stored queues. This lists all objects of the cluster."""
        kind = self.queue("").kind
        names = [info.name for info in self.cluster.list_objects() if info.type == kind]
        prefix = self.queue_prefix
        return [name.removeprefix(prefix) for name in names if name.startswith(prefix)]

    def size(self, names: Iterable[str]) -> int:
        """Count the messages that wait in stored queues, including scheduled tasks."""
        return sum(ready + delayed for ready, delayed in self._counts(names).values())

    def _counts(self, names: Iterable[str]) -> dict[str, tuple[int, int]]:
        cluster = self.cluster.async_cluster
        queues = {name: cluster.queue[str](self.queue_prefix + name) for name in names}
        counts = self.cluster.run_on_loop(waiting_counts(cluster, list(queues.values())))
        return dict(zip(queues, counts, strict=True))

    def hand_out_scheduled(self, names: Iterable[str], count: int) -> bool:
        """Make some scheduled tasks of stored queues ready. Return False if they have none."""
        cluster = self.cluster.async_cluster
        for name, (_, delayed) in self._counts(names).items():
            if delayed:
                queue = cluster.queue[str](self.queue_prefix + name)
                self.cluster.run_on_loop(end_delays_early(cluster, queue, count))
                return True
        return False

    def receive_now[T](self, queues: list[blocking.Queue[T]]) -> blocking.ReceivedJob[T] | None:
        """Return the first job of the first queue that has one."""
        try:
            return self.cluster.receive(queues, timeout=0, ordered=True)
        except blocking.UnavailableError:
            raise
        except TimeoutError:
            return None

    def large_bodies(self, name: str) -> LargeValues:
        """Return the bodies that do not fit into the messages of a stored queue."""
        return LargeValues(self.cluster.dict[str, bytes](f"{self.prefix}:bodies:{name}"))

    @contextmanager
    def uploading(self, queue: str, name: str, body: bytes) -> Generator[str]:
        """Store a large body, and yield its key. The block must add the message to `name`."""
        check_capacity(self.cluster, len(body))
        is_temporary = is_private(queue) or queue in self.temporary
        bodies = self.large_bodies(name)
        with self._uploads.uploading((name, queue if is_temporary else ""), bodies) as key:
            bodies.set(key, body)
            yield key

    @unfenced()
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
                self.temporary.add(temporary_queue)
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
        if has_bodies or is_private(name):
            bodies.delete()

    def delete_if_empty(self, name: str) -> bool:
        """Delete the stored queues of a queue that have no message. Return whether all are gone."""
        return all(self.queue(level).delete_if_empty() for level in self.levels(name))
