"""Compares each entry that a node applies again with the record of its first run."""

from typing import Any, Final

from msgspec.structs import replace

from paxos.codec.compatibility import ACKNOWLEDGMENT
from paxos.engine._divergence.findings import MAX_NAMES, Difference, unique
from paxos.engine._divergence.record import Code, Deploy, Page, Result, RunRecord, Sample, result_of
from paxos.errors import FaultError
from paxos.log.entries import Commands, Entry
from paxos.state_machine._checksums import (
    checksums_of,
    differing_names,
    dropped_names,
    meanings_of,
    own_machine,
)
from paxos.state_machine._command_code import fingerprints_of
from paxos.state_machine._logged_calls import (
    calls_in,
    may_decode,
    name_of_call,
    signatures_of,
    versions_of,
)
from paxos.state_machine._timed import Timed
from paxos.state_machine.errors import MachineError
from paxos.state_machine.replica import Replica, fired_timers, is_at_rest
from paxos.state_machine.sessions import Outcome, Verdict
from paxos.state_machine.snapshots import MAX_COMPARED

_NOT_DECODED: Final = (Verdict.UNKNOWN_COMMAND, Verdict.MALFORMED)


class LostCommandError(FaultError):
    """The class can no longer decode a command that has succeeded."""

    def __init__(self, name: str, where: str) -> None:
        super().__init__(
            f"this code cannot decode the command {name} {where}, so acknowledged data would be "
            "lost. The data directory is intact. Start the node with the old code, or accept the "
            "loss with accept_lost_commands = true under [divergence] in the cluster file"
        )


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

        sampled_below = (
            logged.start if record.page.state is None else record.page.state.applied_below
        )
        self.checks_whole_state = not logged or sampled_below >= logged.stop
        """Whether that sample covers every entry that is replayed."""

        self.is_unreported = False
        """Whether this process has found a difference that the caller has not reported yet."""

        self._replica = replica
        self._max_state_bytes = max_state_bytes
        machine = replica.machine
        first_new = max(logged.start, max(record.page.results, default=-1) + 1)
        deploy = Deploy(first_new, fingerprints_of(machine))
        deploys = (record.code or Code({}, {})).deploys_with(deploy)
        self._code = Code(
            signatures_of(machine), meanings_of(machine), versions_of(machine), deploys
        )
        self._accepts_loss = accepts_loss
        self._old_code = record.code
        self._old_meanings = (record.code or self._code).meanings
        self._expected = record.page.results
        self._unsaved = Page()
        self._corrections: dict[int, Result] = {}
        self.skip_to(logged.start)
        earlier = record.page.difference
        if earlier is not None and earlier.first < logged.start:
            self.difference = earlier  # a snapshot has made it permanent

    def has_code_changed_since(self, slot: int) -> bool:
        """Whether a command is known to be edited, added or removed since this slot first ran."""
        old = self._code.fingerprints_at(slot)
        new = self._code.fingerprints
        return bool(old and new) and old != new

    def check_entry(self, slot: int, entry: Commands[bytes], outcomes: list[Outcome]) -> None:
        """Handle an entry that was just applied. Raises `LostCommandError`."""
        result = result_of(outcomes)
        expected = self._expected.pop(slot, None)
        if expected is None:
            _, failed = result
            if failed:  # an acknowledgment counts as failed too
                self._check_first_run(slot, entry)
            if not (self.doubtful and slot in self.logged):
                self._unsaved.results[slot] = result
        elif result != expected:
            self._record_difference(slot, entry, outcomes, expected)
            self._corrections[slot] = result

    def check_vote(self, slot: int, entry: Entry[bytes]) -> None:
        """Check an entry that may have run just before a crash. Raises `LostCommandError`.

        If its result was not recorded, the signatures of the class that ran last decide.
        """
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
        if self._code != self._old_code:
            self._check_timers()
            self._check_meanings()

    def _check_meanings(self) -> None:
        old = self._old_meanings
        new = self._code.meanings
        changed = tuple(name for name in old if name in new and old[name] != new[name])
        if changed:
            slot = self._replica.applied_below
            self._add(Difference(slot, slot, attributes=changed))

    def _check_timers(self) -> None:
        machine = self._replica.machine
        if isinstance(machine, Timed):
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
        components = {key.component for key in expected.checksums}
        try:
            checksums = checksums_of(self._replica.machine, components, self._max_state_bytes)
        except MachineError:  # the next snapshot reports it
            return
        names = differing_names(expected.checksums, checksums)
        names += dropped_names(expected.checksums, self._replica.machine)
        if not names:
            return
        first = self.logged.start
        last = expected.applied_below - 1
        if self._corrections:  # the results locate it better
            first = min(self._corrections)
        self._add(Difference(first, last, attributes=tuple(names)))

    def record_state(self, sample: Sample) -> None:
        """Keep a sample for the next replay, unless that would replace one that is still needed."""
        if self.difference is None and self.expected_state is None and not self.doubtful:
            self._unsaved.state = sample

    def skip_to(self, slot: int) -> None:
        """Forget what is expected below this slot, which a snapshot has replaced."""
        self._expected = {
            later: result for later, result in self._expected.items() if later >= slot
        }
        if self.expected_state is not None and self.expected_state.applied_below <= slot:
            self.expected_state = None

    def resolve(self) -> None:
        """Accept the results of this replay, as if it had been the first run."""
        if self.difference is None:
            return
        self.difference = None
        self._unsaved.results.update(self._corrections)
        self._corrections.clear()
        self._unsaved.state = Sample(self._replica.applied_below, {})

    def take_unsaved(self) -> RunRecord:
        """Return what has not been saved yet."""
        page = self._unsaved
        page.difference = self.difference
        self._unsaved = Page()
        if self.doubtful:
            return RunRecord(None, page)
        if self.difference is None:
            self._old_meanings = self._code.meanings
        return RunRecord(replace(self._code, meanings=self._old_meanings), page)

    def _check_first_run(self, slot: int, entry: Commands[bytes]) -> None:
        if slot in self.logged:
            self.check_vote(slot, entry)
        # An acknowledgment that is only replayed does not cover what this process has found.
        is_replayed = slot in self.logged and self.is_unreported
        if ACKNOWLEDGMENT in entry.commands and not is_replayed:
            self.resolve()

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
        names = {index: name_of_call(call) for index, call in calls_in(entry).items()}
        for index, fired in enumerate(fired_timers(self._replica), start=len(entry.commands)):
            names[index] = name_of_call(fired.command)
        for index, name in names.items():
            if outcomes[index].verdict in _NOT_DECODED and index not in failed:
                self._lose(name, slot, f"in slot {slot}")
        self._add(Difference(slot, slot, in_results=True, commands=unique(names.values())))

    def _lose(self, name: str, slot: int, where: str) -> None:
        if not self._accepts_loss:
            raise LostCommandError(name, where)
        if len(self.lost) < MAX_NAMES:
            self.lost.setdefault(name, where)
        self._add(Difference(slot, slot, in_results=True, commands=(name,)))

    def _add(self, difference: Difference) -> None:
        self.difference = difference.merge(self.difference)
        self.is_unreported = True
