"""Compares each entry that a node applies again with the record of its first run."""

from dataclasses import dataclass
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from paxos._engine.divergence.findings import MAX_NAMES, Difference, unique
from paxos._engine.divergence.record import Code, Deploy, Page, Result, RunRecord, Sample, result_of
from paxos._engine.divergence.rewrites import Refusing, Rewrite, Rewrites
from paxos._engine.divergence.unsaved import UnsavedRecord
from paxos.errors import FaultError
from paxos.log.entries import Commands, Entry
from paxos.state_machine._calls.composite import OBJECTS, OWN, Composite, own_machine
from paxos.state_machine._calls.markers import ACKNOWLEDGMENT
from paxos.state_machine._calls.sessions import Migrate, Outcome, Verdict, decode_requests
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._disk.stored import durable_receipts, has_run_commands, is_ahead
from paxos.state_machine._errors import MachineError
from paxos.state_machine._fingerprints.command_code import checksum_of, fingerprints_of
from paxos.state_machine._fingerprints.interface import interface_of
from paxos.state_machine._inspection.checksums import (
    DATABASE,
    Checksums,
    checksums_of,
    differing_names,
    dropped_names,
    meanings_of,
    part_names,
)
from paxos.state_machine._inspection.logged_calls import (
    calls_in,
    may_decode,
    name_of_call,
    names_in,
    signatures_of,
    versions_of,
)
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._replica.executor import is_crash
from paxos.state_machine._replica.replica import Replica, executor_of, is_at_rest
from paxos.state_machine._replica.snapshots import MAX_COMPARED
from paxos.state_machine._trust import Doubt
from paxos.state_machine._typed.effects import effect_attributes

T = TypeVar("T")

_NOT_DECODED: Final = (Verdict.UNKNOWN_COMMAND, Verdict.MALFORMED)


class LostCommandError(FaultError):
    """The class can no longer decode a command that has succeeded."""

    def __init__(self, name: str, where: str) -> None:
        super().__init__(
            f"this code cannot decode the command {name} {where}, so acknowledged data would be "
            "lost. The data directory is intact. Start the node with the old code, or accept the "
            "loss with accept_lost_commands = true under [divergence] in the cluster file"
        )


@dataclass
class _UncheckedCalls:
    """The calls that earlier replays, and this one, may have changed since the last sample."""

    earlier: Difference | None = None
    own: Difference | None = None
    answered_in_doubt: range = range(0)
    """The slots that earlier processes may have answered while their replay differed."""


