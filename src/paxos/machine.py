"""`Machine` runs a node, and keeps it from sending what it could forget in a crash.

Three messages are `Binding`: a Prepare, a promise and a vote. If a node sent one and then forgot
it, two values could be chosen. So they are `Waiting` until a *persist* has written the node's
durable state to disk. All other messages are `Free`.

A machine orders effects, but performs none. The I/O layer, called a *world*, feeds it with
`receive`, and performs what `ready` returns:

1. `send` and `events` may be delivered immediately.
2. `persist` goes to stable storage. Only after that, the world sends `send_after_persist` and calls
   `persisted()`. If `persist` is None, it may send those messages immediately.
3. If the storage fails, the world calls `failed(error)`, and the machine stops permanently.

At most one persist is in flight. Inputs that arrive meanwhile are handled immediately, and their
replies wait for the next persist, which covers them all (group commit).
"""

from collections.abc import Hashable, Iterable, Iterator, Sequence
from math import inf
from typing import (
    Any,
    NamedTuple,
    Never,
    NoReturn,
    Protocol,
    Self,
    TypeAlias,
)

from msgspec.structs import astuple

from paxos.errors import FaultError, MisuseError
from paxos.immutable import Immutable
from paxos.messages import Binding, Envelope, Event, Free, Message, Stopped, V, Waiting

MAX_QUEUED = 4096
"""How many messages may wait for a persist, so that a hung disk cannot exhaust the memory.

Above this limit, the older half is dropped, as the network might drop it. Messages that the node
sends to itself are kept. `receive` raises `MisuseError` if the world leaves this many outputs
uncollected. Waiting messages differ only by ballot and peer, so a healthy node needs far fewer.
"""


class Propose[V: Hashable](Immutable):
    """Input: the application wants this value to be chosen."""

    value: V


class Tick(Immutable):
    """Input: time has passed."""


class SetLinkLag(Immutable):
    """Input: extend the election timeout by this many seconds, because the network is slow."""

    seconds: float


class PersistInput(Immutable):
    """The base class of the inputs with which `Machine` reports on the disk."""


class PersistBegan(PersistInput):
    """Input from `Machine`: the durable state is being written to stable storage."""


class PersistEnded(PersistInput):
    """Input from `Machine`: the durable state is on stable storage."""


class PersistFailed(PersistInput):
    """Input from `Machine`: the persist has failed permanently. This is the last input."""


Input: TypeAlias = (
    Envelope[Message[V]]
    | Propose[V]
    | Tick
    | SetLinkLag
    | PersistBegan
    | PersistEnded
    | PersistFailed
)

# `V` is the type of the value that nodes agree on.


def refuse_input(input: Never) -> NoReturn:
    """Raise `MisuseError` for an object that is not an input for this kind of node."""
    raise MisuseError(
        f"{input!r} is not an input for this kind of node: wrap a message in an Envelope, and a "
        "value in Propose"
    )


class Step[S, V: Hashable](NamedTuple):
    """The result of one input: the node's next state, its messages and its events."""

    node: S
    messages: tuple[Envelope[Message[V]], ...] = ()
    events: tuple[Event[V], ...] = ()


class Steps[D: Hashable, V: Hashable](Protocol):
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


