"""The trail: what each entry of the log has done on this node, for `paxos history`. No I/O.

The log alone cannot tell. A record may be void, a call may be a retry, a `compare_and_set` may
fail, and a tick may expire any key. So a node notes that while it applies an entry. The trail is
not replicated, and decides nothing. `Block` and the structs in it are a stored format.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterator, MutableSequence, Sequence
from itertools import chain, compress, repeat
from operator import attrgetter, itemgetter, length_hint, not_, sub
from typing import Any, Final, NamedTuple, Protocol

from msgspec import Struct, msgpack

from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._calls.sessions import CallerName, Outcome, SessionID, Sessions, Verdict

BLOCK_ENTRIES: Final = 32
"""How many entries are encoded together. Until then, they stay in memory."""

BLOCK_CHANGES: Final = 2048
"""A block also ends after this many changes, because encoding it blocks the event loop."""

MAX_COPIED: Final = 4096
"""A longer value is not kept unless its own command has it, as when a delayed job becomes ready."""

_FEW_CHANGES: Final = 16
"""With more changes, searching all of a call for each would take quadratic time."""

_NONE: Final = -1

_SESSION: Final = repeat("session")
_NO_SESSION: Final = repeat(None)

_session_of: Final = attrgetter("session")
_head_of: Final[Callable[[bytes], bytes]] = itemgetter(slice(64))
_copy_of: Final[Callable[[bytes], bytes]] = itemgetter(slice(MAX_COPIED))
_status_of: Final = attrgetter("verdict", "repeated")
_number_of: Final = attrgetter("number")
_name_of: Final = attrgetter("name")
_key_of: Final = attrgetter("key")
_value_of: Final = attrgetter("value")


class AppliedStep(Struct, array_like=True, frozen=True, gc=False):
    """What a step of a record has done."""

    caller: CallerName | None
    replaced: dict[int, bytes] | None
    """What `Tree.apply` has reported, or None if the step had no effect."""


class FiredTimer(Struct, array_like=True, frozen=True):
    """A timer of a class that runs on every node. The log does not have its call."""

    name: str
    call: bytes


class ObjectChange(Struct, array_like=True, frozen=True):
    """A change of a shared object."""

    name: str
    key: bytes | None
    """None if the whole object was deleted."""

    value: bytes | int | None
    """None if the key was removed. Of a value that is not kept, its size."""


class Applied(Struct, array_like=True, frozen=True):
    """What one command of an entry, or one timer, has done."""

    verdict: Verdict
    is_repeated: bool
    caller: CallerName | None
    changes: list[ObjectChange]
    steps: list[AppliedStep]
    """If the command has completed a record, these are its first steps. The others are void."""

    timer: FiredTimer | None


class _Quotes(Struct, array_like=True, frozen=True):
    """A key or a value for each change. Most are in the log already, inside their command."""

    sizes: list[int]
    starts: list[int]
    is_in_call: list[bool]
    """These two have an item for each positive size."""

    copies: list[bytes]
    """Those that are not in their command."""


class Block(Struct, array_like=True, frozen=True):
    """The trail of consecutive slots. A *call* is a command of an entry, or a timer after those."""

    # For each entry.
    call_counts: tuple[int, ...]
    unix_times: tuple[int, ...]

    # For each call, or by its index.
    statuses: list[tuple[Verdict, bool]]
    callers: list[CallerName | None]
    change_counts: list[int]
    steps: dict[int, list[AppliedStep]]
    timers: dict[int, FiredTimer]

    # For each change of a shared object.
    names: list[str]
    keys: _Quotes
    values: _Quotes


class SealedBlock(NamedTuple):
    """An encoded `Block`, for the slots from `first` up to `end`."""

    first: int
    end: int
    data: bytes


class ChangeSource(Protocol):
    """The numbered changes of the shared objects, which are in a higher layer."""

    last: int
    changes: dict[int, Any]
    trimmed: MutableSequence[Any]
    """Gets those that are dropped from `changes`."""


class NoObjects:
    """The `ChangeSource` of a machine without shared objects."""

    def __init__(self) -> None:
        self.last = 0
        self.changes: dict[int, Any] = {}
        self.trimmed: MutableSequence[Any] = deque(maxlen=0)


class Trail:
    """Collects the trail of a replica. To keep that cheap, only bulk writes loop in Python."""

    def __init__(self, on_block: Callable[[SealedBlock], None], saved_below: int = 0) -> None:
        """An earlier process has saved the slots below `saved_below`, so a replay skips them."""
        self.marks: list[int] = []
        """For each call, the number of the objects' latest change after it."""

        self.sealed_below = 0
        self._on_block = on_block
        self._saved_below = saved_below
        self._entries: list[tuple[Sequence[bytes], list[Outcome], list[Any], int]] = []
        self._steps: dict[int, list[AppliedStep]] = {}
        self._timers: dict[int, FiredTimer] = {}
        self._closed: dict[SessionID | None, CallerName] = {}
        self._source: ChangeSource = NoObjects()
        self._trimmed: list[Any] = []
        self._last_change = 0

    def follow(self, source: ChangeSource) -> None:
        """Take the changes from these objects."""
        self._source = source
        source.trimmed = self._trimmed

    def continue_at(self, slot: int) -> None:
        """Skip the slots of a snapshot. Call `seal` before it is installed, and `follow` after."""
        self.sealed_below = slot
        self._last_change = self._source.last

    def add_steps(
        self,
        outcomes: list[Outcome | None],
        replaced: list[dict[int, bytes] | None],
        sessions: Sessions,
    ) -> None:
        """Note what the record of the running command has done."""
        callers = map(sessions.callers.get, map(getattr, outcomes, _SESSION, _NO_SESSION))
        self._steps[len(self.marks)] = [*map(AppliedStep, callers, replaced)]

    def add_timer(self, timer: FiredTimer) -> None:
        """Note a timer that has just run."""
        self._timers[len(self.marks)] = timer
        self.marks.append(self._source.last)

    def add_closed(self, session: SessionID, caller: CallerName) -> None:
        """Remember the caller of a session that ends in this entry, for its calls before that."""
        self._closed[session] = caller

    def add_entry(
        self, commands: Sequence[bytes], outcomes: list[Outcome], sessions: Sessions
    ) -> None:
        """Note the next slot. There is an outcome for each call."""
        callers = [*map(sessions.callers.get, map(_session_of, outcomes))]
        self._entries.append((commands, outcomes, callers, sessions.unix_time))
        changes = self._source.last - self._last_change
        if len(self._entries) == BLOCK_ENTRIES or changes >= BLOCK_CHANGES:
            self.seal()

    def seal(self) -> None:
        """Pass on the entries so far as a block. No entry may be partly applied."""
        if not self._entries:
            return
        first = self.sealed_below
        self.sealed_below += len(self._entries)
        if self.sealed_below > self._saved_below:
            self._on_block(SealedBlock(first, self.sealed_below, msgpack.encode(self._block())))
        self._last_change = self._source.last
        for collected in self._entries, self.marks, self._steps, self._timers, self._trimmed:
            collected.clear()
        self._closed.clear()

    def _block(self) -> Block:
        commands, outcomes, callers, unix_times = zip(*self._entries, strict=True)
        calls = [*chain.from_iterable(commands)]
        for index, timer in self._timers.items():
            calls.insert(index, timer.call)
        each_outcome = [*chain.from_iterable(outcomes)]
        sessions = map(_session_of, each_outcome)
        changes = self._new_changes()
        ends = [*map(bisect_right, repeat([*map(_number_of, changes)]), self.marks)]
        change_counts = [*map(sub, ends, [0, *ends])]
        call_of_each_change = [*chain.from_iterable(map(repeat, calls, change_counts))]
        has_bulk = max(change_counts, default=0) > _FEW_CHANGES
        search = _search_in_order if has_bulk else _search_anywhere
        return Block(
            call_counts=tuple(map(len, outcomes)),
            unix_times=unix_times,
            statuses=[*map(_status_of, each_outcome)],
            callers=[*map(self._closed.get, sessions, chain.from_iterable(callers))],
            change_counts=change_counts,
            steps=self._steps,
            timers=self._timers,
            names=[*map(_name_of, changes)],
            keys=_quoted([*map(_key_of, changes)], call_of_each_change, search),
            values=_quoted([*map(_value_of, changes)], call_of_each_change, search),
        )

    def _new_changes(self) -> list[Any]:
        """An undone command's numbers are reused, and an activation may skip billions."""
        source = self._source
        trimmed = dict(zip(map(_number_of, self._trimmed), self._trimmed, strict=True))
        before = max(self._last_change, source.last - len(source.changes) - len(trimmed))
        numbers = range(before + 1, source.last + 1)
        return [*filter(None, map(source.changes.get, numbers, map(trimmed.get, numbers)))]


