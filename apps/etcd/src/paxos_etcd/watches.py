"""Watches, served from the history of the local replica, without I/O.

A watcher is a key range and the next revision that it needs. Events are never queued: when a key
changes, its watchers are only marked as behind, and their stream reads the history when its client
can take more. So a slow client costs no memory, and an installed snapshot is no special case.
"""

from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from paxos_etcd.machine import Store
from paxos_etcd.mvcc import KeyRange, Record
from paxos_etcd.schema import key_value, messages

STEP = 500
"""How many changes one step examines."""

MAX_RESPONSE_BYTES = 64 << 10
"""A response ends with the first revision that exceeds this. An unread stream holds one."""

ALL_WATCHERS = -1
"""The watch ID of a response that is not about one watcher."""

NO_PUT, NO_DELETE = range(2)


@dataclass(eq=False, slots=True)
class Watcher:
    """One watch."""

    stream: WatchStream
    id: int
    keys: KeyRange
    next_revision: int
    request: Any


class WatchHub:
    """Finds the watchers that a change affects."""

    def __init__(self, store: Callable[[], Store], max_watchers: int) -> None:
        """`store` returns the replica, which is another object after a snapshot was installed."""
        self.store = store
        self.max_watchers = max_watchers
        self.watchers: set[Watcher] = set()
        self._by_key: dict[bytes, set[Watcher]] = {}
        self._ranges: set[Watcher] = set()
        self._revision = store().state.revision

    def add(self, watcher: Watcher) -> None:
        """Notify this watcher from now on."""
        self.watchers.add(watcher)
        if watcher.keys.is_single_key:
            self._by_key.setdefault(watcher.keys.start, set()).add(watcher)
        else:
            self._ranges.add(watcher)

    def remove(self, watcher: Watcher) -> None:
        """Forget this watcher."""
        self.watchers.remove(watcher)
        self._ranges.discard(watcher)
        if watcher.keys.is_single_key:
            self._by_key[watcher.keys.start].remove(watcher)
            if not self._by_key[watcher.keys.start]:
                del self._by_key[watcher.keys.start]

    def notify(self) -> None:
        """Mark the watchers whose keys have changed since the last call."""
        store = self.store()
        first_new_revision = self._revision + 1
        self._revision = store.state.revision
        if not self.watchers or first_new_revision > self._revision:
            return
        changes = store.keys.changes(first_new_revision, STEP)
        if first_new_revision < store.keys.oldest or len(changes) >= STEP:
            # The changes are compacted or too many, so let each watcher look for itself.
            for watcher in self.watchers:
                watcher.stream.mark(watcher, first_new_revision)
            return
        changed_keys = sorted({record.key for record in changes})
        for key in changed_keys:
            for watcher in self._by_key.get(key, ()):
                watcher.stream.mark(watcher, first_new_revision)
        for watcher in self._ranges:
            # If any changed key is in the range, the first one at or after its start is.
            index = bisect_left(changed_keys, watcher.keys.start)
            if index < len(changed_keys) and watcher.keys.covers(changed_keys[index]):
                watcher.stream.mark(watcher, first_new_revision)


