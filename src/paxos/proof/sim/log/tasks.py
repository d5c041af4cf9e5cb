"""The checker for a work queue, whose items are taken, processed and then finished."""

from __future__ import annotations

from msgspec import msgpack

from paxos.objects.machine import Objects
from paxos.proof.sim.claims import Verdicts

TASKS = "tasks", "queue[str]"
"""The name and the type of the queue."""


class TaskChecker:
    """Tracks all queue items of one run."""

    def __init__(self, verdicts: Verdicts) -> None:
        self._verdicts = verdicts
        self._put: set[str] = set()
        """The items whose insertion was acknowledged."""

        self._taken: set[str] = set()
        self._finished: set[str] = set()
        self._perhaps_finished: set[str] = set()

    def put(self, item: str) -> None:
        """Record that the log has acknowledged the insertion of an item."""
        self._put.add(item)

    def takes(self, item: str) -> None:
        """Check an item that a process starts to work on."""
        if item in self._taken:
            self._verdicts.reach("items-are-kept")
        if item in self._finished:
            self._verdicts.report("items-are-kept", f"item {item} was finished, and is taken again")
        self._taken.add(item)

    def finishes(self, item: str) -> None:
        """Record that a process has requested to finish an item."""
        self._perhaps_finished.add(item)

    def finished(self, item: str) -> None:
        """Check an item that the log has marked as finished."""
        if item in self._finished:
            self._verdicts.report("items-are-kept", f"item {item} is finished twice")
        self._finished.add(item)

    def check_none_lost(self, objects: Objects) -> None:
        """Check that no item is lost."""
        name, _ = TASKS
        queue = objects.objects.get(name)
        items = [] if queue is None else [*queue.entries.values()]
        for lease in objects.leases.values():
            items += [taken.item for taken in lease.taken.values() if taken.queue == name]
        there = {msgpack.decode(item, type=str) for item in items}
        lost = self._put - there - self._perhaps_finished
        if lost:
            sentence = f"unfinished items are lost: {', '.join(sorted(lost))}"
            self._verdicts.report("items-are-kept", sentence)