class Ready[D: Hashable, V: Hashable](Immutable, gc=True):
    """The effects that a world must perform now. The machine returns each of them once."""

    persist: D | None
    """The state to make durable. None if nothing changed, or while a persist is in flight."""

    send: tuple[Envelope[Free[V]], ...]
    """Messages that may be sent now."""

    send_after_persist: tuple[Envelope[Waiting[V]], ...]
    """Messages that may be sent only after *this* persist has finished."""

    events: tuple[Event[V], ...]
    """Reports for the application, such as `ValueChosen`."""

    # `Machine` leaves the remaining fields empty. Services fill them: the layers above it, which
    # serve clients and keep a log.

    replies: Sequence[tuple[Any, Any]] = ()
    """Pairs of client and reply. They report only chosen entries, so they need no persist."""

    parts: Sequence[tuple[str, Any]] = ()
    """Old entries and snapshot chunks for nodes that are catching up. They need no persist, and may
    be lost. Send large ones when the connection is idle, so that they do not delay new entries.
    """

    jobs: Sequence[Any] = ()
    """Disk tasks, to run in order, and never during a persist."""

    notes: Sequence[Any] = ()
    """Log messages."""

    def __iter__(self) -> Iterator[Any]:
        return iter(astuple(self))

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to do."""
        if self.send or self.replies or self.persist is not None:
            return False
        return not (self.send_after_persist or self.parts or self.events or self.notes or self.jobs)


class Snapshot[N: Steps[Any, Any], D: Hashable](NamedTuple):
    """The whole state of a machine, as one hashable value."""

    node: N
    now: float
    saved: D
    saving: D | None
    send: tuple[Any, ...]
    waiting: tuple[Any, ...]
    events: tuple[Any, ...]
    stopped: FaultError | None


class Machine[N: Steps[Any, Any], D: Hashable, V: Hashable]:
    """One node, and the order of its effects. It is not thread-safe."""

    __slots__ = (
        "_events",
        "_guard",
        "_node",
        "_now",
        "_saved",
        "_saving",
        "_send",
        "_stopped",
        "_waiting",
    )

    def __init__(self, node: N, now: float = float("-inf")) -> None:
        """Start a node. Its durable state must be the one on its disk.

        `now` is the instant (seconds, monotonic) at which it starts.
        """
        self._node: N = node
        self._now = now
        self._saved: D = node.durable  # the state on disk
        self._saving: D | None = None  # the state of the persist in flight
        self._send: tuple[Envelope[Free[V]], ...] = ()
        # The messages for the next persist. A dict keeps their order, and drops duplicates.
        self._waiting: dict[Envelope[Waiting[V]], None] = {}
        self._events: tuple[Event[V], ...] = ()
        self._stopped: FaultError | None = None
        # A lock that never waits: each call pops the only item in `_enter`, and puts it back.
        self._guard = [None]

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

        Pass it to `select`, `queue.get` and the like. It is 0 while `ready` has effects to return.
        """
        if self._send or self._events:
            return 0.0
        if self._may_persist and (self._waiting or not self._node.is_saved_by(self._saved)):
            return 0.0
        deadline = self.deadline
        if deadline is None:
            return None
        return max(0.0, deadline - now)

    @property
    def outputs(self) -> int:
        """The number of uncollected messages and events. `receive` raises at `MAX_QUEUED`."""
        return len(self._send) + len(self._events)

    def receive(
        self, input: Envelope[Message[V]] | Propose[V] | Tick | SetLinkLag, now: float
    ) -> None:
        """Handle one input.

        A message that proves data corruption stops the machine, and is reported as an event.

        Args:
            input: An envelope, a `Propose`, a `Tick` or a `SetLinkLag`.
            now: The current time, in seconds on a monotonic clock.

        Raises:
            MisuseError: Time went backward, the machine has stopped, another call is in progress,
                or a proposed value is unhashable or not equal to itself.
        """
        self._enter()
        try:
            if self._stopped:
                raise MisuseError(
                    f"this machine has stopped ({self._stopped}): open its store again"
                )
            if not self._now <= now < inf:
                raise MisuseError(f"time went from {self._now} to {now}: use a monotonic clock")
            if len(self._send) + len(self._events) >= MAX_QUEUED:
                raise MisuseError(
                    f"too many pending outputs ({self.outputs}): call ready() after each receive()"
                )
            if isinstance(input, Propose):
                check_possible(input.value)
            self._now = now
            self._step(input)
        finally:
            self._guard.append(None)  # undo `_enter`

    def ready(self) -> Ready[D, V]:
        """Collect the effects to perform now. The result is empty if there is nothing to do."""
        self._enter()
        try:
            persist: D | None = None
            send_after_persist: tuple[Envelope[Waiting[V]], ...] = ()
            if self._may_persist:
                send_after_persist = tuple(self._waiting)
                self._waiting = {}
                if not self._node.is_saved_by(self._saved):
                    persist = self._node.durable
                    self._saving = persist
                    self._step(PersistBegan())
            ready = Ready(persist, self._send, send_after_persist, self._events)
            self._send = ()
            self._events = ()
            return ready
        finally:
            self._guard.append(None)  # undo `_enter`

    def persisted(self, now: float | None = None) -> None:
        """Report that the persist of the last `Ready` is on stable storage.

        Args:
            now: When the persist finished. It defaults to the time of the last input, which makes a
                slow disk look faster than it is.
        """
        self._enter()
        try:
            if self._stopped:
                return
            if self._saving is None:
                raise MisuseError("nothing is being persisted: call persisted() once per persist")
            self._saved = self._saving
            self._saving = None
            if now is not None:
                self._now = max(self._now, now)
            self._step(PersistEnded())
        finally:
            self._guard.append(None)  # undo `_enter`

    def failed(self, error: FaultError) -> None:
        """Report that a persist or the storage has failed. The machine stops permanently."""
        self._enter()
        try:
            if self._stopped:
                return
            self._step(PersistFailed())
            self._stop(error)
        finally:
            self._guard.append(None)  # undo `_enter`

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
        machine._saved = snapshot.saved
        machine._saving = snapshot.saving
        machine._send = snapshot.send
        machine._events = snapshot.events
        machine._waiting = dict.fromkeys(snapshot.waiting)
        machine._stopped = snapshot.stopped
        return machine

    @property
    def _may_persist(self) -> bool:
        """Whether the next persist may start. Only one may be in flight."""
        return self._saving is None and not self._stopped

    def _step(self, input: Input[V]) -> None:
        """Pass one input to the node, and queue its messages and events."""
        try:
            step = self._node.step(input, self._now)
        except FaultError as fault:  # such as a `ConflictError`: the node is no longer safe
            self._stop(fault)
            return
        self._node = step.node
        if step.messages:
            self._route(step.messages)
        if step.events:
            self._events += step.events

    def _route(self, envelopes: Iterable[Envelope[Message[V]]]) -> None:
        """Queue each message, to be sent either immediately or after the next persist."""
        envelope: Any  # one queue holds `Waiting` messages, the other `Free` ones
        for envelope in envelopes:
            if waits_for_persist(envelope.message):
                self._waiting[envelope] = None
            else:
                self._send += (envelope,)
        if len(self._waiting) > MAX_QUEUED:
            kept = _newest(tuple(self._waiting))
            self._waiting = dict.fromkeys(kept)

    def _stop(self, error: FaultError) -> None:
        """Stop permanently: send nothing more, and report why."""
        self._stopped = error
        self._send = ()
        self._events += (Stopped(error),)

    def _enter(self) -> None:
        # Popping the only item is atomic, so one of two concurrent threads finds the list empty.
        try:
            self._guard.pop()
        except IndexError:
            raise MisuseError(
                "a machine belongs to one thread, and handles one call at a time"
            ) from None


def waits_for_persist[V: Hashable](message: Message[V]) -> bool:
    """Whether a message may be sent only after a persist."""
    return isinstance(message, Binding)


def check_possible(value: object) -> None:
    """Raise `MisuseError` if a value is unhashable, or not equal to itself."""
    try:
        hash(value)
    except TypeError as error:
        raise MisuseError(
            f"{value!r} cannot be a value, because it has no hash: freeze it"
        ) from error
    if value != value:  # noqa: PLR0124 - NaN is not itself, and would look like damage
        raise MisuseError(f"{value!r} cannot be a value, because it does not equal itself")


def _newest[M](envelopes: tuple[Envelope[M], ...]) -> tuple[Envelope[M], ...]:
    """Return the newer half of a full queue, plus all messages that the node sent to itself."""
    half = MAX_QUEUED // 2
    older = envelopes[:half]
    newer = envelopes[half:]
    to_itself = [envelope for envelope in older if envelope.recipient == envelope.sender.node_id]
    return (*to_itself, *newer)