def _search_anywhere(texts: list[bytes], calls: list[bytes]) -> Iterator[int]:
    """Yield where each text may start in its call. Searching for all of a long one is slow."""
    return map(bytes.find, calls, map(_head_of, texts))


def _search_in_order(texts: list[bytes], calls: list[bytes]) -> Iterator[int]:
    """Like `_search_anywhere`, but expect each text shortly after the previous one."""
    previous_call = None
    position = misses = 0
    for text, call in zip(texts, calls, strict=True):
        if call is not previous_call:
            previous_call = call
            position = misses = 0
        head = _head_of(text)
        start = call.find(head, position, position + MAX_COPIED)
        would_be_lost = start == _NONE and len(text) > MAX_COPIED
        if would_be_lost and misses < _FEW_CHANGES:
            start = call.find(head, position)
            if not call.startswith(text, start):
                misses += 1  # each costs a search of the whole call
                start = call.find(head)
        start = max(start, 0)  # -1 would be the position of the last byte
        if call.startswith(text, start):
            position = start + len(text)
        yield start


def _quoted(
    texts: list[bytes | None],
    calls: list[bytes],
    search: Callable[[list[bytes], list[bytes]], Iterator[int]],
) -> _Quotes:
    """Look for each text in its call."""
    sizes = [*map(length_hint, texts, repeat(_NONE))]
    wanted = [*filter(None, texts)]
    searched = [*compress(calls, texts)]
    starts = [*search(wanted, searched)]
    is_in_call = [*map(bytes.startswith, searched, wanted, starts)]
    others = compress(wanted, map(not_, is_in_call))
    return _Quotes(sizes, starts, is_in_call, [*map(_copy_of, others)])


