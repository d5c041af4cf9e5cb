"""The test harness for a store: a simulated disk, crashes, and checks of what survives them.

`StoreBench` has the two methods that you implement, and the settings that control thoroughness. It
also has the check that every test uses: open the store on a given disk, and compare its state with
the acceptable ones.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, ClassVar, NamedTuple, Protocol

from paxos.durable import Disk
from paxos.errors import FaultError, MisuseError
from paxos.proof.sim.disk_state import SECTOR_BYTES, DiskState
from paxos.proof.sim.simulated_disk import DiskCall, FailingCall, Record, SimulatedDisk
from paxos.testing._contract import ContractError, check, short


class StoreUnderTest(Protocol):
    """The interface that the suite requires of an open store, such as `paxos.durable.Store`."""

    @property
    def state(self) -> bytes:
        """The state that was last saved, or found by `open`."""
        ...

    def save(self, state: bytes) -> None:
        """Save a state, and return once it is on stable storage."""
        ...

    def close(self) -> None:
        """Close the store, and release its lock."""
        ...


Acceptable = Mapping[bytes, str]
"""The acceptable states, each with a short reason."""


class CrashOutcome(NamedTuple):
    """The state of a disk after a crash, and what led to it."""

    state: DiskState
    how: object
    """A description of the crash or, for a power cut, of the event before it."""

    before: DiskState | None = None
    """The disk just before a power cut. None for a killed process, which loses no data."""

    def __str__(self) -> str:
        if self.before is None:
            return str(self.how)
        lost = what_was_lost(self.before, self.state)
        return f"{self.how} Then the power was cut (lost: {lost})."


class Failed(NamedTuple):
    """The result of an action during which one disk call failed. Later calls succeed."""

    subject: Any
    """The object that performed the action, such as a store."""

    call: DiskCall
    how: str
    disk: SimulatedDisk
    fault: Exception | None
    """The fault that the action raised, or None if it returned."""


class StoreBench:
    """The methods that you implement, and the helpers that the suite's tests share."""

    folder: ClassVar[Path] = Path("/store")
    """The store's directory. It does not exist yet, but its parent does."""

    faults: ClassVar[tuple[type[Exception], ...]] = (FaultError,)
    """The exceptions that the store may raise for a faulty disk or file."""

    misuse: ClassVar[tuple[type[Exception], ...]] = (MisuseError,)
    """The exceptions that the store raises for a caller's error."""

    state_bytes: ClassVar[int] = 3000
    """The size of the saved states. The more sectors they fill, the more can go wrong."""

    power_cuts_at_most: ClassVar[int] = 64
    """The maximum number of power cut outcomes to try at each point in time."""

    flip_every: ClassVar[int] = 61
    """The distance between the bytes that are damaged. 1 is exhaustive, but slow."""

    histories: ClassVar[int] = 10
    """The number of random histories to run."""

    def create(self, disk: Disk, initial: bytes) -> None:
        """Create a store in `folder` that holds the state `initial`."""
        raise NotImplementedError("a StoreSuite needs a method create(self, disk, initial)")

    def open(self, disk: Disk) -> StoreUnderTest:
        """Open the store in `folder` for exclusive use."""
        raise NotImplementedError("a StoreSuite needs a method open(self, disk)")

    def filled(self, letter: str) -> bytes:
        """Return a state that is filled with this letter and running offsets."""
        word_count = self.state_bytes // 8 + 1
        words = [b"%s%07d" % (letter.encode(), number) for number in range(word_count)]
        return b"".join(words)[: self.state_bytes]

    def created(self) -> SimulatedDisk:
        """Return a disk with a store that holds the initial state."""
        disk = SimulatedDisk()
        self.create(disk, self.filled("i"))
        return disk

    def disk_with(self, *letters: str) -> SimulatedDisk:
        """Return a disk with a closed store to which these states were saved."""
        disk = self.created()
        store = self.open(disk)
        for letter in letters:
            store.save(self.filled(letter))
        store.close()
        return disk

    def saved(self) -> tuple[DiskState, Acceptable]:
        """Return a fully synced disk for corruption tests, and the state that its store holds."""
        state = self.disk_with("o", "n").state.flush()
        check(state.paths, "the store created no files")
        return state, {self.filled("n"): "acknowledged"}

    def sectors(self, state: DiskState) -> Iterator[tuple[Path, int]]:
        """Yield the offset of each sector of each file."""
        for path in state.paths:
            size = len(state.content(path))
            for offset in range(0, size, SECTOR_BYTES):
                yield path, offset

    def look(self, state: DiskState, how: object) -> bytes | None:
        """Return the state of the store on this disk, or None if `open` raises a fault."""
        found: list[bytes] = []

        def read_state() -> None:
            store = self.open(SimulatedDisk(state))
            found.append(store.state)
            store.close()

        fault = self.attempt(f"{how}\nopen", read_state)
        if fault is not None:
            return None
        return found[0]

    def require(
        self, state: DiskState, acceptable: Acceptable, how: object, *, or_fault: bool = False
    ) -> bytes | None:
        """Return the store's state. Raises `ContractError` if it is not acceptable."""
        found = self.look(state, how)
        if found is None and or_fault:
            return None
        if found not in acceptable:
            raise ContractError(f"{how}\n{_mismatch(found, acceptable, or_fault=or_fault)}")
        return found

    def require_opened(
        self, disk: SimulatedDisk, acceptable: Acceptable, how: object
    ) -> StoreUnderTest:
        """Open and return the store. Raises `ContractError` if its state is not acceptable."""
        try:
            store = self.open(disk)
        except Exception as error:
            raise ContractError(f"{how}\nBut open raised {error!r}") from error
        if store.state not in acceptable:
            raise ContractError(f"{how}\n{_mismatch(store.state, acceptable, or_fault=False)}")
        return store

    def require_after_power_cuts(
        self, state: DiskState, acceptable: Acceptable, how: object
    ) -> None:
        """Require an acceptable state after each possible power cut at this point."""
        for remaining in self.power_cuts(state):
            self.require(remaining, acceptable, CrashOutcome(remaining, how, state))

    def power_cuts(self, state: DiskState) -> Iterator[DiskState]:
        """Yield the distinct disk states that a power cut at this point can leave."""
        rng = Random(0)  # noqa: S311 - must be reproducible
        yield from dict.fromkeys(state.some_power_cuts(self.power_cuts_at_most, rng))

    def crashes(self, what: str, record: Record) -> list[CrashOutcome]:
        """Return every kill and power cut during the recorded calls, but none after the last."""
        found: dict[DiskState, CrashOutcome] = {}
        for state, call_number in zip(record.moments[:-1], record.after, strict=False):
            if call_number == 0:
                moment = f"{what}, before the first call"
            else:
                call = record.calls[call_number - 1]
                moment = f"{what}, at call {call_number} of {len(record.calls)}, {call}"
            killed = f"The process was killed during {moment}."
            found.setdefault(state, CrashOutcome(state, killed))
            stalled = f"During {moment}, the process stalled."
            for remaining in self.power_cuts(state):
                found.setdefault(remaining, CrashOutcome(remaining, stalled, state))
        return list(found.values())

    def some(self, crashes: list[CrashOutcome]) -> list[CrashOutcome]:
        """Sample at most `power_cuts_at_most / 4` of these crashes, for further testing."""
        stride = 1 + len(crashes) * 4 // self.power_cuts_at_most
        return crashes[::stride]

    def attempt(
        self,
        what: str,
        action: Callable[[], object],
        expected: tuple[type[Exception], ...] | None = None,
    ) -> Exception | None:
        """Run an action, and return the expected error that it raises, or None if it succeeds."""
        expected = expected or self.faults
        try:
            action()
        except expected as fault:
            return fault
        except Exception as error:
            names = " or ".join(cls.__name__ for cls in expected)
            raise ContractError(f"{what} raised {error!r}, not {names}") from error
        return None

    def failing(
        self,
        before: DiskState,
        action: Callable[[Any], object],
        error: int,
        subject_on: Callable[[SimulatedDisk], object] = lambda disk: disk,
    ) -> Iterator[Failed]:
        """Repeat an action once for each disk call that it makes, with that call failing.

        `error` is the call's `errno`. `subject_on` prepares the action's argument, such as an open
        store, on a fresh disk in the state `before`. Its own disk calls never fail.
        """
        healthy = SimulatedDisk(before)
        subject = subject_on(healthy)
        with healthy.recorded() as record:
            action(subject)
        for nth, call in enumerate(record.calls):
            disk = SimulatedDisk(before)
            subject = subject_on(disk)
            disk.fault = FailingCall(nth, error)
            reason = os.strerror(error)
            scenario = f"Call {nth + 1} of {len(record.calls)}, {call}, failed ({reason})."
            fault = self.attempt(f"{scenario} Then it", partial(action, subject))
            disk.fault = None
            yield Failed(subject, call, scenario, disk, fault)

    def require_fault(self, what: str, action: Callable[[], object]) -> None:
        """Raise `ContractError` unless the action raises a fault."""
        check(self.attempt(what, action) is not None, f"{what} raised no fault")

    def require_misuse(self, what: str, action: Callable[[], object]) -> None:
        """Raise `ContractError` unless the action is refused as misuse."""
        check(self.attempt(what, action, self.misuse) is not None, f"{what} was not refused")