class ReplayCheck:
    """Checks entries that have a recorded result, and records the results of the others.

    A result is overwritten only once its difference is resolved. Until then, going back to the old
    code ends the difference.
    """

    def __init__(
        self,
        replica: Replica[Any],
        record: RunRecord,
        logged: range,
        *,
        accepts_loss: bool,
        max_state_bytes: float = 2 * MAX_COMPARED,
        refusing: Refusing = Refusing.NOTHING,
    ) -> None:
        """`logged` has the slots after the snapshot that an earlier process may have applied."""
        self.logged = logged
        self.difference: Difference | None = None
        self.lost: dict[str, str] = {}
        """The commands that no longer decode, and where each was first found."""

        self.doubtful: dict[str, str] = {}
        """The same, if there is no record of whether they ever did. Until a snapshot covers
        them, this replay may be wrong, and so is not recorded.
        """

        self.expected_state = record.page.state
        """The last sample of the first run, until `check_state` has compared it."""

        self.expected_stop_state = record.page.stop_state
        """The same for a large state, which the caller reads in steps: see `check_stop_state`."""

        sampled_below = _sampled_below(record, logged)
        self.checks_whole_state = not logged or sampled_below >= logged.stop
        """Whether that sample covers every entry that is replayed."""

        self.equal_below = logged.start
        """Up to this slot, the replay is known to have rebuilt the state of the last process."""

        self.is_unreported = False
        """Whether this process has found a difference that the caller has not reported yet."""

        self.trust = executor_of(replica).trust
        self._replica = replica
        self._max_state_bytes = max_state_bytes
        self._accepts_loss = accepts_loss
        self._code = _code_of(replica.machine, record, logged)
        self._old_code = record.code
        self._accepted_code = record.code or self._code
        """The class as of the last time that no difference was unresolved."""

        self.rewrites = Rewrites(self._accepted_code, self._code, refusing)
        self.code_checksum = checksum_of(self._code.fingerprints)
        self._has_effects = bool(self._code.effects)
        self._expected = record.page.results
        self._expected_effects = record.page.effects
        self._known_crashes = record.page.crashes
        self.recorded_below = max(max(record.page.results, default=-1) + 1, sampled_below)
        self._ran_below = max(self.recorded_below, _last_run_below(record, logged))
        """No earlier process has applied this slot, or a later one."""

        self._edits_below = self._ran_below if self.rewrites.is_possible else 0
        self._unchecked = _UncheckedCalls(earlier=record.page.unchecked)
        self._unsaved = UnsavedRecord()
        self._is_state_in_doubt = False
        """Whether the recorded samples must stay, so that the old code can match them again."""

        self.is_replaying = True
        """Whether recorded entries are still to come. If so, call `end_entry`."""

        self.skip_to(logged.start)
        self._unchanged_page = _without_results(record.page)
        earlier = record.page.difference
        if earlier is not None and earlier.first < logged.start:
            self.difference = earlier  # a snapshot has made it permanent

    @property
    def rewrite(self) -> Rewrite | None:
        """Why the node must not serve this state, unless a peer confirms it."""
        return self.rewrites.found

    @property
    def is_provisional(self) -> bool:
        """Whether the state may still be refused, so that nothing may make it permanent."""
        return self.rewrite is not None or (self.is_replaying and self.rewrites.is_possible)

    @property
    def unchecked(self) -> Difference | None:
        """The replayed calls that may have changed, and that no sample of the state covers."""
        calls = self._unchecked
        if calls.own is None or self.is_provisional:
            return calls.earlier
        return calls.own.merge(calls.earlier)

    @property
    def code_since(self) -> int:
        """The slot from which the node has run new entries with this class."""
        deploys = self._code.deploys
        return deploys[-1].first if deploys else 0

    @property
    def runs_old_code(self) -> bool:
        """Whether this code is a rollback, or was already running in the reported slots."""
        code = self._code
        accepted = self._accepted_code
        if replace(code, deploys=code.deploys[:-1]).is_rolled_back_by(code.fingerprints):
            return True
        if (code.meanings, code.effects) != (accepted.meanings, accepted.effects):
            return False
        earlier = self._unchanged_page
        if not (self.rewrites.edited or earlier.difference or earlier.unchecked):
            return True
        reported = [each for each in (self.difference, self.unchecked) if each is not None]
        # A range without commands ends at the sample that differs, so its last slot counts.
        slots = [each.first if each.commands else each.last for each in reported]
        return all(slot >= self.code_since for slot in slots)

    def note_earlier_answers(self, answered_below: int) -> None:
        """Before the replay, note how far earlier processes may have answered calls."""
        earlier = self._unchanged_page.difference
        if earlier is not None:
            self._unchecked.answered_in_doubt = range(earlier.last + 1, answered_below)

    def code_checksum_at(self, slot: int) -> int | None:
        """Return the `code_checksum` of the class that first ran this slot, if it is known."""
        fingerprints = self._code.fingerprints_at(slot)
        return checksum_of(fingerprints) if fingerprints else None

    def other_code_since(self, slot: int) -> int:
        """Return from where other code has run up to this slot, if this class ran before, or 0."""
        return self._code.given_up_at(self._code.fingerprints, by=slot)

    def has_code_changed_since(self, slot: int, *, is_first_run: bool) -> bool:
        """Whether a command is known to be edited, added or removed since this slot's result.

        `is_first_run` means that a database ran this slot when it was new, and has kept the result,
        even if a power cut lost the record of it.
        """
        if is_first_run:
            old = self._code.fingerprints_at(slot)
        else:
            earlier = [deploy for deploy in self._code.deploys if deploy.rerun.start <= slot]
            old = earlier[-1].fingerprints if earlier else {}
        new = self._code.fingerprints
        return bool(old and new) and old != new

    def check_entry(
        self, slot: int, entry: Commands[bytes], outcomes: list[Outcome]
    ) -> tuple[int, ...]:
        """Handle an entry that was just applied. Raises `LostCommandError`.

        Return the indexes of its commands that have failed, as acknowledgments and markers do.
        """
        if slot < self._ran_below:
            self._record_calls(slot, entry)
        result = result_of(outcomes)
        _, failed = result
        effects = self._replica.machine.take_effects_checksum() if self._has_effects else None
        expected = self._expected.pop(slot, None)
        if expected is not None and self._is_binding(slot, expected, result):
            self._check_rerun(slot, entry, outcomes, expected, result, effects)
            return failed
        if failed:
            self._check_first_run(slot, entry, outcomes)
        if not (self.doubtful and slot in self.logged):
            self._unsaved.add_result(slot, result, effects)
        return failed

    def _is_binding(self, slot: int, expected: Result, result: Result) -> bool:
        """Going back restores a result that other code has only replayed, but undoes no success.

        That call may have been in flight during the deploy, and been answered afterward.
        """
        if self._old_code is None or not self.rewrites.is_rollback:
            return True
        _, failed = expected
        _, failing = result
        was_only_replayed = slot in self._old_code.deploys[-1].rerun
        return not was_only_replayed or not set(failing) <= set(failed)

    def _record_calls(self, slot: int, entry: Commands[bytes]) -> None:
        if self._has_records:
            return
        if slot < self._edits_below:
            self._record_edited_calls(slot, entry)
        if slot in self._unchecked.answered_in_doubt and self.difference is None:
            self._record_answer_in_doubt(slot, entry)

    def _record_answer_in_doubt(self, slot: int, entry: Commands[bytes]) -> None:
        """Mark a call as unchecked, because the rollback that ended a difference may change it.

        A sample from that time would not show that: the earlier calls already make it differ.
        """
        if self._names_in(entry) and not self._is_from_receipt():
            self._unchecked.own = Difference(slot, slot).merge(self._unchecked.own)

    def _is_from_receipt(self) -> bool:
        machine = self._replica.machine
        return durable_receipts(machine) is not None and not has_run_commands(machine)

    def _record_edited_calls(self, slot: int, entry: Commands[bytes]) -> None:
        names = self._names_in(entry)
        edited = self.rewrites.record_calls(slot, names.values())
        if edited is None or self._is_from_receipt():
            return
        self._unchecked.own = edited.merge(self._unchecked.own)
        if slot in self._expected:
            _, failed = self._expected[slot]
            self.rewrites.record_successes(slot, names, failed)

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
        has_crashed = any(map(is_crash, outcomes))
        self._unsaved.hold_correction(slot, result, effects, has_crashed=has_crashed)
        _, failed = expected
        _, failing = result
        if failed == failing and len(failed) < len(outcomes):
            self.rewrites.record_changed_success(slot)
        if result != expected:
            self._record_difference(slot, entry, outcomes, expected)
        if has_other_effects:
            commands = unique(self._names_in(entry).values())
            difference = Difference(slot, slot, commands=commands, attributes=(OBJECTS,))
            self._add(difference)
            self.rewrites.judge_state(difference)

    def end_entry(self) -> None:
        """Finish the checks of an entry of any kind, while `is_replaying`."""
        if self.rewrite is not None:
            self._record_doubts()  # or reading the state would commit it
        self.check_state()
        self._update_progress()

    def _update_progress(self) -> None:
        self.is_replaying = self._replica.applied_below < self.recorded_below
        if self.rewrites.edited and self._has_records and not self.rewrites.has_run_edit:
            self.rewrites.edited = set()
        self._record_doubts()

    @property
    def _has_records(self) -> bool:
        """Whether the rest of the log holds effects, whose replay no edit can change."""
        return recorded_of(self._replica.machine) is not None

    def _record_doubts(self) -> None:
        unchecked = "the node needs a quorum to check the replay of an edited command"
        self.trust.set(Doubt.UNCHECKED, unchecked if self.is_provisional else "")
        reason = ""
        if self.rewrite is not None:
            reason = f"no member has confirmed the replay: {self.rewrite.cause}"
        self.trust.set(Doubt.NEW_EDIT, reason if self.rewrites.is_new_edit else "")
        self.trust.set(Doubt.UNCONFIRMED, reason)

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

    def _was_rolled_back(self, name: str) -> bool:
        """Whether the class that ran last had changed this command in a version above this one.

        Calls that needed that version have failed: once it is active, this class cannot run.
        """
        if self._old_code is None:
            return False
        return self._old_code.versions.get(name, 1) > own_machine(self._replica.machine).version

    def check_code(self) -> None:
        """After a replay, check that this class can use the state. Raises `LostCommandError`."""
        if self._code != self._old_code and not self._has_records:
            self._check_timers()
            self._check_meanings()
            self._check_orphaned_timers()
        self._update_progress()

    def _check_meanings(self) -> None:
        old = self._accepted_code.meanings
        new = self._code.meanings
        self._add_meanings([name for name in old if name in new and old[name] != new[name]])

    def _check_orphaned_timers(self) -> None:
        machine = self._replica.machine
        if isinstance(machine, Composite):
            former = self._accepted_code.effects or ()
            new = [name for name in machine.orphaned_timers() if name in former]
            self._add_meanings([f"{name} (removed, but its timers still fire)" for name in new])

    def _add_meanings(self, names: list[str]) -> None:
        if names:
            slot = self._replica.applied_below
            difference = Difference(slot, slot, attributes=tuple(names))
            self._add(difference)
            self.rewrites.judge_meaning(difference)

    def _check_timers(self) -> None:
        machine = self._replica.machine
        if isinstance(machine, Composite):
            for name in machine.undecodable_timers():
                self._check_signature(name, self._replica.applied_below, "of a pending timer")

    def check_state(self) -> None:
        """Compare the state with `expected_state`, if the replica has reached its slot."""
        expected = self.expected_state
        if expected is None or expected.applied_below != self._replica.applied_below:
            return
        self.expected_state = None
        if not is_at_rest(self._replica):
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
        earlier = self._unchanged_page.difference
        if earlier is not None and DATABASE in earlier.attributes:
            self._is_state_in_doubt = True
            self._add(earlier)

    def check_stop_state(self, checksums: Checksums) -> None:
        """Compare the state at the slot of `expected_stop_state`."""
        if self.expected_stop_state is not None:
            self._compare(self.expected_stop_state, checksums)
            self.expected_stop_state = None
            self._update_progress()

    def _compare(self, expected: Sample, checksums: Checksums) -> None:
        compared = expected.checksums.keys() & checksums.keys()
        if any(key.component == OWN for key in compared):
            self._unchecked.own = None
        names = differing_names(expected.checksums, checksums)
        names += dropped_names(expected.checksums, self._replica.machine)
        uncompared = set(part_names(self._replica.machine)) - {key.name for key in compared}
        if not names and uncompared <= {OBJECTS}:  # each entry's record covers those
            self.equal_below = max(self.equal_below, expected.applied_below)
        if names and self.rewrites.is_restoring:
            self._unsaved.forget_samples(self._replica.applied_below)
        elif names:
            self._is_state_in_doubt = True
            last = expected.applied_below - 1
            difference = Difference(self.logged.start, last, attributes=tuple(names))
            self.rewrites.judge_state(difference)
            first = self._unsaved.first_correction  # the results locate it better
            self._add(difference if first is None else replace(difference, first=first))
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
        if self.rewrite is not None:
            self.resolve()
        self._update_progress()

    def forget_unchecked(self) -> None:
        """Stop reporting unchecked calls, because they are acknowledged, or their state is gone."""
        self._unchecked = _UncheckedCalls()

    def resolve(self) -> None:
        """Accept the results of this replay, as if it had been the first run."""
        if self.difference is None and self.rewrite is None:
            return
        self.difference = None
        self.rewrites.found = None
        self._unchecked = _UncheckedCalls(earlier=self._unchecked.earlier)
        self._is_state_in_doubt = False
        self._unsaved.accept_corrections()
        self._unsaved.forget_samples(self._replica.applied_below)
        deploy = Deploy(self.logged.start, self._code.fingerprints)
        deploys = (*self._code.deploys[:-1], deploy)
        self._code = replace(self._code, deploys=deploys, tolerated=None)
        self._update_progress()

    def record_stop(self) -> None:
        """Record that this process applies no further entry."""
        if not self.is_replaying:
            self._unsaved.add_stop(max(self._replica.applied_below, self._ran_below))

    def take_unsaved(self) -> RunRecord:
        """Return what has not been saved yet. That is nothing while `is_provisional`."""
        if self.is_provisional:
            return RunRecord(self._old_code, self._unchanged_page)
        if self.doubtful:
            return self._unsaved.take(None, self.difference, self._unchecked_to_save)
        if self.difference is None:
            self._accepted_code = self._code
        accepted = self._accepted_code
        code = replace(self._code, meanings=accepted.meanings, effects=accepted.effects)
        return self._unsaved.take(code, self.difference, self._unchecked_to_save)

    @property
    def _unchecked_to_save(self) -> Difference | None:
        """Includes the answers that are not replayed yet, or another restart would forget them."""
        doubt = self._unchecked.answered_in_doubt
        first = max(doubt.start, self._replica.applied_below)
        if self.difference is None and first < doubt.stop:
            return Difference(first, doubt.stop - 1).merge(self.unchecked)
        return self.unchecked

    def _check_first_run(self, slot: int, entry: Commands[bytes], outcomes: list[Outcome]) -> None:
        if slot in self.logged:
            self.check_vote(slot, entry)
        if any(map(is_crash, outcomes)):
            self._unsaved.add_crash(slot)
            self._check_crashes(slot, entry, outcomes)
        # An acknowledgment that is only replayed does not cover what this process has found.
        is_replayed = slot in self.logged and self.is_unreported
        if ACKNOWLEDGMENT in entry.commands and not is_replayed and self.rewrite is None:
            self.resolve()
        if ACKNOWLEDGMENT in entry.commands and slot not in self.logged:
            self.forget_unchecked()

    def _check_crashes(self, slot: int, entry: Commands[bytes], outcomes: list[Outcome]) -> None:
        """A database would commit a failure, and then the old code could not undo it."""
        receipts = durable_receipts(self._replica.machine)
        if receipts is None or not receipts.written_bytes:  # a receipt is the first result
            return
        self._unsaved.require_sync()
        if slot < self._ran_below:
            for index, name in self._names_in(entry).items():
                if is_crash(outcomes[index]):
                    self.rewrites.judge_crash(slot, name)
            self._update_progress()
        else:  # commit before the reply, or a replay after a kill could blame an edit for this bug
            receipts.commit_early()

    def _check_signature(self, name: str, slot: int, where: str) -> None:
        old = self._old_code
        if old is None:
            if len(self.doubtful) < MAX_NAMES:
                self.doubtful.setdefault(name, where)
        elif name in old.signatures and old.signatures[name] != self._code.signatures.get(name):
            self._lose(name, slot, where)

    def _record_difference(
        self, slot: int, entry: Commands[bytes], outcomes: list[Outcome], expected: Result
    ) -> None:
        _, failed = expected
        _, failing = result_of(outcomes)
        names = self._names_in(entry)
        for index, request in enumerate(decode_requests(entry.commands)):
            if isinstance(request, Migrate):
                names[index] = "migrate"
        may_lose_rows = has_run_commands(self._replica.machine) and slot not in self._known_crashes
        for index, name in names.items():
            if outcomes[index].verdict in _NOT_DECODED and index not in failed:
                self._lose(name, slot, f"in slot {slot}")
            elif (index in failing) != (index in failed):
                self.rewrites.judge_outcome(slot, name, has_failed=index in failing)
            elif may_lose_rows and is_crash(outcomes[index]):
                self.rewrites.judge_lost_rejection(slot, name)
        self._add(Difference(slot, slot, in_results=True, commands=unique(names.values())))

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
        self.rewrites.refusing = Refusing.NOTHING  # any later difference may follow from the loss
        self._is_state_in_doubt = True
        if len(self.lost) < MAX_NAMES:
            self.lost.setdefault(name, where)
        self._add(Difference(slot, slot, in_results=True, commands=(name,)))

    def _add(self, difference: Difference) -> None:
        self.difference = difference.merge(self.difference)
        self.is_unreported = True


