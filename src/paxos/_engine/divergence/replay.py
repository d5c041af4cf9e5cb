"""Compares each entry that a node applies again with the results of its first run.

Any difference stops the node before it becomes permanent, unless the operator has accepted that.
"""

from functools import cached_property
from typing import Any, Final

from msgspec import msgpack
from msgspec.structs import replace

from paxos._engine.divergence.findings import MAX_NAMES, REPLAY_MANUAL, Difference, unique
from paxos._engine.divergence.first_run import (
    Code,
    FirstRun,
    Page,
    Result,
    Sample,
    has_overridden_apply,
    result_of,
)
from paxos._engine.divergence.unsaved import UnsavedResults
from paxos._history.removed_apply import ROWS_OF_APPLY, RemovedApply, RemovedApplyError
from paxos.errors import FaultError
from paxos.log.entries import Commands, Entry
from paxos.state_machine._calls.combined import OBJECTS, OWN, Combined, components_of, own_machine
from paxos.state_machine._calls.markers import ACKNOWLEDGMENT
from paxos.state_machine._calls.sessions import Outcome, Verdict
from paxos.state_machine._declarations.effects import effect_attributes
from paxos.state_machine._disk.machine import DiskStateMachine
from paxos.state_machine._disk.stored import has_run_commands, is_ahead, rows_of
from paxos.state_machine._errors import MachineError
from paxos.state_machine._evaluation.gaps import release_schema
from paxos.state_machine._inspection.checksums import (
    DATABASE,
    Checksums,
    checksums_of,
    differing_names,
    dropped_names,
    meanings_of,
)
from paxos.state_machine._inspection.logged_calls import (
    calls_in,
    commands_of,
    may_decode,
    name_of_call,
    names_in,
    signatures_of,
    versions_of,
)
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._replica.replica import Replica, executor_of, is_at_rest
from paxos.state_machine._replica.snapshots import MAX_COMPARED
from paxos.state_machine._trust import Doubt

_NOT_DECODED: Final = (Verdict.UNKNOWN_COMMAND, Verdict.MALFORMED)


class LostCommandError(FaultError):
    """The class can no longer decode a command that has succeeded."""

    def __init__(self, name: str, where: str) -> None:
        super().__init__(
            f"this code cannot decode the command {name} {where}, so acknowledged data would be "
            "lost. The data directory is intact. Start the node with the old code, or accept the "
            "loss with accept_lost_commands = true under [divergence] in the cluster file"
        )


class ChangedReplayError(FaultError):
    """A replay has other results, or another state, than the first run."""

    def __init__(self, difference: Difference) -> None:
        super().__init__(
            f"the replay differs from the first run: {difference}. The data directory is intact. "
            "Start the old code, or run `paxos repair`, or set accept_changed_replay = true "
            f"under [divergence]. See {REPLAY_MANUAL}"
        )