class WatchStream:
    """The watchers of one client stream. `handle` takes requests, and `pull` returns responses."""

    def __init__(self, hub: WatchHub, wake: Callable[[], None]) -> None:
        """`wake` is called when `pull` has work to do."""
        self._hub = hub
        self._wake = wake
        self._watchers: dict[int, Watcher] = {}
        self._behind: dict[Watcher, None] = {}
        """The watchers that must read the history, in the order of their turns."""

        self._next_id = 0
        self._wants_progress = False

    @property
    def has_work(self) -> bool:
        """Whether to call `pull` again."""
        return bool(self._behind) or self._wants_progress

    def handle(self, request: Any) -> list[Any]:
        """Handle a `WatchRequest`. Send its responses before you pull."""
        if request.HasField("create_request"):
            return self._create(request.create_request)
        if request.HasField("progress_request"):
            self._wants_progress = True
        elif request.HasField("cancel_request"):
            watcher = self._watchers.get(request.cancel_request.watch_id)
            return [self._cancel(watcher)] if watcher else []
        return []

    def pull(self) -> list[Any]:
        """Do one bounded step, and return its responses, which may be none."""
        self._hub.notify()
        if self._behind:
            watcher = next(iter(self._behind))
            del self._behind[watcher]
            return self._catch_up(watcher)
        wants_progress = self._wants_progress
        self._wants_progress = False
        if wants_progress and all(map(self._is_current, self._watchers.values())):
            return [self._response(ALL_WATCHERS)]
        return []

    def progress(self) -> list[Any]:
        """Return an empty response for each up-to-date watcher that asked for periodic ones."""
        self._hub.notify()
        return [
            self._response(watcher.id)
            for watcher in self._watchers.values()
            if watcher.request.progress_notify and self._is_current(watcher)
        ]

    def mark(self, watcher: Watcher, revision: int) -> None:
        """Schedule the watcher to read the history. It has missed nothing before this revision."""
        if watcher not in self._behind:
            watcher.next_revision = max(watcher.next_revision, revision)
            self._behind[watcher] = None
            self._wake()

    def close(self) -> None:
        """Remove all watchers."""
        for watcher in self._watchers.values():
            self._hub.remove(watcher)

    def _is_current(self, watcher: Watcher) -> bool:
        revision = self._hub.store().state.revision
        return watcher not in self._behind and watcher.next_revision <= revision + 1

    def _create(self, request: Any) -> list[Any]:
        state = self._hub.store().state
        # An empty key stands for the smallest key. An ID or a start revision of 0 is unset.
        keys = KeyRange.of(request.key or b"\0", request.range_end)
        reason = self._refusal(request.watch_id, keys)
        if reason:
            return [self._response(ALL_WATCHERS, created=True, canceled=True, cancel_reason=reason)]
        watch_id = request.watch_id or self._unused_id()
        start_revision = request.start_revision or state.revision + 1
        watcher = Watcher(self, watch_id, keys, start_revision, request)
        self._watchers[watch_id] = watcher
        self._hub.add(watcher)
        created = self._response(watch_id, created=True)
        if start_revision < state.compacted:
            return [created, self._cancel(watcher, compact_revision=state.compacted)]
        self.mark(watcher, start_revision)
        return [created]

    def _unused_id(self) -> int:
        while self._next_id in self._watchers:
            self._next_id += 1
        watch_id = self._next_id
        self._next_id += 1
        return watch_id

    def _refusal(self, watch_id: int, keys: KeyRange) -> str:
        if keys.end is not None and keys.end <= keys.start:
            return "mvcc: watcher range is empty"
        if watch_id and watch_id in self._watchers:
            return "mvcc: duplicate watch ID provided on the WatchStream"
        if len(self._hub.watchers) >= self._hub.max_watchers:
            return f"this node has {self._hub.max_watchers} watchers already: raise --max-watchers"
        return ""

    def _cancel(self, watcher: Watcher, compact_revision: int = 0) -> Any:
        del self._watchers[watcher.id]
        self._behind.pop(watcher, None)
        self._hub.remove(watcher)
        return self._response(watcher.id, canceled=True, compact_revision=compact_revision)

    def _catch_up(self, watcher: Watcher) -> list[Any]:
        store = self._hub.store()
        if watcher.next_revision < store.keys.oldest:
            return [self._cancel(watcher, compact_revision=store.state.compacted)]
        response = self._response(watcher.id)
        size = 0
        changes = store.keys.changes(watcher.next_revision, STEP)
        for record in changes:
            # End a full response only between revisions, so that none is split.
            starts_revision = record.mod_revision >= watcher.next_revision
            if size > MAX_RESPONSE_BYTES and starts_revision:
                break
            watcher.next_revision = record.mod_revision + 1
            hiding_filter = NO_PUT if record.version else NO_DELETE
            if watcher.keys.covers(record.key) and hiding_filter not in watcher.request.filters:
                size += self._add_event(response, record, watcher.request.prev_kv)
        if changes and watcher.next_revision <= store.state.revision:
            self._behind[watcher] = None  # queue it for another turn
        return [response] if response.events else []

    def _add_event(self, response: Any, record: Record, with_previous: bool) -> int:
        """Add an event to a response, and return its approximate size."""
        event_type = "PUT" if record.version else "DELETE"
        event = response.events.add(type=event_type, kv=key_value(record))
        if not with_previous:
            return record.size
        position = (record.mod_revision, record.step)
        previous = self._hub.store().keys.get(record.key, position)
        if previous is None:
            return record.size
        event.prev_kv.CopyFrom(key_value(previous))
        return record.size + previous.size

    def _response(self, watch_id: int, **fields: Any) -> Any:
        header = {"revision": self._hub.store().state.revision}
        return messages.WatchResponse(header=header, watch_id=watch_id, **fields)