def _code_of(machine: StateMachine, record: RunRecord, logged: range) -> Code:
    """Describe the class with which a node starts."""
    recorded_below = max(logged.start, max(record.page.results, default=-1) + 1)
    first = max(recorded_below, _last_run_below(record, logged))
    earlier = record.code or Code({}, {})
    fingerprints = fingerprints_of(machine, [each.fingerprints for each in earlier.deploys])
    deploys = earlier.deploys_with(Deploy(first, fingerprints, unrecorded=first - recorded_below))
    return Code(
        signatures_of(machine),
        meanings_of(machine),
        versions_of(machine),
        deploys,
        effects=tuple(each.name for each in effect_attributes(type(own_machine(machine)))),
        interface=interface_of(machine),
        tolerated=_tolerated_by(record),
    )


def _without_results(page: Page) -> Page:
    """Return a page that changes nothing if it follows this one."""
    return Page(
        difference=page.difference, unchecked=page.unchecked, stopped_below=page.stopped_below
    )


def _tolerated_by(record: RunRecord) -> Difference | None:
    """Return the unresolved difference with which the node has served under 0.8.0."""
    if record.code is None or record.page.difference is None:
        return None
    is_older = record.code.effects is None  # later releases record them
    return record.page.difference if is_older else record.code.tolerated


def _sampled_below(record: RunRecord, logged: range) -> int:
    sample = record.page.state
    return logged.start if sample is None else sample.applied_below


def _last_run_below(record: RunRecord, logged: range) -> int:
    """Return how far the last process may have applied the log. Only a clean stop records that."""
    stopped_below = record.page.stopped_below
    return logged.stop if stopped_below is None else stopped_below


def _from_slot(by_slot: dict[int, T], first: int) -> dict[int, T]:
    return {slot: value for slot, value in by_slot.items() if slot >= first}
