"""The replicated state of all objects, as an ordinary typed state machine.

Keys and values are bytes here, because only clients know their types. Every call includes the type
that its client declared, so clients that disagree get an error instead of misreading the data.
"""

from collections.abc import Iterable
from typing import Any, ClassVar

from msgspec.msgpack import decode

from paxos._engine.calls.long_poll import Topic, Topics
from paxos._history.objects import OldVersions
from paxos.objects._machine.failed_calls import FailedCallStore
from paxos.objects._machine.integrations import IntegrationStore
from paxos.objects._machine.lifecycle import Lifecycle
from paxos.objects._machine.listing import Listing
from paxos.objects._machine.many_keys import ManyKeys
from paxos.objects._machine.state import BULK_WRITES
from paxos.objects._machine.structs import Taken
from paxos.objects._machine.transactions import TransactionStore


class Objects(
    OldVersions,
    Lifecycle,
    FailedCallStore,
    Listing,
    IntegrationStore,
    TransactionStore,
    ManyKeys,
    Topics,
):
    """Dicts, counters, sets, queues and locks, by name.

    A command with `since` needs that version. The leader activates the current one.
    A query needs none, because a stale read may come before that activation.
    To change what a command does, add a version, and keep its old effect in `OldVersions`.
    """

    version: ClassVar[int] = BULK_WRITES
    _may_use_heapq: ClassVar[bool] = False

    def topics_of(self, query: bytes) -> list[Topic] | None:
        """Return the lease or the names on which a long poll depends."""
        call: list[Any] = decode(query)
        if call[0] in {"tokens", "line", "first_in_line"}:
            return call[1:]
        if call[0] == "get_many":
            return [call[1]]
        if call[0] == "news":
            return [self._topic_of_watch(*watched) for watched in call[1]]
        if call[0] in {"ready_queues", "changed_locks"}:
            return [watched[0] for watched in call[1]]
        return None

    def is_urgent(self, query: bytes) -> bool:
        """Whether a long poll belongs to the client that gets a lock or a queue item next."""
        call: list[Any] = decode(query)
        return call[0] == "tokens" and self._is_next_in_line(call[1])

    def may_be_stale(self, query: bytes) -> bool:
        """Whether a long poll asks for numbered changes, or for a hint that a command checks."""
        names = Objects.news.encoded_name, Objects.ready_queues.encoded_name
        return query.startswith(names, 1)  # after the header of the array

    def take_touched(self) -> list[Topic] | None:
        """Return the leases and names that commands have changed since the previous call."""
        self._touch_prefixes()
        return self._touched.take()

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load the objects from a snapshot, and count their sizes."""
        super().restore(chunks)
        self.sizes.count(self.objects, self.leases.values())
        self.sizes.loaded_changes = self.change_bytes
        for (_, _, key), call in self.calls.items():
            self.sizes.replace_call(key, None, call)
        for timers in self.held_timers.values():
            for (_, _, key), hidden in timers.items():
                if hidden is not None:
                    self.sizes.replace(None, key, None, hidden.value)

    def on_new_cluster(self, position: int) -> None:
        """After a restore, end all leases, and discard the change history.

        Tokens and change numbers continue from `position`, so none from the old log is reused.
        """
        self.locks.clear()  # first, so that no waiter is granted a lock
        taken_items: list[Taken] = []
        for lease in self.leases.values():
            taken_items += lease.taken.values()
        # Each item returns to the front of its queue, so start with the one that was taken last.
        for item in sorted(taken_items, key=lambda item: item.token, reverse=True):
            self.sizes.release(item)
            self._put_back(item)
        for lease in self.leases.values():
            lease.taken.clear()
        self._end(*self.leases)
        while self.ended:  # the ended leases whose keys have yet to be removed
            self._remove_keys(self.max_removed)
        self._forget_all_lapsed()
        self.changes.clear()
        self.change_bytes = 0
        self._touched.add_all()  # every watcher must read its object again, even a missing one
        self.last = max(self.last, position)
        self.token = max(self.token, position)
        # Record that each object's history has been dropped, up to the latest change number.
        for stored in self.objects.values():
            stored.changed = self.last
            stored.dropped = self.last
