"""What a node sends on its connection to a peer, and when. No I/O.

A connection is a FIFO pipe. Once an entry is in it, a heartbeat must wait until that entry has been
transmitted, which on a slow link takes longer than the election timeout. So entries wait here
instead. They are cut into fragments, and a `DelayWindow` limits how many bytes are in the pipe. All
other messages overtake them, but a `ChosenBelow` overtakes none that it covers.

To measure the pipe, the sender adds *probes*, and the receiver acknowledges each one on the same
connection.

Paxos tolerates lost and reordered messages, so a full queue drops its oldest ones.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Any, Final, NamedTuple, TypeAlias, cast

from msgspec.structs import replace

from paxos._engine.pacing.delay_window import DelayWindow
from paxos._engine.pacing.timeouts import for_round_trip, stretched
from paxos._wire.peers import Piece
from paxos.codec._decision import MalformedError
from paxos.immutable import Immutable
from paxos.log.entries import Commands, Limits
from paxos.log.messages import AcceptedIn, AcceptIn, ChosenBelow, Decisions, PromiseFrom
from paxos.messages import Accept, Accepted, Chosen, Promise, Request
from paxos.timing import NEVER, SMALL_PERSIST_BYTES, Timing, allowance_for_size

ENVELOPE: Final = b"\0"
PART: Final = b"\1"
FRAGMENT: Final = b"\2"
LAST_FRAGMENT: Final = b"\3"
PROBE: Final = b"\4"
PROMISE_FRAGMENT: Final = b"\5"
"""The first byte of each frame between nodes. The envelopes of a single decision have no prefix."""

ACKNOWLEDGMENT: Final = b"\4"
"""The reply to a probe."""

MIN_WINDOW: Final = 4 << 10
INITIAL_WINDOW: Final = 8 << 10
"""The bytes of entries that a link may have in flight. At 1 Mbit/s, 8 KiB take 66 ms."""

TARGET_DELAY_TIMEOUTS: Final = 1 / 6
"""How long a heartbeat may wait behind entries, as a fraction of `Timing.window`."""

MIN_RATE: Final = 125_000
"""The bytes per second that a link is assumed to carry before it has been measured."""

PROBES_PER_WINDOW: Final = 2
"""A probe follows each such share of the window, so that the pipe is refilled before it is empty.
"""

PROBE_INTERVAL: Final = 1.0
"""Seconds between the probes of an idle link."""

MAX_INITIAL_ROUND_TRIP: Final = 1.0
"""Seconds of a link's round trip that count toward its initial window."""

PROBE_TIMEOUT: Final = 5.0
"""Seconds without an acknowledgment after which a fast, idle connection counts as dead."""

COLLAPSED_RATE: Final = MIN_RATE // 4
"""The data ahead of a probe extends its timeout, as if it moved at this many bytes per second."""

MAX_WRITE_BYTES: Final = 256 << 10
"""The bytes of entries in one write."""

MAX_CONTROL_MESSAGES: Final = 1024
"""The limit on queued messages without entries, enough for a minute of heartbeats."""

MAX_QUEUED_BYTES: Final = 8 << 20
"""The limit on queued entries, in bytes: twice what a leader may have in flight."""

MAX_CATCH_UP_MESSAGES: Final = 2
"""The limit on catch-up messages in the queue. Dropped ones are requested again."""

WINDOWS_PER_PAGE: Final = 16
"""The limit on a page of old entries, in windows. A slow link carries that in about a second."""

VOTING_REACH: Final = Limits[bytes]().reach
"""How many slots a server may lag, and still vote."""

MAX_REMEMBERED: Final = 1024
"""How many sent messages are remembered, to recognize their retransmissions."""

MAX_REPEAT_DOUBLINGS: Final = 3
"""The delay between retransmissions grows from `Timing.window` to eight times that."""


Key: TypeAlias = tuple[Hashable, ...]
"""The class of a message, followed by what distinguishes it from others of that class."""


def entry_key(message: Any) -> Key | None:
    """Identify a message that carries entries or values. Return None for any other message.

    A retransmission has the same key. A page of decisions may have grown, but keeps its first slot.
    """
    kind: type = message.__class__
    if kind is AcceptedIn:  # the most frequent of the others
        return None
    if kind is AcceptIn:
        return kind, message.slot, message.proposal.id
    if kind is Decisions:
        return kind, message.slot
    if kind is PromiseFrom:
        return kind, message.slot, message.id
    if kind is Piece:
        return kind, message.chosen_below, message.offset
    if kind in (Accept, Accepted, Chosen, Promise, Request):  # those of a single decision
        return kind, hash(message)
    return None