def _mismatch(found: bytes | None, acceptable: Acceptable, *, or_fault: bool) -> str:
    """Describe how the result of `open` differs from the acceptable states."""
    expected = " or ".join(f"{short(state)}, {reason}" for state, reason in acceptable.items())
    if or_fault:
        expected += ", or a fault"
    if found is None:
        return f"Expected {expected}. But open found a fault."
    outcome = f"returned {short(found)}"
    first = next(iter(acceptable))
    if len(acceptable) == 1 and len(found) == len(first):
        offset = next(index for index in range(len(first)) if found[index] != first[index])
        outcome += f", which differs from that at byte {offset}"
    return f"Expected {expected}. But open {outcome}."


def what_was_lost(before: DiskState, after: DiskState) -> str:
    """Describe the unsynced data that was lost in a power cut."""
    lost: list[str] = []
    # `cached` is the value that a process sees, whether or not it has been synced.
    for path, cell in before.names:
        if after.lookup(path) != cell.cached:
            lost.append(f"the name {path}")
    for path in after.paths:
        file_number = after.lookup(path)
        if file_number is None or file_number >= len(before.files):
            continue
        file_before = before.files[file_number]
        file_after = after.files[file_number]
        if file_after.size.cached != file_before.size.cached:
            lost.append(f"the size of {path}")
        lost_sectors: list[int] = []
        for number, sector in enumerate(file_before.sectors):
            is_truncated = number >= len(file_after.sectors)
            if is_truncated or file_after.sectors[number].cached != sector.cached:
                lost_sectors.append(number)
        if lost_sectors:
            lost.append(f"{_describe_sectors(lost_sectors)} of {path}")
    return ", ".join(lost) or "nothing"


def _describe_sectors(numbers: list[int]) -> str:
    """Format ascending sector numbers as ranges, such as "sectors 0-3, 7"."""
    runs: list[list[int]] = []
    for number in numbers:
        if runs and runs[-1][-1] == number - 1:
            runs[-1].append(number)
        else:
            runs.append([number])
    ranges = [f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs]
    noun = "sector" if len(numbers) == 1 else "sectors"
    return f"{noun} {', '.join(ranges)}"
