"""The shell around every kind of node: it orders effects, and performs none.

A world feeds a machine with `receive`, and performs what `ready` returns:

1. `send` and `events` may leave at once.
2. `persist` goes to stable storage. Then, and only then, `persisted()` is called and
   `send_after_persist` leaves. If `persist` is None, `send_after_persist` may leave at once.
3. If the storage fails, `failed(error)` is called, and the machine stops for good.

At most one persist is under way. Inputs that arrive meanwhile are handled at once, and their
answers wait for the next persist, which covers them all (group commit).
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import (
    Any,
    Generic,
    NamedTuple,
    Never,
    NoReturn,
    Protocol,
    Self,
    TypeAlias,
    TypeVar,
)

from msgspec.structs import astuple

from paxos.errors import FaultError, MisuseError
from paxos.immutable import Immutable
from paxos.messages import Binding, Envelope, Event, Free, Message, Stopped, V, Waiting

MAX_QUEUED = 4096
"""The most messages that may wait for a persist, so that a hung disk does not use up the memory.

Above this limit the older half is dropped, as a network may drop it, except messages of the node to
itself. `receive` raises `MisuseError` if as many outputs were not taken. Waiting messages differ
only by ballot and peer, so a healthy node needs far fewer.
"""


class Propose(Immutable, Generic[V]):
    """Input: the application wants this value to be chosen."""

    value: V


class Tick(Immutable):
    """Input: time has passed."""


class PersistInput(Immutable):
    """Base of the inputs from the shell about the disk."""


class PersistBegan(PersistInput):
    """Input from the shell: the durable state is on its way to stable storage."""


class PersistEnded(PersistInput):
    """Input from the shell: the durable state is on stable storage."""


class PersistFailed(PersistInput):
    """Input from the shell: the persist has failed for good. This is the last input."""


Input: TypeAlias = (
    Envelope[Message[V]] | Propose[V] | Tick | PersistBegan | PersistEnded | PersistFailed
)

D = TypeVar("D", bound=Hashable)
M = TypeVar("M")
S = TypeVar("S")


def refuse_input(input: Never) -> NoReturn:
    """Raise `MisuseError` for an object that is not an input for this kind of node."""
    raise MisuseError(
        f"{input!r} is not an input for this kind of node: put a message into its Envelope, and a"
        " value into Propose"
    )


class Step(NamedTuple, Generic[S, V]):
    """The result of one input: the node's next state, its messages and its events."""

    node: S
    messages: tuple[Envelope[Message[V]], ...] = ()
    events: tuple[Event[V], ...] = ()


class Steps(Protocol[D, V]):
    """The interface that `Machine` needs: a node is an immutable value with a pure `step`."""

    @property
    def durable(self) -> D:
        """The state that must survive a crash."""
        ...

    @property
    def deadline(self) -> float | None:
        """When the node needs the next tick (seconds), or None."""
        ...

    def is_saved_by(self, saved: D) -> bool:
        """Whether `saved` contains everything that must survive a crash."""
        ...

    def step(self, input: Input[V], now: float) -> Step[Self, V]:
        """Return the next state, messages and events. Pure: equal inputs give equal outputs."""
        ...


N = TypeVar("N", bound=Steps[Any, Any])