class Queued(Immutable):
    """An encoded message that waits for its turn."""

    body: bytes
    key: Key | None
    since: float


def _starts_at_or_after(message: Queued, slot: int) -> bool:
    """Whether a log's message has entries, and none of them is below this slot."""
    return message.key is not None and cast("int", message.key[1]) >= slot


class Sent(Immutable):
    """When a message may be sent again, and how often it has been sent."""

    again_at: float
    times: int


class Probe(NamedTuple):
    """A probe that has not been acknowledged yet."""

    sent_at: float
    load: int
    """The bytes of entries that were in flight, up to this probe."""

    covers: int
    """The bytes of entries between the previous probe and this one."""

    is_alone: bool
    """Whether it followed neither an outstanding probe nor a full window.

    Then these bytes may have arrived long before.
    """


class SendQueue:
    """The sending side of one connection: control messages, promises, entries, then catch-up.

    It deals in the bodies of frames. Call `take` whenever the connection can accept more data and
    something has changed, and at `deadline`.
    """

    def __init__(self, timing: Timing, now: float) -> None:
        """Start a connection at `now`."""
        self.round_trip = 0.0
        """The round-trip time of the latest probe, in seconds."""

        self._longest_round_trip = 0.0
        """The maximum since the peer last recovered from a stall."""

        self._timing = timing
        self._control: deque[bytes] = deque(maxlen=MAX_CONTROL_MESSAGES)
        self._promise: Queued | None = None
        self._entries: deque[Queued] = deque()
        self._entry_bytes = 0
        self._catch_up: deque[Queued] = deque()
        self._current: Queued | None = None
        """The message that is being sent in fragments."""

        self._offset = 0
        """How many of its bytes have been sent."""

        self._queued_keys: set[Key | None] = set()
        self._sent: OrderedDict[Key, Sent] = OrderedDict()

        self._window: DelayWindow | None = None
        """None until the peer has acknowledged a probe."""

        self._in_flight = 0
        self._since_probe = 0
        """The bytes of entries that are unacknowledged, and those sent since the last probe."""

        self._was_full = False
        """Whether the window has been full since the last probe."""

        self._probes: deque[Probe] = deque()
        self._probe_at = NEVER
        self._acknowledged_at = now
        self._control.append(self._probe(now))

    @property
    def is_empty(self) -> bool:
        """Whether no message is queued."""
        waiting = self._control or self._promise or self._entries or self._catch_up
        return not (waiting or self._current)

    @property
    def is_sending_promise(self) -> bool:
        """Whether a promise is being sent in fragments, or is next."""
        if self._promise is not None:
            return True
        key = None if self._current is None else self._current.key
        return key is not None and key[0] is PromiseFrom

    @property
    def deadline(self) -> float:
        """When `take` must be called, even if nothing else has changed."""
        return self._probe_at

    def dead_at(self, factor: int = 1) -> float:
        """Return when the connection counts as dead, unless a probe is acknowledged first.

        TCP does not notice if a proxy acknowledges data, and then drops it. `factor` multiplies the
        timeout.
        """
        if not self._probes:
            return NEVER
        oldest = self._probes[0]
        timeout = for_round_trip(stretched(PROBE_TIMEOUT, self._timing), self.round_trip)
        timeout += oldest.covers / COLLAPSED_RATE
        return max(oldest.sent_at, self._acknowledged_at) + factor * timeout

    def put(self, message: object, encode: Callable[[], bytes], now: float) -> None:
        """Queue a message of the algorithm, unless it is a needless retransmission."""
        key = entry_key(message)
        if key is not None and self._is_repeat(key, now):
            return
        if key is not None and isinstance(message, PromiseFrom):
            self._put_promise(Queued(encode(), key, now))
        elif key is not None:
            self._queued_keys.add(key)
            self._put_in_order(Queued(encode(), key, now))
        elif isinstance(message, ChosenBelow):
            self._put_report(message.slot, Queued(encode(), key=None, since=now))
        else:
            self._control.append(encode())

    def put_control(self, body: bytes) -> None:
        """Queue a message that overtakes all entries. Such messages stay in order."""
        self._control.append(body)

    def put_catch_up(self, message: object, encode: Callable[[], bytes], now: float) -> None:
        """Queue a catch-up message, or drop it if there are too many."""
        key = entry_key(message)
        if key is None:  # an offer or a request
            self._control.append(encode())
        elif len(self._catch_up) < MAX_CATCH_UP_MESSAGES and not self._is_repeat(key, now):
            self._queued_keys.add(key)
            self._catch_up.append(Queued(encode(), key, now))

    def shortened(self, page: Decisions[bytes], now: float) -> Decisions[bytes]:
        """Cut a page of old entries to what this link carries soon. The peer asks for the rest.

        New entries cannot overtake a page that has started, and the quorum may need this peer's
        votes. A peer that is too far behind to vote is better served by whole pages.
        """
        if page.chosen_below - page.slot >= VOTING_REACH:
            return page
        room = WINDOWS_PER_PAGE * self._window_size(now)
        for count, proposal in enumerate(page.proposals):
            if isinstance(proposal.value, Commands):
                room -= sum(map(len, proposal.value.commands))
            if room < 0 and count:
                return replace(page, proposals=page.proposals[:count])
        return page

    def allow_repeats(self) -> None:
        """Let the next retransmissions through, because the peer's replies may have been lost."""
        self._sent.clear()

    def take(self, now: float) -> list[bytes]:
        """Return the bodies of the next write. Call it again until it returns none."""
        bodies = [*self._control]
        self._control.clear()
        window = INITIAL_WINDOW if self._window is None else self._window.size(now)
        self._take_within(window, bodies, now)
        if now >= self._probe_at:
            bodies.append(self._probe(now))
        return bodies

    def acknowledged(self, now: float) -> float:
        """Handle the reply to the oldest probe, and return when that probe was sent.

        Raises:
            MalformedError: No probe is outstanding.
        """
        if not self._probes:
            raise MalformedError("the peer acknowledged a probe that was never sent")
        probe = self._probes.popleft()
        self._set_round_trip(now - probe.sent_at)
        self._acknowledged_at = now
        self._in_flight -= probe.covers
        initial = INITIAL_WINDOW + int(MIN_RATE * min(self.round_trip, MAX_INITIAL_ROUND_TRIP))
        if self._window is None:
            target = TARGET_DELAY_TIMEOUTS * self._timing.window
            self._window = DelayWindow(target=target, minimum=MIN_WINDOW, initial=initial)
        # The fastest probe counts, because the first may have waited for a peer that was starting.
        self._window.lower_initial(initial)
        if probe.is_alone:
            self._window.observe_at_most(probe.load, self.round_trip, now)
        else:
            self._window.observe(probe.load, self.round_trip, now)
        if not self._probes:
            self._probe_at = now + PROBE_INTERVAL
        return probe.sent_at

    def _window_size(self, now: float) -> float:
        return INITIAL_WINDOW if self._window is None else self._window.size(now)

    def _set_round_trip(self, seconds: float) -> None:
        """Once a peer's stall is over, drop the delays that were based on its long round trip."""
        self.round_trip = seconds
        self._longest_round_trip = max(self._longest_round_trip, seconds)
        max_backoff = self._timing.window * 2**MAX_REPEAT_DOUBLINGS
        if seconds + max_backoff < self._longest_round_trip:
            self._longest_round_trip = seconds
            self.allow_repeats()

    def _is_repeat(self, key: Key, now: float) -> bool:
        """Whether this message is still queued, or was sent too recently to be retransmitted.

        The algorithm retransmits at every interval, because other networks lose messages. TCP does
        not, but the peer may have ignored a message, so retransmissions only slow down.
        """
        if key in self._queued_keys:
            return True
        sent = self._sent.get(key)
        return sent is not None and now < sent.again_at

    def _put_promise(self, message: Queued) -> None:
        """Queue a promise ahead of all entries. A candidate needs only the latest one."""
        if self._promise is not None:
            self._queued_keys.discard(self._promise.key)
        self._queued_keys.add(message.key)
        self._promise = message

    def _put_report(self, chosen_below: int, report: Queued) -> None:
        """Queue a `ChosenBelow` right behind the entries that it covers.

        Ahead of them, it would make the peer request them again. Behind later ones, it would leave
        the peer with votes that it does not know to be chosen, which a new leader must collect and
        send again.
        """
        entries = self._entries
        index = len(entries)
        while index and _starts_at_or_after(entries[index - 1], chosen_below):
            index -= 1
        if index and entries[index - 1].key is None:  # an older report
            index -= 1
            self._entry_bytes -= len(entries[index].body)
            del entries[index]
        current = self._current
        if index == 0 and (current is None or _starts_at_or_after(current, chosen_below)):
            self._control.append(report.body)
        else:
            entries.insert(index, report)
            self._entry_bytes += len(report.body)

    def _put_in_order(self, message: Queued) -> None:
        self._entries.append(message)
        self._entry_bytes += len(message.body)
        while self._entry_bytes > MAX_QUEUED_BYTES:
            dropped = self._entries.popleft()
            self._entry_bytes -= len(dropped.body)
            self._queued_keys.discard(dropped.key)

    def _take_within(self, window: float, bodies: list[bytes], now: float) -> None:
        """Take messages and fragments while the window has room."""
        bytes_per_probe = min(int(window) // PROBES_PER_WINDOW, MAX_WRITE_BYTES)
        written = 0
        while self._in_flight < window and written < MAX_WRITE_BYTES:
            message = self._next_message(now)
            if message is None:
                break
            body = self._cut(message, bytes_per_probe, now)
            bodies.append(body)
            written += len(body)
            self._in_flight += len(body)
            self._since_probe += len(body)
            if self._since_probe >= bytes_per_probe:
                bodies.append(self._probe(now))
        if self._since_probe >= bytes_per_probe:  # the window has shrunk
            bodies.append(self._probe(now))
        if self._in_flight >= window and self._since_probe:
            self._was_full = True

    def _next_message(self, now: float) -> Queued | None:
        """Return the message that is being sent, or else start the next one."""
        if self._current is not None:
            return self._current
        if self._promise is not None:
            self._current = self._promise
            self._promise = None
        elif self._catch_up and not self._has_fresh_entries(now):
            self._current = self._catch_up.popleft()
        elif self._entries:
            self._current = self._entries.popleft()
            self._entry_bytes -= len(self._current.body)
        return self._current

    def _has_fresh_entries(self, now: float) -> bool:
        """Whether entries go before catch-up. Old ones yield, or a busy link would starve it."""
        return bool(self._entries) and now < self._entries[0].since + self._timing.window

    def _cut(self, message: Queued, max_bytes: int, now: float) -> bytes:
        """Return the whole message if it is small enough, or else its next fragment."""
        start = self._offset
        end = start + max_bytes
        if end < len(message.body):
            self._offset = end
            kind = PROMISE_FRAGMENT if self.is_sending_promise else FRAGMENT
            return kind + message.body[start:end]
        self._finish(message, now)
        if start == 0:
            return message.body
        return LAST_FRAGMENT + message.body[start:]

    def _finish(self, message: Queued, now: float) -> None:
        """Record that the last byte of the current message is being sent."""
        self._current = None
        self._offset = 0
        if message.key is None:
            return
        self._queued_keys.discard(message.key)
        earlier = self._sent.pop(message.key, None)
        times = 0 if earlier is None else earlier.times
        backoff = self._timing.window * 2 ** min(times, MAX_REPEAT_DOUBLINGS)
        size = len(message.body)
        if size > SMALL_PERSIST_BYTES and message.key[0] is AcceptIn:
            backoff += allowance_for_size(size, self._timing.window)  # the vote waits for the disk
        self._sent[message.key] = Sent(now + 2 * self.round_trip + backoff, times + 1)
        if len(self._sent) > MAX_REMEMBERED:
            self._sent.popitem(last=False)

    def _probe(self, now: float) -> bytes:
        is_alone = not (self._probes or self._was_full)
        self._probes.append(Probe(now, self._in_flight, self._since_probe, is_alone))
        self._since_probe = 0
        self._was_full = False
        self._probe_at = NEVER
        return PROBE


class Reassembler:
    """The receiving side of one connection: it joins fragments, and counts probes."""

    def __init__(self, max_bytes: int) -> None:
        """Accept messages of at most `max_bytes`."""
        self.is_receiving_promise = False
        """Whether the incomplete message is a promise, or has one waiting behind it."""

        self._max_bytes = max_bytes
        self._fragments = bytearray()
        self._probes = 0

    def messages(self, bodies: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the complete messages in these frames.

        Raises:
            MalformedError: The fragments of a message exceed the limit.
        """
        for body in bodies:
            kind = body[:1]
            if kind == ENVELOPE:  # the usual case
                yield body
            elif kind in (FRAGMENT, PROMISE_FRAGMENT, LAST_FRAGMENT):
                self.is_receiving_promise = kind == PROMISE_FRAGMENT
                self._add_fragment(body)
                if kind == LAST_FRAGMENT:
                    yield bytes(self._fragments)
                    self._fragments.clear()
            elif body == PROBE:
                self._probes += 1
            else:
                yield body

    def take_acknowledgments(self) -> list[bytes]:
        """Return the bodies to send back, one for each probe since the last call."""
        if not self._probes:
            return []
        count = self._probes
        self._probes = 0
        return [ACKNOWLEDGMENT] * count

    def _add_fragment(self, body: bytes) -> None:
        size = len(self._fragments) + len(body) - 1
        if size > self._max_bytes:
            raise MalformedError(
                f"a fragmented message has {size} bytes or more, but the limit is {self._max_bytes}"
            )
        self._fragments += memoryview(body)[1:]
