"""When queues and their bindings begin and end, by kombu's rules. No end ever drops a task.

| A queue that is | Ends |
|---|---|
| `exclusive`, or a broadcast | with its connection |
| `auto_delete` | with its last consumer |
| declared with `expires` | once it has not been used for that long |

A binding that must end with a connection is an ephemeral key. The rest is removed by sweeps.
"""

import _thread
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from paxos import blocking
from paxos.contrib.celery import _messages as messages
from paxos.contrib.celery._bindings import Binding, Bindings
from paxos.contrib.celery._client import SharedClient
from paxos.contrib.celery._names import CONTROL, EVENTS, is_private, new_copy
from paxos.contrib.celery._store import CeleryStore

_MAX_SLACK: Final = 0.5
"""Seconds by which a queue may outlast its `expires`, so that not each use is a write."""

_MIN_REPLY_TTL: Final = 5.0
"""Seconds that a reply waits, however short `expires` is. Its client may still be connecting."""

_MAX_TIMERS: Final = 100
"""How many timers one sweep handles."""


class Declaration(NamedTuple):
    """How long a queue lives. The class name is stored."""

    auto_delete: bool = False
    expires: float | None = None


class _Waiting(NamedTuple):
    """A ready message of a queue that is about to end."""

    queue: blocking.Queue[str]
    job: blocking.JobInfo[str]