class EditedTimerError(FaultError):
    """A pending timer has its arguments by position, and the positions may have changed."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"the parameters of {name} have changed, so its pending timers could get the wrong "
            "arguments. The data directory is intact. Restore the parameters. Edit them only once "
            "no timer calls that command, or `paxos status` says that all members have converted "
            "the state"
        )


class ReplayCheck:
    """Checks entries that have a recorded result, and records the results of the others.

    A result is overwritten only once its difference is resolved. Until then, going back to the old
    code ends the difference.
    """

    def __init__(
        self,
        replica: Replica[Any],
        first_run: FirstRun,
        logged: range,
        *,
        accepts_loss: bool,
        accepts_changes: bool,
        max_state_bytes: float = 2 * MAX_COMPARED,
    ) -> None:
        """`logged` has the slots after the snapshot that an earlier process may have applied."""
        self.logged = logged
        self.difference: Difference | None = None
        self.lost: dict[str, str] = {}
        """The commands that no longer decode, and where each was first found."""

        self.doubtful: dict[str, str] = {}
        """The same, if it is not known whether they ever did. Until a snapshot covers
        them, this replay may be wrong, and so is not recorded.
        """

        self.edited_timers: list[EditedTimerError] = []
        """What `check_code` would have raised, if changes were not accepted."""

        self.expected_state = first_run.page.state
        """The last sample of the first run, until `check_state` has compared it."""

        self.expected_stop_state = first_run.page.stop_state
        """The same for a large state, which the caller reads in steps: see `check_stop_state`."""

        self.compared_below = logged.start
        """Up to this slot, a sample has covered the state of the user's class."""

        self.is_unreported = False
        """Whether this process has found a difference that the caller has not reported yet."""

        self.is_replaying = True
        """Whether recorded entries are still to come. If so, call `end_entry`."""

        self.trust = executor_of(replica).trust
        self._replica = replica
        self._max_state_bytes = max_state_bytes
        self._accepts_loss = accepts_loss
        self._accepts_changes = accepts_changes
        self._short_code = _code_of(replica)
        self._old_code = first_run.code
        self._accepted_code = first_run.code or self._code
        """The class as of the last time that no difference was unresolved."""

        self._has_effects = bool(self._code.effects)
        self._expected = first_run.page.results
        self._expected_effects = first_run.page.effects
        self.recorded_below = _recorded_below(first_run.page)
        self._earlier = first_run.page.difference
        self._unsaved = UnsavedResults()
        self._is_state_in_doubt = False
        """Whether the recorded samples must stay, so that the old code can match them again."""

        has_database = isinstance(own_machine(replica.machine), DiskStateMachine)
        if has_database and has_overridden_apply(first_run):
            executor_of(replica).removed_apply = RemovedApply(logged, self._on_removed_apply)
        self.skip_to(logged.start)
        if self._earlier is not None and self._earlier.first < logged.start:
            self.difference = self._earlier  # a snapshot has made it permanent

    @property
    def _code(self) -> Code:
        """The class with which this node has started, as far as the log depends on it."""
        replica = self._replica
        if (recorded := recorded_of(replica.machine)) is not None:
            has_calls = recorded.conversion is not None
        elif executor_of(replica).switch.blueprint is None or not replica.is_blank:
            has_calls = True
        else:
            old = self._old_code
            has_calls = old is not None and bool(old.signatures or old.meanings)
        return self._code_for_calls if has_calls else self._short_code

    @cached_property
    def _code_for_calls(self) -> Code:
        machine = self._replica.machine
        commands = commands_of(machine)
        return replace(
            self._short_code,
            signatures=signatures_of(machine),
            meanings=meanings_of(machine),
            versions=versions_of(machine),
            parameters={it.name: [*it.positions.struct.__struct_fields__] for it in commands},
        )

    def check_entry(
        self, slot: int, entry: Commands[bytes], outcomes: list[Outcome]
    ) -> tuple[int, ...]:
        """Handle an entry that was just applied. Raises `LostCommandError` or `ChangedReplayError`.

        Return the indexes of its commands that have failed, as acknowledgments and markers do.
        """
        result = result_of(outcomes)
        _, failed = result
        effects = self._replica.machine.take_effects_checksum() if self._has_effects else None
        expected = self._expected.pop(slot, None)
        if expected is not None:
            self._check_rerun(slot, entry, outcomes, expected, result, effects)
            return failed
        if failed:
            self._check_first_run(slot, entry)
        if not (self.doubtful and slot in self.logged):
            self._unsaved.add_result(slot, result, effects)
        return failed

    def _check_rerun(
        self,
        slot: int,
        entry: Commands[bytes],
        outcomes: list[Outcome],
        expected: Result,
        result: Result,
        effects: int | None,
    ) -> None:
        if_unrecorded = 0 if self._accepted_code.effects == () else effects
        expected_effects = self._expected_effects.pop(slot, if_unrecorded)
        has_other_effects = (effects or 0) != (expected_effects or 0)
        if result == expected and not has_other_effects:
            return
        self._is_state_in_doubt = True
        self._unsaved.hold_correction(slot, result, effects)
        _, failed = expected
        names = self._names_in(entry)
        for index, name in names.items():
            if outcomes[index].verdict in _NOT_DECODED and index not in failed:
                self._lose(name, slot, f"in slot {slot}")
        attributes = (OBJECTS,) if has_other_effects else ()
        self._add(Difference(slot, slot, result != expected, unique(names.values()), attributes))

    def end_entry(self) -> None:
        """Finish the checks of an entry of any kind, while `is_replaying`."""
        self._record_doubts()  # or reading the state would commit it
        self.check_state()
        self._update_progress()

    def _update_progress(self) -> None:
        self.is_replaying = self._replica.applied_below < self.recorded_below
        self._record_doubts()

    @property
    def _has_records(self) -> bool:
        """Whether the rest of the log holds effects, whose replay no edit can change."""
        return recorded_of(self._replica.machine) is not None

    def _record_doubts(self) -> None:
        """After a kill, a node needs a quorum to learn that its last entries were chosen."""
        machine = self._replica.machine
        is_classic = OWN in components_of(machine) and not self._has_records
        may_refuse = self.is_replaying and is_classic and not self._accepts_changes
        reason = "the node needs a quorum to check the end of its replay" if may_refuse else ""
        self.trust.set(Doubt.UNCHECKED, reason)
        self.trust.set(Doubt.UNCHECKED_ROWS, reason if has_run_commands(machine) else "")

    def check_vote(self, slot: int, entry: Entry[bytes]) -> None:
        """Check an entry that may have run just before a crash. Raises `LostCommandError`.

        If its result was not recorded, the signatures of the class that ran last decide.
        """
        if self._has_records:
            return
        _, failed = self._expected.get(slot, (0, ()))
        for index, call in calls_in(entry).items():
            if index in failed or may_decode(self._replica.machine, call):
                continue
            name = name_of_call(call)
            if not self._was_rolled_back(name):
                self._check_signature(name, slot, f"in slot {slot}")

    def _on_removed_apply(self) -> None:
        if not self._accepts_changes:
            raise RemovedApplyError
        executor_of(self._replica).removed_apply = None
        slot = self._replica.applied_below
        self._report(Difference(slot, slot, attributes=(ROWS_OF_APPLY,)))

    def _was_rolled_back(self, name: str) -> bool:
        """Whether the class that ran last had changed this command in a version above this one.

        Calls that needed that version have failed: once it is active, this class cannot run.
        """
        if self._old_code is None:
            return False
        return self._old_code.versions.get(name, 1) > own_machine(self._replica.machine).version

    def check_code(self) -> None:
        """After a replay, check that this class can use the state.

        Raises `LostCommandError`, `EditedTimerError` or `ChangedReplayError`.
        """
        if self._code != self._old_code and not self._has_records:
            self._check_timers()
            self._check_positions()
            self._check_meanings()
            self._check_orphaned_timers()
        self._update_progress()

    def _check_meanings(self) -> None:
        old = self._accepted_code.meanings
        new = self._code.meanings
        self._add_meanings([name for name in old if name in new and old[name] != new[name]])

    def _check_orphaned_timers(self) -> None:
        machine = self._replica.machine
        if isinstance(machine, Combined):
            former = self._accepted_code.effects or ()
            new = [name for name in machine.orphaned_timers() if name in former]
            self._add_meanings([f"{name} (removed, but its timers still fire)" for name in new])

    def _add_meanings(self, names: list[str]) -> None:
        if names:
            slot = self._replica.applied_below
            self._add(Difference(slot, slot, attributes=tuple(names)))

    def _check_timers(self) -> None:
        machine = self._replica.machine
        if isinstance(machine, Combined):
            for name in machine.undecodable_timers():
                self._check_signature(name, self._replica.applied_below, "of a pending timer")

    def _check_positions(self) -> None:
        """Refuse an edit that may give the arguments of a timer to other parameters."""
        machine = self._replica.machine
        old = self._old_code
        if old is None or not isinstance(machine, Combined):
            return
        edited = {name for name in old.signatures if self._may_have_moved(name, old)}
        if not edited:
            return
        called = {name_of_call(timer.call) for timer in machine.record_host.all_timers()}
        names = sorted(edited.intersection(called).difference(self.lost))
        self.edited_timers = [EditedTimerError(name) for name in names]
        if names and not self._accepts_changes:
            raise self.edited_timers[0]

    def _may_have_moved(self, name: str, old: Code) -> bool:
        if executor_of(self._replica).switch.blueprint is not None:  # the conversion names them
            return old.signatures[name] != self._code.signatures.get(name)
        before = old.parameters.get(name, [])
        after = self._code.parameters.get(name, [])
        return any(before.index(it) != after.index(it) for it in before if it in after)

    def check_state(self) -> None:
        """Compare the state with `expected_state`, if the replica has reached its slot."""
        expected = self.expected_state
        if expected is None or expected.applied_below != self._replica.applied_below:
            return
        self.expected_state = None
        has_recorded_rows = rows_of(self._replica.machine) is not None  # those may lag
        if has_recorded_rows or not is_at_rest(self._replica):
            return
        if is_ahead(self._replica.machine):
            self._recall_changed_rows()
        components = {key.component for key in expected.checksums}
        try:
            checksums = checksums_of(self._replica.machine, components, self._max_state_bytes)
        except MachineError:  # the next snapshot reports it
            return
        self._compare(expected, checksums)

    def _recall_changed_rows(self) -> None:
        """Report changed rows again: the database still has them, but is ahead of the sample."""
        earlier = self._earlier
        if earlier is not None and DATABASE in earlier.attributes:
            self._is_state_in_doubt = True
            self._report(earlier)

    def check_stop_state(self, checksums: Checksums) -> None:
        """Compare the state at the slot of `expected_stop_state`."""
        if self.expected_stop_state is not None:
            self._compare(self.expected_stop_state, checksums)
            self.expected_stop_state = None
            self._update_progress()

    def _compare(self, expected: Sample, checksums: Checksums) -> None:
        if any(key.component == OWN and key in checksums for key in expected.checksums):
            self.compared_below = max(self.compared_below, expected.applied_below)
        names = differing_names(expected.checksums, checksums)
        names += dropped_names(expected.checksums, self._replica.machine)
        if names:
            self._is_state_in_doubt = True
            first = self._unsaved.first_correction  # the results locate it better
            if first is None:
                first = self.logged.start
            self._add(Difference(first, expected.applied_below - 1, attributes=tuple(names)))
        elif self.difference is not None and not self.difference.attributes:
            self._is_state_in_doubt = False  # only results differ

    @property
    def may_record_state(self) -> bool:
        """Whether a new sample would replace none that is still needed."""
        return not (self._is_state_in_doubt or self.is_replaying or self.doubtful)

    def record_state(self, sample: Sample) -> None:
        """Keep a sample for the next replay, if `may_record_state`."""
        if self.may_record_state:
            self._unsaved.add_state(sample)

    def record_stop_state(self, sample: Sample) -> None:
        """Keep the sample of a large state. The caller has checked `may_record_state`."""
        self._unsaved.add_stop_state(sample)

    def skip_to(self, slot: int) -> None:
        """Forget what is expected below this slot, which a snapshot has replaced."""
        self._expected = _from_slot(self._expected, slot)
        self._expected_effects = _from_slot(self._expected_effects, slot)
        if self.expected_state is not None and self.expected_state.applied_below <= slot:
            self.expected_state = None
        if self.expected_stop_state is not None and self.expected_stop_state.applied_below <= slot:
            self.expected_stop_state = None
        self._update_progress()

    def _resolve(self) -> None:
        """Accept the results of this replay, as if it had been the first run."""
        if self.difference is None:
            return
        self.difference = None
        self._is_state_in_doubt = False
        self._unsaved.accept_corrections()
        self._unsaved.forget_samples(self._replica.applied_below)

    def take_unsaved(self) -> FirstRun:
        """Return what has not been saved yet."""
        if self.doubtful:
            return self._unsaved.take(None, self.difference)
        if executor_of(self._replica).removed_apply is not None and not self._has_records:
            return self._unsaved.take(self._old_code, self.difference)  # a restart must know, too
        if self.difference is None:
            self._accepted_code = self._code
        accepted = self._accepted_code
        code = replace(self._code, meanings=accepted.meanings, effects=accepted.effects)
        return self._unsaved.take(code, self.difference)

    def _check_first_run(self, slot: int, entry: Commands[bytes]) -> None:
        if slot in self.logged:
            self.check_vote(slot, entry)
        # An acknowledgment that is only replayed does not cover what this process has found.
        is_replayed = slot in self.logged and self.is_unreported
        if ACKNOWLEDGMENT in entry.commands and not is_replayed:
            self._resolve()

    def _check_signature(self, name: str, slot: int, where: str) -> None:
        old = self._old_code
        if old is None:
            if len(self.doubtful) < MAX_NAMES:
                self.doubtful.setdefault(name, where)
        elif name in old.signatures and old.signatures[name] != self._code.signatures.get(name):
            self._lose(name, slot, where)

    def _names_in(self, entry: Commands[bytes]) -> dict[int, str]:
        """Return the calls and timers of the latest entry, by the index of their outcome."""
        names = names_in(entry)
        timers = executor_of(self._replica).fired
        for index, fired in enumerate(timers, start=len(entry.commands)):
            names[index] = name_of_call(fired.command)
        return names

    def _lose(self, name: str, slot: int, where: str) -> None:
        if not self._accepts_loss:
            raise LostCommandError(name, where)
        self._accepts_changes = True  # any later difference may follow from the loss
        self._is_state_in_doubt = True
        if len(self.lost) < MAX_NAMES:
            self.lost.setdefault(name, where)
        self._add(Difference(slot, slot, in_results=True, commands=(name,)))

    def _add(self, difference: Difference) -> None:
        if not self._accepts_changes:
            raise ChangedReplayError(difference)
        self._report(difference)

    def _report(self, difference: Difference) -> None:
        self.difference = difference.merge(self.difference)
        self.is_unreported = True


def _code_of(replica: Replica[Any]) -> Code:
    """Describe a class, without what only matters for calls that every node runs."""
    machine = replica.machine
    blueprint = executor_of(replica).switch.blueprint
    return Code(
        signatures={},
        meanings={},
        effects=tuple(each.name for each in effect_attributes(type(own_machine(machine)))),
        schema=b"" if blueprint is None else msgpack.encode(release_schema(blueprint.layout({}))),
    )


def _recorded_below(page: Page) -> int:
    """Return the slot after the last one that has a checksum."""
    sampled = [each.applied_below for each in (page.state, page.stop_state) if each is not None]
    return max([max(page.results, default=-1) + 1, *sampled])


def _from_slot[T](by_slot: dict[int, T], first: int) -> dict[int, T]:
    return {slot: value for slot, value in by_slot.items() if slot >= first}
