"""The conformance suite for a store: the contract of a node's storage, clause by clause.

A store holds one state, as bytes, in a directory of a `paxos.durable.disk.Disk`. Its contract:

1. `create` creates a store that holds the initial state. The store becomes visible atomically.
   `create` refuses to overwrite an existing store, and `open` never creates one.
2. Only one process at a time can have the store open. Its lock is released when that process exits.
3. `save` returns once the state is on stable storage. After a crash at any point, the store holds
   either the last acknowledged state or the one that was being saved, and `open` succeeds.
4. `open` finishes with a write. The state that it returns is on stable storage, even if it was read
   from a cache that had never been flushed.
5. A failed save is final: the store refuses further calls until it is reopened. A failed sync is
   never retried, and a short read or write never counts as a success.
6. Damage to acknowledged data either loses nothing, or makes `open` raise a fault without changing
   anything. `open` never falls back to an older state.
7. If the disk or a file is faulty, the store raises one of `faults` and nothing else, and closes
   all files.

The disk model: a sector is written atomically, writes may be reordered until a sync returns, and
damage never restores old content. `paxos.proof.sim.disk_state` has the details.
"""

import errno
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random

import pytest

from paxos.proof.sim.disk_state import SECTOR_BYTES, DiskState, Drawn
from paxos.proof.sim.simulated_disk import FailingCall, SimulatedDisk
from paxos.testing._contract import ContractError, check, short
from paxos.testing._store_bench import (
    Acceptable,
    CrashOutcome,
    Failed,
    StoreBench,
    StoreUnderTest,
)

__all__ = ["StoreSuite", "StoreUnderTest"]

each_error = pytest.mark.parametrize(
    "error", [errno.EIO, errno.ENOSPC, errno.EINTR], ids=["EIO", "ENOSPC", "EINTR"]
)


