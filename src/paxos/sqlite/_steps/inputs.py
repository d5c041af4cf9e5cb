"""What a statement gets from outside the database: the time, random bytes, and results. No I/O.

The leader writes them into the `Statement`, and a replay reads them from it.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from datetime import datetime
from hashlib import blake2b, shake_256
from typing import Final

from msgspec import msgpack

from paxos.sqlite._steps.changes import Statement
from paxos.sqlite._steps.parameters import plain

MAX_BLOB: Final = 1_000_000_000
"""SQLite's default limit, in bytes."""

_KEY_BYTES: Final = 10
_INTEGERS: Final = range(-(1 << 63), 1 << 63)


class MissingInputError(Exception):
    """A replay needs something that the leader has not used."""


class Inputs(ABC):
    """The inputs of one statement. The algorithms decide the effects of chosen entries."""

    _draws = 0

    @abstractmethod
    def now(self) -> datetime:
        """Return the log's time."""

    @abstractmethod
    def result(self, name: str, arguments: Sequence[object], call: Callable[[], object]) -> object:
        """Return what `call` returns on the leader."""

    @abstractmethod
    def _seed(self) -> bytes: ...

    @property
    def for_reads(self) -> Inputs:
        """Those of the statements that a function of the application runs, and no other node."""
        return self

    def random_bytes(self, size: int) -> bytes:
        """Return the result of the next `randomblob(size)`."""
        if size > MAX_BLOB:
            raise OverflowError  # which `sqlite3` reports as "string or blob too big"
        self._draws += 1
        return shake_256(self._seed() + self._draws.to_bytes(8)).digest(max(size, 1))

    def random(self) -> int:
        """Return the result of the next `random()`. As in SQLite, `abs` never fails on it."""
        return max(int.from_bytes(self.random_bytes(8), signed=True), _INTEGERS.start + 1)


class LiveInputs(Inputs):
    """Computes the inputs, and records those that are used."""

    def __init__(
        self,
        statement: Statement,
        now: datetime,
        seed: int,
        number: int,
        for_reads: Inputs | None = None,
        count: Callable[[int], object] = lambda _: None,
    ) -> None:
        """`number` distinguishes the statements that share a `seed`.

        `count` gets the size of each result that the log will store, and may raise.
        """
        self._count = count
        self._statement = statement
        self._now = now
        self._origin = (seed, number)
        self._for_reads = for_reads

    @property
    def for_reads(self) -> Inputs:
        return self._for_reads or self

    def now(self) -> datetime:
        self._statement.now = self._now
        return self._now

    def _seed(self) -> bytes:
        statement = self._statement
        if not statement.seed:
            statement.seed = blake2b(b"%d %d" % self._origin, digest_size=16).digest()
        return statement.seed

    def result(self, name: str, arguments: Sequence[object], call: Callable[[], object]) -> object:
        statement = self._statement
        if statement.results is None:
            statement.results = {}
        results = statement.results.setdefault(_key(name, arguments), [])
        results.append(False)
        result = _storable(call())
        data = msgpack.encode(result)  # because 1 == 1.0
        if len(results) == 1:
            self._count(_KEY_BYTES + len(data))
        elif data == msgpack.encode(results[-2]):
            result = results[-2]  # takes no memory, and `finish` may drop it
        else:
            self._count(len(data))
        results[-1] = result
        return result

    def finish(self) -> None:
        """Drop the results that only repeat the last one."""
        for results in (self._statement.results or {}).values():
            last = msgpack.encode(results[-1])  # because 1 == 1.0
            while len(results) > 1 and msgpack.encode(results[-2]) == last:
                results.pop()


class ReadInputs(LiveInputs):
    """The inputs of the statements that only read, and that no other node runs."""

    def result(self, name: str, arguments: Sequence[object], call: Callable[[], object]) -> object:
        del name, arguments
        return call()


class RecordedInputs(Inputs):
    """Repeats the leader's inputs."""

    def __init__(self, statement: Statement) -> None:
        self._statement = statement
        self._calls: dict[bytes, int] = {}

    def has_function(self, name: str) -> bool:
        """Whether the leader has used a function of the application under this name."""
        return any(name == known for known, _ in self._statement.functions)

    def now(self) -> datetime:
        if self._statement.now is None:
            raise MissingInputError("it reads the clock")
        return self._statement.now

    def _seed(self) -> bytes:
        if not self._statement.seed:
            raise MissingInputError("it needs random numbers")
        return self._statement.seed

    def result(self, name: str, arguments: Sequence[object], call: Callable[[], object]) -> object:
        del call
        key = _key(name, arguments)
        results = (self._statement.results or {}).get(key)
        if not results:
            raise MissingInputError(f"it calls {name}() with other arguments")
        earlier = self._calls.get(key, 0)
        self._calls[key] = earlier + 1
        result = results[min(earlier, len(results) - 1)]
        if result is False:
            raise ValueError(f"{name}() has failed on the leader")
        return result


def _key(name: str, arguments: Sequence[object]) -> bytes:
    """Identify a call by its arguments, because another query plan may reorder the calls."""
    return blake2b(msgpack.encode([name, *arguments]), digest_size=_KEY_BYTES).digest()


def _storable(result: object) -> object:
    """Return a function's result as SQLite gets it, or raise if SQLite could not take it."""
    value = plain(result)
    if isinstance(value, int) and value not in _INTEGERS:
        raise ValueError("the integer is too large for SQLite")
    if isinstance(value, str):
        value.encode()
    return value