class _Quote(NamedTuple):
    size: int
    start: int = 0
    copy: bytes | None = None

    def text_in(self, call: bytes) -> bytes | None:
        """Return the text, or its first `MAX_COPIED` bytes if only those are kept."""
        if self.size == _NONE:
            return None
        return call[self.start : self.start + self.size] if self.copy is None else self.copy


def _each_of(quotes: _Quotes) -> Iterator[_Quote]:
    places = zip(quotes.starts, quotes.is_in_call, strict=True)
    copies = iter(quotes.copies)
    for size in quotes.sizes:
        if size <= 0:
            yield _Quote(size)
        else:
            start, is_in_call = next(places)
            yield _Quote(size, start, None if is_in_call else next(copies))


class BlockReader:
    """Joins a block with the entries of its slots."""

    def __init__(self, sealed: SealedBlock) -> None:
        self.slots = range(sealed.first, sealed.end)
        block: Block = msgpack_decoder(Block).decode(sealed.data)
        self._block = block
        self._changes = [
            *zip(block.names, _each_of(block.keys), _each_of(block.values), strict=False)
        ]

    def unix_time(self, slot: int) -> int:
        """Return the leader's clock in milliseconds, or 0 if the log does not have it."""
        return self._block.unix_times[self.slots.index(slot)]

    def applied(self, slot: int, commands: Sequence[bytes]) -> list[Applied]:
        """Return what each call of this slot has done."""
        block = self._block
        entry = self.slots.index(slot)
        first = sum(block.call_counts[:entry])
        position = sum(block.change_counts[:first])
        calls: list[Applied] = []
        for index in range(first, first + block.call_counts[entry]):
            timer = block.timers.get(index)
            call = commands[index - first] if timer is None else timer.call
            end = position + block.change_counts[index]
            changes = [_change_in(call, *change) for change in self._changes[position:end]]
            position = end
            verdict, is_repeated = block.statuses[index]
            steps = block.steps.get(index, [])
            calls.append(Applied(verdict, is_repeated, block.callers[index], changes, steps, timer))
        return calls


def _change_in(call: bytes, name: str, key: _Quote, value: _Quote) -> ObjectChange:
    text = value.text_in(call)
    is_cut = text is not None and len(text) < value.size
    return ObjectChange(name, key.text_in(call), value.size if is_cut else text)