class StoreSuite(StoreBench):
    """Conformance tests for a store. Subclass it, and implement `create` and `open`.

    `faults` and `misuse` list your exception classes, and `state_bytes` is the size of the saved
    states. `power_cuts_at_most`, `flip_every` and `histories` control how thorough the tests are.
    """

    # With a working disk: create, save, open, close, and locking.

    def test_a_new_store_holds_the_initial_state(self) -> None:
        """`open` finds the store that `create` created."""
        self.require(self.created().state, self._initial, "Created.")

    def test_what_was_saved_last_is_there_when_it_is_opened_again(self) -> None:
        """A save replaces the previous state, whether that was longer, shorter or empty."""
        disk = self.created()
        for state in (self.filled("a"), b"short", b"", self.filled("b"), b"\0", self.filled("c")):
            store = self.open(disk)
            store.save(state)
            scenario = f"save({short(state)}) returned"
            check(store.state == state, f"{scenario}, and the state is {short(store.state)}")
            store.close()
            self.require(disk.state, {state: "saved last"}, f"{scenario}.")

    def test_many_saves_in_one_life_end_with_the_last(self) -> None:
        """Repeated saves do not exhaust any resource."""
        disk = self.created()
        store = self.open(disk)
        for number in range(50):
            store.save(b"%d" % number)
        store.close()
        self.require(disk.state, {b"49": "saved last"}, "50 states were saved.")

    def test_create_leaves_a_store_alone(self) -> None:
        """A second `create` is refused, whether or not a state was ever saved."""
        for disk in (self.created(), self.disk_with("a")):
            held = self.look(disk.state, "Created.")
            create = partial(self.create, disk, self.filled("x"))
            self.require_misuse("create, where there is a store,", create)
            check(disk.open_handles == 0, "create was refused, and left files open")
            after = self.look(disk.state, "create was refused.")
            check(after == held, "create was refused, but the store is not what it was")

    def test_open_never_creates(self) -> None:
        """A lost store must not be mistaken for a new one."""
        empty = SimulatedDisk()
        empty_directory = SimulatedDisk()
        empty_directory.make_dir(self.folder)
        for disk in (empty, empty_directory):
            before = disk.state
            self.require_fault("open, where there is no store,", partial(self.open, disk))
            check(disk.state == before, "open found no store, and changed the disk")
            check(disk.open_handles == 0, "open found no store, and left files open")

    def test_only_one_process_has_the_store_open(self) -> None:
        """Two processes that share a store would break each other's promises."""
        disk = self.created()
        store = self.open(disk)
        before = disk.state
        self.require_fault("open, while the store is open,", lambda: self.open(disk))
        check(disk.state == before, "open was refused, and changed the disk")
        store.save(self.filled("a"))
        store.close()
        self.require(disk.state, {self.filled("a"): "saved last"}, "Opened twice.")

    def test_a_store_is_free_again_when_its_process_is_gone(self) -> None:
        """The lock is released when the process closes the store or is killed."""
        disk = self.created()
        self.open(disk).close()
        check(disk.open_handles == 0, "close left files open")
        self.open(disk)
        disk.kill()
        self.open(disk).close()
        check(disk.open_handles == 0, "close left files open")

    def test_a_closed_store_takes_nothing(self) -> None:
        """A closed store rejects saves, because another process may have opened it since."""
        disk = self.created()
        store = self.open(disk)
        store.close()
        before = disk.state
        self.require_misuse("save, on a closed store,", lambda: store.save(self.filled("x")))
        check(disk.state == before, "save on a closed store was refused, and changed the disk")

    # Crashes. No acknowledged state is lost, whenever the crash occurs and whatever was unsynced.

    def test_a_save_that_returned_survives_a_power_cut(self) -> None:
        """A saved state survives the loss of everything that is unsynced when `save` returns."""
        disk = self.created()
        store = self.open(disk)
        for letter in "abcab":
            store.save(self.filled(letter))
            acknowledged = {self.filled(letter): "acknowledged"}
            self.require_after_power_cuts(disk.state, acknowledged, "save returned.")

    def test_a_crash_during_a_save_leaves_the_old_state_or_the_new_one(self) -> None:
        """`open` must not fail: a torn write is not corruption."""
        for before in (self.created(), self.disk_with("o"), self.disk_with("x", "o")):
            crashes, acceptable = self._crashes_of_a_save(before)
            for crash in crashes:
                self.require(crash.state, acceptable, crash)

    def test_a_new_store_survives_a_power_cut(self) -> None:
        """The file's content, its directory entry and the directory itself are all durable."""
        self.require_after_power_cuts(self.created().state, self._initial, "create returned.")

    def test_a_crash_during_create_leaves_a_whole_store_or_none(self) -> None:
        """After a crash, either the store holds the initial state or `create` can be retried."""
        for crash in self._crashes_of_create():
            self._require_whole_or_none(crash.state, crash)

    def test_opening_ends_with_a_write(self) -> None:
        """The state that `open` returns is on stable storage, even if it was never synced before.

        After a failed sync, the page cache can hold data that the kernel will never write, so
        another sync is not enough.
        """
        crashes, acceptable = self._crashes_of_a_save(self.disk_with("x", "o"))
        for crash in crashes:
            if crash.before is None:  # a killed process, which leaves unsynced data in the cache
                self._require_durable_after_open(crash.state, acceptable, crash)
        for failed in self._failing_saves(errno.EIO):
            if failed.fault is not None:
                scenario = f"save raised {failed.fault!r}."
                self._require_durable_after_open(failed.disk.state, self._old_or_new, scenario)
        for crash in self._crashes_of_create():
            # Only if the process was killed, and late enough that the store exists.
            if crash.before is None and self.look(crash.state, crash) is not None:
                self._require_durable_after_open(crash.state, self._initial, crash)

    def test_a_second_crash_during_opening_costs_nothing_more(self) -> None:
        """A crash during a save, followed by another during `open`, loses no acknowledged state."""
        checked: set[DiskState] = set()
        crashes, acceptable = self._crashes_of_a_save(self.disk_with("x", "o"))
        for crash in self.some(crashes):
            disk = SimulatedDisk(crash.state)
            with disk.recorded() as record:
                found = self.require_opened(disk, acceptable, crash).state
            for second_crash in self.crashes("the opening that followed", record):
                if second_crash.state not in checked:
                    checked.add(second_crash.state)
                    self.require(second_crash.state, acceptable, f"{crash}\n{second_crash}")
            returned = {found: "what open had returned"}
            self.require_after_power_cuts(disk.state, returned, f"{crash}\nopen returned.")

    def test_two_saves_that_were_cut_off_never_pass_for_one(self) -> None:
        """Parts of two interrupted saves must not look like one complete write."""
        crashes, acceptable = self._crashes_of_a_save(self.disk_with("x", "o"), self.filled("p"))
        self._require_next_save(crashes, acceptable)

    def test_no_history_of_crashes_loses_what_was_acknowledged(self) -> None:
        """No acknowledged state is lost in a random sequence of saves, crashes and disk errors."""
        for seed in range(self.histories):
            rng = Random(seed)  # noqa: S311 - must be reproducible
            self._run_history(rng, f"In the history of seed {seed}")

    # Failures. Each disk call fails in turn. The action succeeds or raises, and loses nothing.

    @each_error
    def test_a_save_whose_disk_fails_is_done_or_raises_a_fault(self, error: int) -> None:
        """A failed `save` leaves the old state or the new one, and a successful one the new.

        A failed write may have written part of its data.
        """
        for written in (0, SECTOR_BYTES, self.state_bytes // 2):
            for failed in self._failing_saves(error, written):
                self._require_done_or_fault(failed.disk, failed.fault, failed.how)

    def test_a_failed_sync_is_final(self) -> None:
        """`save` must not retry a failed sync, because the kernel may have dropped the data."""
        for failed in self._failing_saves(errno.EIO):
            if failed.call.method in {"sync", "sync_folder"}:
                check(failed.fault is not None, f"{failed.how} save raised no fault")

    def test_after_a_save_that_failed_the_store_takes_no_more(self) -> None:
        """After a failed save, the store rejects further saves, even if the disk recovers."""
        for failed in self._failing_saves(errno.EIO):
            if failed.fault is None:
                continue
            before = failed.disk.state
            what = f"{failed.how} The disk works again, and save"
            self.require_fault(what, partial(failed.subject.save, self.filled("x")))
            check(failed.disk.state == before, f"{what} changed the disk")
            failed.subject.close()
            check(failed.disk.open_handles == 0, f"{failed.how} Then close left files open")

    @pytest.mark.parametrize("taken", [SECTOR_BYTES, 100], ids=["512-bytes", "100-bytes"])
    def test_a_write_that_takes_less_than_all_is_noticed(self, taken: int) -> None:
        """After a short write, `save` and `create` write the rest or raise a fault."""
        scenario = f"Each write took {taken} bytes."
        disk = self.disk_with("o")
        store = self.open(disk)
        disk.taken_by_a_write = taken
        fault = self.attempt(f"{scenario} save", lambda: store.save(self.filled("n")))
        self._require_done_or_fault(disk, fault, scenario)

        disk = SimulatedDisk()
        disk.taken_by_a_write = taken
        fault = self.attempt(f"{scenario} create", lambda: self.create(disk, self.filled("i")))
        disk.taken_by_a_write = None
        self._require_created_or_fault(disk, fault, scenario)

    @pytest.mark.parametrize("given", [SECTOR_BYTES, 100, 0])
    def test_a_read_that_gives_less_than_all_is_noticed(self, given: int) -> None:
        """After a short read, `open` reads the rest or raises a fault."""
        disk = self.disk_with("x", "o")
        disk.given_by_a_read = given
        scenario = f"Each read returned {given} bytes."
        opened: list[StoreUnderTest] = []
        fault = self.attempt(f"{scenario} open", lambda: opened.append(self.open(disk)))
        if fault is None:
            check(
                opened[0].state == self.filled("o"), f"{scenario} Then open returned another state"
            )
        else:
            check(disk.open_handles == 0, f"{scenario} open raised {fault!r}, and left files open")

    @each_error
    def test_an_opening_whose_disk_fails_loses_nothing(self, error: int) -> None:
        """`open` returns the state, or raises a fault and closes all files."""
        held = {self.filled("o"): "acknowledged"}
        before = self.disk_with("x", "o").state
        for failed in self.failing(before, lambda disk: self.open(disk).close(), error):
            if failed.fault is not None:
                check(failed.disk.open_handles == 0, f"{failed.how} Then open left files open")
            self.require(failed.disk.state, held, failed.how)
            self.require_after_power_cuts(failed.disk.state, held, failed.how)

    @each_error
    def test_a_create_whose_disk_fails_leaves_a_whole_store_or_none(self, error: int) -> None:
        """If `create` fails, either the store is complete or `create` can be retried."""
        initial = self.filled("i")
        empty = SimulatedDisk().state
        for failed in self.failing(empty, lambda disk: self.create(disk, initial), error):
            self._require_created_or_fault(failed.disk, failed.fault, failed.how)

    # Damage. `open` either loses nothing or raises a fault. It never returns an older state.

    @pytest.mark.parametrize("bits", [0xFF, 0x01], ids=["all-bits", "one-bit"])
    def test_no_damaged_byte_goes_unnoticed(self, bits: int) -> None:
        """Corrupting any byte of any file must raise an error or leave the state intact."""
        state, expected = self.saved()
        for path, offset in self._offsets(state):
            scenario = f"Bit rot changed byte {offset} of {path}."
            self._require_right_or_fault(state.flip(path, offset, bits), expected, scenario)

    @pytest.mark.parametrize("content", [bytes(SECTOR_BYTES), b"\xff" * SECTOR_BYTES],
                             ids=["zeros", "ones"])  # fmt: skip
    def test_no_damaged_sector_goes_unnoticed(self, content: bytes) -> None:
        """An unreadable sector either raises a fault or loses nothing."""
        state, expected = self.saved()
        for path, offset in self.sectors(state):
            size = len(state.content(path))
            damaged = state.damage(path, offset, content[: size - offset])
            scenario = f"Bit rot destroyed the sector at byte {offset} of {path}."
            self._require_right_or_fault(damaged, expected, scenario)

    def test_no_misplaced_sector_goes_unnoticed(self) -> None:
        """A sector that was written to the wrong offset either raises a fault or loses nothing.

        Old content at the same offset does not count as damage: nothing in the file can reveal a
        lost write.
        """
        disk = self.disk_with("x")
        store = self.open(disk)
        with disk.recorded() as record:
            store.save(self.filled("n"))
            store.close()
        expected = {self.filled("n"): "acknowledged"}
        for path in disk.state.paths:
            versions = [_sectors_of(state, path) for state in record.moments if path in state.paths]
            current = _sectors_of(disk.state, path)
            for target, overwritten in enumerate(current):
                old_contents = {sectors[target] for sectors in versions if target < len(sectors)}
                for source, content in enumerate(current):
                    if content in old_contents or len(content) != len(overwritten):
                        continue
                    damaged = disk.state.damage(path, target * SECTOR_BYTES, content)
                    scenario = f"Sector {source} of {path} was written to sector {target}, too."
                    self._require_right_or_fault(damaged, expected, scenario)

    def test_damage_after_a_write_that_was_cut_off_brings_back_nothing_older(self) -> None:
        """`open` returns the acknowledged state or the one being saved, or raises a fault."""
        disk = self.disk_with("x", "o")
        store = self.open(disk)
        moments = disk.moments_of(partial(store.save, self.filled("n")))
        torn = [state.flush() for state in moments[1:-1]]
        first_middle_last = sorted({0, len(torn) // 2, len(torn) - 1})
        for index in first_middle_last:
            state = torn[index]
            for path, offset in self._offsets(state):
                scenario = f"A save was interrupted, and bit rot changed byte {offset} of {path}."
                self._require_right_or_fault(state.flip(path, offset), self._old_or_new, scenario)

    def test_what_was_found_sound_stays_sound(self) -> None:
        """Damage that `open` tolerates causes no loss later, in a crash or after a save."""
        state, expected = self.saved()
        for path, offset in self.sectors(state):
            damaged = state.flip(path, offset)
            scenario = f"Bit rot changed byte {offset} of {path}."
            if self.require(damaged, expected, scenario, or_fault=True) is None:
                continue  # `open` did not tolerate this damage
            disk = SimulatedDisk(damaged)
            with disk.recorded() as record:
                store = self.require_opened(disk, expected, scenario)
            for crash in self.some(self.crashes("the opening", record)):
                self.require(crash.state, expected, f"{scenario} {crash}")
            store.save(self.filled("z"))
            saved = {self.filled("z"): "acknowledged"}
            self.require_after_power_cuts(disk.state, saved, f"{scenario} A save returned.")

    def test_a_file_of_another_length_gives_no_other_state(self) -> None:
        """A truncated or extended file either raises a fault or loses nothing."""
        state, expected = self.saved()
        for path in state.paths:
            content = state.content(path)
            for size in _other_sizes(len(content)):
                resized = content[:size].ljust(size, b"\0")
                scenario = f"{path} of {len(content)} bytes became one of {size}."
                self._require_right_or_fault(state.with_content(path, resized), expected, scenario)

    @pytest.mark.parametrize("content", [b"", bytes(8192), b"my diary\n" * 1000],
                             ids=["empty", "zeros", "a-diary"])  # fmt: skip
    def test_somebody_elses_files_are_a_fault_and_left_alone(self, content: bytes) -> None:
        """Neither `open` nor `create` modifies files that do not belong to the store."""
        state, _ = self.saved()
        for path in state.paths:
            state = state.with_content(path, content)
        disk = SimulatedDisk(state)
        for what, action in (
            ("open", lambda: self.open(disk)),
            ("create", lambda: self.create(disk, self.filled("i"))),
        ):
            refusal = self.attempt(what, action, (*self.faults, *self.misuse))
            scenario = f"The directory held unrelated files, and {what}"
            check(refusal is not None, f"{scenario} accepted them")
            check(_contents(disk.state) == _contents(state), f"{scenario} changed them")
            check(disk.open_handles == 0, f"{what} failed, and left files open")

    def test_a_lost_file_is_a_fault_or_costs_nothing(self) -> None:
        """A missing file either raises a fault or loses nothing, and is not silently recreated."""
        state, expected = self.saved()
        for path in state.paths:
            self._require_right_or_fault(state.without(path), expected, f"{path} was lost.")
        nothing = state.without(self.folder)
        check(nothing != state, f"the store is not in {self.folder}")
        disk = SimulatedDisk(nothing)
        self.require_fault("open, on a missing directory,", lambda: self.open(disk))
        check(disk.state == nothing, "The directory was missing, and open changed the disk")

    # Checks that several tests share.

    @property
    def _initial(self) -> dict[bytes, str]:
        return {self.filled("i"): "the initial one"}

    @property
    def _old_or_new(self) -> Acceptable:
        return {self.filled("o"): "acknowledged", self.filled("n"): "being saved"}

    def _crashes_of_create(self) -> list[CrashOutcome]:
        disk = SimulatedDisk()
        with disk.recorded() as record:
            self.create(disk, self.filled("i"))
        return self.crashes("create", record)

    def _crashes_of_a_save(
        self, disk: SimulatedDisk, state: bytes | None = None
    ) -> tuple[list[CrashOutcome], Acceptable]:
        """Return every possible crash during a save, and the acceptable states afterward."""
        state = self.filled("n") if state is None else state
        store = self.open(disk)
        acceptable = {store.state: "acknowledged", state: "being saved"}
        with disk.recorded() as record:
            store.save(state)
        store.close()
        return self.crashes("save", record), acceptable

    def _require_next_save(self, crashes: list[CrashOutcome], acceptable: Acceptable) -> None:
        """Reopen the store after some of these crashes, and crash again during the next save."""
        for first in self.some(crashes):
            disk = SimulatedDisk(first.state)
            store = self.require_opened(disk, acceptable, first)
            expected = {store.state: "what open had returned", self.filled("n"): "being saved"}
            with disk.recorded() as record:
                store.save(self.filled("n"))
            for second in self.crashes("the next save", record):
                self.require(second.state, expected, f"{first}\n{second}")

    def _require_durable_after_open(
        self, state: DiskState, acceptable: Acceptable, scenario: object
    ) -> None:
        disk = SimulatedDisk(state)
        store = self.require_opened(disk, acceptable, scenario)
        returned = {store.state: "what open had returned"}
        self.require_after_power_cuts(
            disk.state, returned, f"{scenario}\nThen the store was opened."
        )

    def _require_whole_or_none(self, state: DiskState, scenario: object) -> None:
        disk = SimulatedDisk(state)
        if self.require(state, self._initial, scenario, or_fault=True) is not None:
            what = f"{scenario}\nThen there was a store, and create"
            self.require_misuse(what, lambda: self.create(disk, self.filled("x")))
            self.require(disk.state, self._initial, f"{what} was refused.")
            return
        scenario = f"{scenario}\nThen there was no store, and create was called again."
        try:
            self.create(disk, self.filled("a"))
        except Exception as error:
            raise ContractError(f"{scenario} It raised {error!r}") from error
        self.require(disk.state, {self.filled("a"): "the initial one"}, scenario)

    def _run_history(self, rng: Random, where: str) -> None:
        """Open the store many times on one disk, and stop or crash it in a random way each time."""
        disk = self.created()
        acceptable = self._initial
        for run in range(20):
            scenario = f"{where}, in run {run}:"
            with disk.recorded() as record:
                store = self.require_opened(disk, acceptable, scenario)
            if rng.random() < 0.2:  # crash at some moment of the opening
                _crash(disk, rng, record.moments)
                continue
            acceptable = {store.state: "what open had returned"}
            for number in range(rng.randrange(3)):
                state = b"%d of life %d" % (number, run)
                store.save(state)
                acceptable = {state: "acknowledged"}
            if rng.random() < 0.2:  # stop cleanly
                store.close()
                continue
            last_state = self.filled(chr(ord("a") + run))  # a different letter in each run
            was_acknowledged = self._crash_around_save(disk, partial(store.save, last_state), rng)
            if was_acknowledged:  # no earlier state may come back
                acceptable = {}
            acceptable[last_state] = "being saved when the previous run crashed"

    def _crash_around_save(
        self, disk: SimulatedDisk, save: Callable[[], None], rng: Random
    ) -> bool:
        """Crash during a save, or after one that may fail. Return whether it was acknowledged."""
        if rng.random() < 0.5:
            _crash(disk, rng, disk.moments_of(save))
            return False
        disk.fault = FailingCall(rng.randrange(10), errno.EIO)
        fault = self.attempt("save", save)
        disk.fault = None
        _crash(disk, rng, [disk.state])
        return fault is None

    def _failing_saves(self, error: int, written: int = 0) -> Iterator[Failed]:
        """Repeat a save once for each disk call that it makes, with that call failing."""

        def opened(disk: SimulatedDisk) -> StoreUnderTest:
            disk.taken_by_a_failing_write = written
            return self.open(disk)

        before = self.disk_with("o").state
        return self.failing(before, lambda store: store.save(self.filled("n")), error, opened)

    def _require_done_or_fault(
        self, disk: SimulatedDisk, fault: Exception | None, scenario: str
    ) -> None:
        acceptable: Acceptable
        if fault is None:
            acceptable = {self.filled("n"): "being saved"}
            scenario += " save returned."
        else:
            acceptable = self._old_or_new
            scenario += f" save raised {fault!r}."
        self.require(disk.state, acceptable, scenario)
        self.require_after_power_cuts(disk.state, acceptable, scenario)

    def _require_created_or_fault(
        self, disk: SimulatedDisk, fault: Exception | None, scenario: str
    ) -> None:
        check(disk.open_handles == 0, f"{scenario} Then create left files open")
        if fault is None:
            self.require_after_power_cuts(disk.state, self._initial, f"{scenario} create returned.")
        else:
            self._require_whole_or_none(disk.state, scenario)

    def _offsets(self, state: DiskState) -> Iterator[tuple[Path, int]]:
        """Yield a sample of offsets in each file, including the first and last of each sector."""
        for path in state.paths:
            size = len(state.content(path))
            offsets = set(range(0, size, self.flip_every))
            offsets.update(range(0, size, SECTOR_BYTES))
            offsets.update(range(SECTOR_BYTES - 1, size, SECTOR_BYTES))
            for offset in sorted(offsets):
                yield path, offset

    def _require_right_or_fault(
        self, damaged: DiskState, expected: Acceptable, scenario: str
    ) -> None:
        disk = SimulatedDisk(damaged)
        if self.require(damaged, expected, scenario, or_fault=True) is None:
            self.attempt("open", lambda: self.open(disk))
            check(_contents(disk.state) == _contents(damaged), f"{scenario} open changed a file")
            check(disk.open_handles == 0, f"{scenario} open raised a fault, and left files open")


def _crash(disk: SimulatedDisk, rng: Random, moments: list[DiskState]) -> None:
    """Crash in a random way at one of these moments."""
    disk.state = rng.choice(moments)
    if rng.random() < 0.5:
        disk.kill()
    else:
        disk.power_cut(Drawn(rng))


def _contents(state: DiskState) -> dict[Path, bytes]:
    return {path: state.content(path) for path in state.paths}


def _sectors_of(state: DiskState, path: Path) -> list[bytes]:
    content = state.content(path)
    offsets = range(0, len(content), SECTOR_BYTES)
    return [content[offset : offset + SECTOR_BYTES] for offset in offsets]


def _other_sizes(size: int) -> list[int]:
    """Return the sizes around each sector boundary of a file and around its end, and two more."""
    sizes = {size + SECTOR_BYTES, size + 100_000}
    for boundary in (*range(0, size + 1, SECTOR_BYTES), size):
        sizes.update((max(0, boundary - 1), boundary, boundary + 1))
    return sorted(sizes)