class Ready(Immutable, Generic[D, V], gc=True):
    """The effects that a world must perform now. The machine hands out each of them once."""

    persist: D | None
    """The state to make durable. None if nothing changed, or while a persist is under way."""

    send: tuple[Envelope[Free[V]], ...]
    send_after_persist: tuple[Envelope[Waiting[V]], ...]
    """May leave only when *this* persist is done."""

    events: tuple[Event[V], ...]

    # The other effects are those of a service.

    replies: Sequence[tuple[Any, Any]] = ()
    """Clients and their answers. They may leave at once, because what they report is chosen."""

    parts: Sequence[tuple[str, Any]] = ()
    """Old entries and parts of snapshots, for nodes that have missed them. They may leave at once,
    and may be lost. Large ones should wait until the link is idle, or the log waits for them."""

    jobs: Sequence[Any] = ()
    """Jobs for the disk, one after the other, never during a persist."""

    notes: Sequence[Any] = ()
    """Lines for the log that people read."""

    def __iter__(self) -> Iterator[Any]:
        return iter(astuple(self))

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to do."""
        for_others = self.send or self.send_after_persist or self.parts
        for_users = self.replies or self.events or self.notes
        return not (for_others or for_users or self.jobs) and self.persist is None


class Snapshot(NamedTuple, Generic[N, D]):
    """The whole state of a machine, as one hashable value."""

    node: N
    now: float
    saved: D
    saving: D | None
    send: tuple[Any, ...]
    waiting: tuple[Any, ...]
    events: tuple[Any, ...]
    stopped: FaultError | None


class Machine(Generic[N, D, V]):
    """One node, and the order of its effects. Belongs to one thread."""

    __slots__ = ("_entry", "_events", "_node", "_now", "_saved", "_saving", "_send", "_stopped",
                 "_waiting")  # fmt: skip

    def __init__(self, node: N, now: float = float("-inf")) -> None:
        """Start a node. Its durable state must be the one on its disk.

        `now` is the instant (seconds, monotonic) at which it starts.
        """
        self._node: N = node
        self._now = now
        self._saved: D = node.durable
        self._saving: D | None = None
        self._send: tuple[Envelope[Free[V]], ...] = ()
        # A dict, because it keeps the order and drops duplicates.
        self._waiting: dict[Envelope[Waiting[V]], None] = {}
        self._events: tuple[Event[V], ...] = ()
        self._stopped: FaultError | None = None
        self._entry = [None]

    @property
    def node(self) -> N:
        """The node's current state, which is immutable."""
        return self._node

    @property
    def stopped(self) -> FaultError | None:
        """Why the machine stopped, or None while it runs."""
        return self._stopped

    @property
    def deadline(self) -> float | None:
        """When the machine needs the next tick (seconds, on the clock of `receive`), or None."""
        return None if self._stopped else self._node.deadline

    def timeout(self, now: float) -> float | None:
        """Return how many seconds a loop may wait for its next input, or None for no limit.

        Pass it to `select`, `queue.get` and the like. It is 0 while `ready` has something to do.
        """
        if self._send or self._events:
            return 0.0
        if self._may_persist and (self._waiting or not self._node.is_saved_by(self._saved)):
            return 0.0
        deadline = self.deadline
        return None if deadline is None else max(0.0, deadline - now)

    @property
    def outputs(self) -> int:
        """The number of messages and events to be taken. `receive` refuses at `MAX_QUEUED`."""
        return len(self._send) + len(self._events)

    def receive(self, input: Envelope[Message[V]] | Propose[V] | Tick, now: float) -> None:
        """Handle one input at the instant `now` (seconds, monotonic).

        Raises `MisuseError` if time runs back, if the machine has stopped, if it is already
        handling something, or if a proposed value is unhashable or does not equal itself. A fault
        that proves damage stops the machine and is reported as an event.
        """
        self._enter()
        try:
            if self._stopped:
                raise MisuseError(
                    f"this machine has stopped ({self._stopped}): open its store again"
                )
            if not self._now <= now < float("inf"):
                raise MisuseError(f"time went from {self._now} to {now}: use a monotonic clock")
            if len(self._send) + len(self._events) >= MAX_QUEUED:
                raise MisuseError("outputs pile up: take them with ready() after each receive()")
            if isinstance(input, Propose):
                check_possible(input.value)
            self._now = now
            self._step(input)
        finally:
            self._entry.append(None)

    def ready(self) -> Ready[D, V]:
        """Take the effects to perform now. Empty if there is nothing to do."""
        self._enter()
        try:
            persist: D | None = None
            after: tuple[Envelope[Waiting[V]], ...] = ()
            if self._may_persist:
                after, self._waiting = tuple(self._waiting), {}
                if not self._node.is_saved_by(self._saved):
                    persist = self._saving = self._node.durable
                    self._step(PersistBegan())
            ready = Ready(persist, self._send, after, self._events)
            self._send, self._events = (), ()
            return ready
        finally:
            self._entry.append(None)

    def persisted(self, now: float | None = None) -> None:
        """Call this when the persist of the last `Ready` is on stable storage.

        `now` is the instant at which it ended. Without it, the instant of the last input counts,
        and the disk may look faster than it is.
        """
        self._enter()
        try:
            if self._stopped:
                return
            if self._saving is None:
                raise MisuseError("nothing is being persisted: call this once for each persist")
            self._saved, self._saving = self._saving, None
            self._now = self._now if now is None else max(self._now, now)
            self._step(PersistEnded())
        finally:
            self._entry.append(None)

    def failed(self, error: FaultError) -> None:
        """Call this when a persist or the storage has failed. The machine stops for good."""
        self._enter()
        try:
            if self._stopped:
                return
            self._step(PersistFailed())
            self._stop(error)
        finally:
            self._entry.append(None)

    def snapshot(self) -> Snapshot[N, D]:
        """Return the whole state as one immutable value, so that a simulator can return to it."""
        return Snapshot(
            self._node,
            self._now,
            self._saved,
            self._saving,
            self._send,
            tuple(self._waiting),
            self._events,
            self._stopped,
        )

    @classmethod
    def restore(cls, snapshot: Snapshot[N, D]) -> Self:
        """Make a machine with the state of a snapshot."""
        machine = cls(snapshot.node, snapshot.now)
        machine._saved, machine._saving = snapshot.saved, snapshot.saving
        machine._send, machine._events = snapshot.send, snapshot.events
        machine._waiting = dict.fromkeys(snapshot.waiting)
        machine._stopped = snapshot.stopped
        return machine

    @property
    def _may_persist(self) -> bool:
        """Whether the next persist may begin, with the messages that wait for it: one at a time."""
        return self._saving is None and not self._stopped

    def _step(self, input: Input[V]) -> None:
        try:
            step = self._node.step(input, self._now)
        except FaultError as fault:
            self._stop(fault)
            return
        self._node = step.node
        if step.messages:
            self._route(step.messages)
        if step.events:
            self._events += step.events

    def _route(self, envelopes: Iterable[Envelope[Message[V]]]) -> None:
        each: Any  # one list holds `Waiting` messages, the other `Free` ones
        for each in envelopes:
            if waits_for_persist(each.message):
                self._waiting[each] = None
            else:
                self._send += (each,)
        if len(self._waiting) > MAX_QUEUED:
            self._waiting = dict.fromkeys(_newest(tuple(self._waiting)))

    def _stop(self, error: FaultError) -> None:
        self._stopped = error
        self._send = ()
        self._events += (Stopped(error),)

    def _enter(self) -> None:
        # Taking the only token is atomic, so of two threads one is sure to find the list empty.
        try:
            self._entry.pop()
        except IndexError:
            raise MisuseError(
                "a machine belongs to one thread, and handles one call at a time"
            ) from None


def waits_for_persist(message: Message[V]) -> bool:
    """Whether a message may leave only after a persist."""
    return isinstance(message, Binding)


def check_possible(value: object) -> None:
    """Raise `MisuseError` if this can be no value: it has no hash, or does not equal itself."""
    try:
        hash(value)
    except TypeError as error:
        raise MisuseError(
            f"{value!r} cannot be a value, because it has no hash: freeze it"
        ) from error
    if value != value:  # noqa: PLR0124 - NaN is not itself, and would look like damage
        raise MisuseError(f"{value!r} cannot be a value, because it does not equal itself")


def _newest(envelopes: tuple[Envelope[M], ...]) -> tuple[Envelope[M], ...]:
    """Return the newer half of a full queue, and all messages of the node to itself."""
    half = MAX_QUEUED // 2
    older, newer = envelopes[:half], envelopes[half:]
    return tuple(e for e in older if e.recipient == e.sender.node_id) + newer