class Lifetimes:
    """The queues and bindings of one application, and what one connection does with them."""

    def __init__(self, store: CeleryStore) -> None:
        self._store = store
        self._client = store.client
        cluster = store.cluster
        self.bindings = Bindings(cluster.dict[str, Binding](f"{store.prefix}:bindings"))
        self._records = cluster.dict[str, Declaration](f"{store.prefix}:queues")
        """The declared queues. The TTL of a key is the time until its queue expires."""

        self._timers = cluster.queue[tuple[str, Declaration]](f"{store.prefix}:expiring-queues")
        """A delayed item for each queue with `expires`, so that a sweep need not visit the rest."""

        self.subscriptions: dict[str, str] = {}
        """For a queue of broadcasts, the name of this connection's own copy."""

        self._declared: dict[str, Declaration] = {}
        self._exclusive: set[str] = set()
        self._broadcasts: set[str] = set()
        self._consumed: dict[str, Declaration] = {}
        """The queues that do not end while this connection consumes them."""

        finalizer = weakref.finalize(self, _remove_unclosed, self._client, self.bindings)
        finalizer.atexit = False  # the lease ends then

    # Queues.

    def declare(self, queue: str, declaration: Declaration, *, is_exclusive: bool) -> None:
        """Create a queue, or count this as a use of it."""
        self._declared[queue] = declaration
        if queue in self._broadcasts:
            return
        if is_exclusive or (declaration.auto_delete and is_private(queue)):
            if not is_private(queue):
                self.bindings.hold(queue)
                self._store.temporary.add(queue)
            self._exclusive.add(queue)
            return
        if declaration.auto_delete:
            self._end_if_abandoned(queue)  # now, or else a sweep could end its successor
        if declaration.expires is not None:
            self._prolong(queue, declaration)
        elif self._records.get(queue) != declaration:
            self._records.set(queue, declaration)

    def is_temporary(self, queue: str) -> bool:
        """Whether this connection has declared a queue as `auto_delete` or `exclusive`."""
        declaration = self._declared.get(queue, Declaration())
        return declaration.auto_delete or queue in self._exclusive or queue.endswith(CONTROL)

    def exists(self, queue: str) -> bool:
        """Whether a queue was declared, bound or sent to, and has not ended."""
        if self._ends_with_connection(queue):
            return True
        declaration = self._records.get(queue)
        if declaration is not None and not declaration.auto_delete:
            return True
        with suppress(blocking.AccessDeniedError):  # a reader may ask too
            self._end_if_abandoned(queue)
            self.end_expired()
        if queue in self._records or self._store.size(self._store.levels(queue)):
            return True
        return queue in self.bindings.bound_queues()

    def note_get(self, queue: str) -> None:
        """Count a `basic_get` as a use."""
        declaration = self._declared.get(queue)
        if declaration is not None and not self._ends_with_connection(queue):
            self._prolong(queue, declaration)

    def note_reply(self, queue: str, expires: float | None) -> None:
        """Count a task's reply as a use. If its queue has ended, the reply must expire too."""
        declaration = self._records.get(queue) or Declaration(auto_delete=True, expires=expires)
        if declaration.expires is not None:
            expires = max(declaration.expires, _MIN_REPLY_TTL)
            self._prolong(queue, declaration._replace(expires=expires))

    def delete(self, queue: str, *, if_empty: bool) -> bool:
        """Delete a queue with its bindings. Return False if it should be empty, and is not."""
        copy = self.subscriptions.get(queue)
        levels = self._store.levels(queue)
        if if_empty:
            if self._store.size(levels if copy is None else [copy, *levels]):
                return False
            if not self._store.delete_if_empty(queue):  # a message is new, or unacknowledged
                return False
        self.unsubscribe(queue)
        self.bindings.remove_routes(self.bindings.of_queue(queue))
        if not if_empty:
            for level in levels:
                self._store.delete_queue(level)
        if not self._ends_with_connection(queue):
            self._records.pop(queue)
        self._exclusive.discard(queue)
        self._broadcasts.discard(queue)
        self._declared.pop(queue, None)
        self._consumed.pop(queue, None)
        return True

    def _ends_with_connection(self, queue: str) -> bool:
        return queue in self._exclusive or queue in self._broadcasts

    # Bindings.

    def bind(self, exchange: str, binding: Binding) -> None:
        """Bind a queue, for as long as it lives."""
        queue = binding.queue
        if queue in self._exclusive:
            self._bind_to_connection(exchange, binding)
            return
        routes = [
            route for route in self.bindings.of_exchange(exchange) if route.binding == binding
        ]
        if not self._declared.get(queue, Declaration()).auto_delete:
            routes = [route for route in routes if not route.is_owned]
        if routes:
            return
        if self._consumed.get(queue, Declaration()).auto_delete:
            self.bindings.own(exchange, binding)
        else:
            self.bindings.add(exchange, binding)

    def _bind_to_connection(self, exchange: str, binding: Binding) -> None:
        if self.bindings.own(exchange, binding):
            self._store.temporary.add(binding.queue)
            self._tidy_up()

    def unbind(self, exchange: str, routing_key: str, queue: str) -> None:
        """Remove a route."""
        queues = queue, self.subscriptions.get(queue)
        self.bindings.remove_routes(
            route
            for route in self.bindings.of_exchange(exchange)
            if route.binding.routing_key == routing_key and route.binding.queue in queues
        )

    def note_broadcast(self, queue: str) -> None:
        """Record that a queue exists only as the copies of its readers."""
        if not self._ends_with_connection(queue):
            self._records.pop(queue)  # when it was declared, it was not known to be a broadcast
        self._broadcasts.add(queue)

    def subscribe(self, exchange: str, routing_key: str, queue: str) -> None:
        """Get a copy of each broadcast, even if other connections use the same queue name."""
        self.note_broadcast(queue)
        copy = self.subscriptions.setdefault(queue, new_copy(queue))
        self._bind_to_connection(exchange, Binding(routing_key, None, copy))

    def unsubscribe(self, queue: str) -> None:
        """Stop getting the broadcasts for a queue."""
        copy = self.subscriptions.pop(queue, None)
        if copy is not None:
            self._end_bindings(self.bindings.disown(copy))

    # Consumers.

    def begin_consuming(self, queue: str, known: Iterable[tuple[str, Binding]]) -> None:
        """Keep a queue from ending. `known` are the bindings that this connection has declared."""
        if queue in self._consumed or self._ends_with_connection(queue):
            return
        declaration = self._declared.get(queue) or self._records.get(queue, Declaration())
        if declaration == Declaration():
            return
        self.bindings.hold(queue)
        self._prolong(queue, declaration)
        if declaration.auto_delete:
            self._adopt_bindings(queue, known)
            self._store.temporary.add(queue)
        self._consumed[queue] = declaration
        self.sweep_soon()

    def _adopt_bindings(self, queue: str, known: Iterable[tuple[str, Binding]]) -> None:
        """Replace a queue's bindings with copies that end with each of its consumers."""
        routes = self.bindings.of_queue(queue)
        for exchange, binding in [*known, *((it.exchange, it.binding) for it in routes)]:
            self.bindings.own(exchange, binding)
        self.bindings.remove(route.key for route in routes if not route.is_owned)

    def end_consuming(self, queue: str) -> None:
        """Record that this connection has no consumer of a queue left."""
        self.unsubscribe(queue)
        declaration = self._consumed.pop(queue, None)
        keys = [] if declaration is None else self.bindings.disown(queue)
        if declaration is not None and declaration.expires is not None and keys:
            self._client.clean_up(partial(self._restart_expiry, queue, declaration))
        self._end_bindings(keys)

    def close(self) -> None:
        """End what belongs to this connection."""
        self._end_bindings(self.bindings.disown())

    def _end_bindings(self, keys: list[str]) -> None:
        def end() -> None:
            self.bindings.remove(keys)
            self._tidy_up()

        if keys:
            self._client.clean_up(end)

    # Sweeps.

    def sweep(self) -> None:
        """Remove what is left of the queues that have ended."""
        self.end_abandoned()
        self.end_expired()

    def end_abandoned(self) -> None:
        """End the temporary queues that have no binding left. This may list whole queues."""
        self._end_all(self._delete_abandoned_copies())

    def sweep_soon(self) -> None:
        """Sweep in the background now and then, because there may be no worker to do it."""
        self._client.try_now_and_then(self._store.prefix, self.sweep)

    def _tidy_up(self) -> None:
        others = self._delete_abandoned_copies()
        if others:
            self._client.try_in_background(partial(self._end_all, others))

    def _delete_abandoned_copies(self) -> list[str]:
        """Delete the private queues that have no binding left. Return the other such queues."""
        abandoned = self._store.temporary.copy()  # first: a queue is bound before it is added
        if abandoned:
            abandoned -= self.bindings.bound_queues()
        for queue in filter(is_private, abandoned):
            self._store.delete_queue(queue)
            self._store.temporary.discard(queue)
        return [queue for queue in abandoned if not is_private(queue)]

    def _end_if_abandoned(self, queue: str) -> None:
        if queue in self._store.temporary and not self.bindings.is_held(queue):
            self._end_all([queue])

    def _end_all(self, queues: list[str]) -> None:
        for queue in queues:
            will_expire = self._records.ttl(queue) is not None  # its messages stay until then
            waiting = [] if will_expire else self._waiting(queue)
            if queue in self.bindings.bound_queues() or queue not in self._store.temporary:
                continue  # it is in use again
            has_kept = _drop(waiting, messages.is_disposable)
            is_gone = self._store.delete_if_empty(queue)
            if is_gone and queue.startswith(EVENTS):  # no task's body can be on its way
                self._store.large_bodies(queue).chunks.delete()
            if is_gone or not will_expire:
                self._records.pop(queue)
            if is_gone or will_expire or has_kept:  # otherwise, an acknowledgment may empty it
                self._store.temporary.discard(queue)

    def _waiting(self, queue: str) -> list[_Waiting]:
        levels = map(self._store.queue, self._store.levels(queue))
        return [_Waiting(level, job) for level in levels for job in level.jobs("ready")]

    # Expiry.

    def _prolong(self, queue: str, declaration: Declaration) -> None:
        expires = declaration.expires
        if expires is None:
            return
        time_left = self._records.ttl(queue)
        if time_left is None:
            self.end_expired()  # this one may be among them
        if time_left is None or time_left < expires:
            self._restart_expiry(queue, declaration)

    def _restart_expiry(self, queue: str, declaration: Declaration) -> None:
        expires = declaration.expires or 0.0
        ttl = expires + min(_MAX_SLACK, expires / 10)

        def restart(transaction: blocking.Transaction) -> None:
            records = transaction.dict[str, Declaration](self._records.name)
            if records.get(queue, Declaration()).expires is None:
                timers = transaction.queue[tuple[str, Declaration]](self._timers.name)
                timers.put((queue, declaration), delay=ttl)
            records.set(queue, declaration, ttl=ttl)

        self._store.cluster.transact(restart)

    def end_expired(self) -> None:
        """End some of the queues that have not been used for their `expires`."""
        for _ in range(_MAX_TIMERS):
            timer = self._store.receive_now([self._timers])
            if timer is None:
                return
            try:
                delay = self._check_expiry(*timer.item)
            except BaseException:
                timer.release()
                raise
            if delay is None:
                timer.ack()
            else:
                timer.release(delay=delay)

    def _check_expiry(self, queue: str, declaration: Declaration) -> float | None:
        """End a queue if it has expired. Otherwise, return when to check it again, if ever."""
        expires = declaration.expires or 0.0
        time_left = self._records.ttl(queue)
        if time_left is None and queue in self._records:  # it was declared again, to stay
            return None
        if self.bindings.is_held(queue):
            # Its consumer may crash just before the next check.
            self._records.set(queue, declaration, ttl=2 * expires)
            return expires
        if time_left is not None:
            return max(time_left, _MAX_SLACK / 10)
        return None if self._expire(queue) else max(expires, _MAX_SLACK)

    def _expire(self, queue: str) -> bool:
        """End a queue. Return False if it has a message that may yet have to be dropped."""
        waiting = self._waiting(queue)
        routes = [route for route in self.bindings.of_queue(queue) if not route.is_owned]

        def unbind(transaction: blocking.Transaction) -> bool:
            if queue in transaction.dict[str, Declaration](self._records.name):
                return False  # it was declared again, with a new timer
            for route in routes:
                transaction.dict[str, Binding](self.bindings.stored.name).pop(route.key)
            return True

        if not self._store.cluster.transact(unbind):
            return True
        has_kept = _drop(waiting, lambda payload: not messages.is_task(payload))
        if not self._store.delete_if_empty(queue):
            return has_kept  # otherwise, a message is new, or unacknowledged
        if not self._store.may_need_bodies(queue):
            self._store.large_bodies(queue).chunks.delete()
        return True


def _drop(waiting: list[_Waiting], may_drop: Callable[[messages.Payload], bool]) -> bool:
    """Remove some messages. Return whether any was kept."""
    dropped = [each for each in waiting if may_drop(messages.peek(each.job.item))]
    for queue, job in dropped:
        queue.cancel(job)
    return len(dropped) < len(waiting)


def _remove_unclosed(client: SharedClient, bindings: Bindings) -> None:
    """Remove the bindings of a connection that was never closed, as those of `rpc://` are not."""
    keys = bindings.disown()
    if keys:  # the garbage collector may have interrupted any lock's holder, so take no lock
        with suppress(RuntimeError):
            _thread.start_new_thread(client.clean_up, (partial(bindings.remove, keys),))
