"""Finds the callers of a lock that may hold it open for other code.

A generator may yield inside its block, and a pool's job may return its handle. The code that goes
on then has another context, which no context variable reaches. Python has no hook for a yield or
a return, so this reads frames.
"""

import dis
from collections.abc import Iterator
from functools import lru_cache
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from types import CodeType, FrameType
from typing import Final, NamedTuple

_AFTER_A_YIELD: Final = (1, 2)
"""The two lowest bits of the argument of `RESUME`, after `yield` and `yield from`."""

_POOLS: Final = {"concurrent.futures.thread", "anyio._backends._asyncio", "trio._threads"}
"""The modules that run a blocking function on a thread for asynchronous code."""

type Caller = CallingGenerator | CallingJob


class CallingGenerator(NamedTuple):
    """A generator that was on the stack when a lock was taken."""

    frame: FrameType
    """Unlike the generator itself, this does not keep an abandoned one from being closed."""

    call: range
    """The offsets of the call or `await` that has taken the lock."""

    @property
    def has_finished(self) -> bool:
        """If so, the frame keeps the generator's variables alive."""
        return self.frame.f_generator is None

    @property
    def has_moved_on(self) -> bool:
        """Whether that call has returned, and the generator has not. Thread-safe."""
        return not self.has_finished and self.frame.f_lasti not in self.call


class CallingJob:
    """The job of a thread pool in which a lock was taken."""

    has_finished: Final = False
    """Whoever has its result may hold the lock for any time."""

    def __init__(self, frame: FrameType) -> None:
        self._frame: FrameType | None = frame

    @property
    def has_moved_on(self) -> bool:
        """Whether the job has ended. If so, this frees its variables. Thread-safe."""
        if (frame := self._frame) is not None:
            try:
                frame.clear()
            except RuntimeError:  # it is still running
                return False
            self._frame = None
        return True


def callers_of(frame: FrameType | None) -> list[Caller]:
    """Return the callers, from this frame outward, that may move on while the lock is held."""
    callers: list[Caller] = []
    while frame is not None:
        if frame.f_code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR):
            call = _call_before_a_yield(frame.f_code, frame.f_lasti)
            if call is not None:
                callers.append(CallingGenerator(frame, call))
        elif _is_job(frame):
            return callers or [CallingJob(frame)]
        frame = frame.f_back
    return callers


def _is_job(frame: FrameType) -> bool:
    is_function = not frame.f_code.co_flags & CO_COROUTINE
    outer = frame.f_back
    return is_function and outer is not None and outer.f_globals.get("__name__") in _POOLS


@lru_cache(maxsize=256)
def _call_before_a_yield(code: CodeType, offset: int) -> range | None:
    """Return the offsets of a call, or None if it enters a `with` block that has no yield."""
    listing = _Listing(code)
    end = listing.end_of_call(offset)
    handler = listing.handler_of(end)
    enters_block = handler != listing.handler_of(offset) and listing.exits_block(handler)
    if enters_block and handler not in set(listing.handlers_around_yields()):
        return None
    return range(offset, end)


class _Listing:
    """The bytecode of a generator. The body of a `with` block is what its handler covers."""

    def __init__(self, code: CodeType) -> None:
        bytecode = dis.Bytecode(code)
        self._instructions = {instruction.offset: instruction for instruction in bytecode}
        self._ranges = vars(bytecode)["exception_entries"]

    def end_of_call(self, offset: int) -> int:
        """Return the offset that follows a call, or the loop of an `await`."""
        last = max(start for start in self._instructions if start <= offset)
        instruction = self._instructions[last]
        if instruction.opname == "SEND":
            instruction = self._instructions[instruction.argval]
        return instruction.end_offset

    def handler_of(self, offset: int) -> int | None:
        for entry in self._ranges:
            if entry.start <= offset < entry.end:
                target: int = entry.target
                return target
        return None

    def exits_block(self, handler: int | None) -> bool:
        """Whether a handler is that of a `with` statement."""
        if handler is None:
            return False
        second = self._instructions[self._instructions[handler].end_offset]
        return second.opname == "WITH_EXCEPT_START"

    def handlers_around_yields(self) -> Iterator[int]:
        for offset, instruction in self._instructions.items():
            if instruction.opname == "RESUME" and (instruction.arg or 0) % 4 in _AFTER_A_YIELD:
                handler = self.handler_of(offset)
                while handler is not None:
                    yield handler
                    handler = self.handler_of(handler)
