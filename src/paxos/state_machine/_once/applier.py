"""Applies chosen records. Nothing here runs the user's code, so all nodes get the same state."""

from collections.abc import Callable
from typing import Final, TypeAlias

from paxos.state_machine._calls.sessions import (
    ClientRequest,
    Outcome,
    RecordedError,
    RecordPart,
    Sessions,
    StepID,
    Verdict,
)
from paxos.state_machine._fenced_calls import Fences
from paxos.state_machine._incidents import FailedTimer, Incidents
from paxos.state_machine._inspection.logged_calls import name_of_call, typed_name_of
from paxos.state_machine._once.recorded import Recorded
from paxos.state_machine._once.records import (
    Cause,
    ClientCall,
    DueTimer,
    Migration,
    RecordStep,
    decode_record,
    step_after,
)

StepOutcomes: TypeAlias = list[Outcome | None]
"""What the first steps of a record have given. The call of any other step must run again, and so
must that of a step with None."""

RecordListener: TypeAlias = Callable[[RecordPart, StepOutcomes], None]
"""Learns of each part that is applied. Only the last part of a record has outcomes."""

_ANSWERED: Final = Verdict.ANSWERED
_DONE: Final = Outcome(None, 0, _ANSWERED)


class Applier:
    """Applies the part of a record that one slot holds."""

    _step: RecordStep
    _replaced: dict[int, bytes]
    _fences: Fences
    """Those of the call that a session is deciding on."""

    def __init__(
        self, recorded: Recorded, sessions: Sessions, incidents: Incidents, slot: int
    ) -> None:
        self._recorded = recorded
        self._sessions = sessions
        self._incidents = incidents
        self._slot = slot
        self._has_taken_effect = False
        """Whether the current step has."""

        self.replaced: list[dict[int, bytes] | None] = []
        """For the trail, what each step has overwritten. None if it had no effect."""

    def apply(self, part: RecordPart) -> StepOutcomes:
        """Apply a record, if this is its last part. Raises `MalformedError` for damaged data."""
        recorded = self._recorded
        data = joined_record(recorded.parts, part)
        if data is None:
            return []
        record = decode_record(data)
        if not self._follows(record.base):
            return []
        if record.unix_time:
            recorded.record_time(record.unix_time)
        outcomes: StepOutcomes = []
        count = len(record.steps)
        for step in record.steps:
            self._has_taken_effect = False
            self._replaced = {}
            outcomes.append(self._apply_step(step))
            if self._has_taken_effect:
                self.replaced.append(self._replaced)
            elif not (step.changes or step.statements):
                self.replaced.append(None)
            else:
                count = len(outcomes) - 1
                break  # the later steps have seen these changes
        if count:
            recorded.last = step_after(part.first, count - 1)
        return outcomes

    def _follows(self, base: StepID) -> bool:
        """Whether a record was evaluated on the present state."""
        return base == self._recorded.last

    def _apply_step(self, step: RecordStep) -> Outcome | None:
        if step.effects and not self._recorded.host.may_store(step.effects):
            return None
        cause = step.cause
        if isinstance(cause, ClientCall):  # its session skips a duplicate, and may have ended
            self._step = step
            self._fences = cause.fences
            request = ClientRequest(cause.session, cause.sequence, cause.acknowledged_below, b"")
            return self._sessions.apply(request, self._run_call)
        if isinstance(cause, DueTimer):
            return self._apply_timer(step, cause)
        if isinstance(cause, Migration):
            return self._apply_migration(step, cause)
        if cause.position != self._recorded.new_cluster_at:
            return None
        self._recorded.new_cluster_at = None
        self._take_effect(step)
        return _DONE

    def _run_call(self, _command: bytes) -> bytes:
        step = self._step
        if self._fences:
            self._recorded.host.check_fences(self._fences)
        self._take_effect(step)
        if step.verdict is not _ANSWERED:
            raise RecordedError(step.verdict, step.answer, step.details)
        return step.answer

    def _apply_timer(self, step: RecordStep, timer: DueTimer) -> Outcome | None:
        if not self._recorded.host.end_timer(timer):
            return None
        self._take_effect(step)
        if step.verdict is not _ANSWERED:
            self._recorded.host.keep_failed(timer, step.answer)
            failed = FailedTimer(name_of_call(timer.call), self._slot)
            self._incidents.record_failed_timer(failed, is_kept=True)
        return _DONE

    def _apply_migration(self, step: RecordStep, migration: Migration) -> Outcome | None:
        receipts = self._recorded.receipts
        if receipts is not None and migration.first != receipts.migrated + 1:
            return None
        self._has_taken_effect = True
        self._recorded.append_statements(step.statements, migration.last)
        return _DONE

    def _take_effect(self, step: RecordStep) -> None:
        self._has_taken_effect = True
        recorded = self._recorded
        if step.changes:
            changes = recorded.tree.apply(step.changes, self._replaced)
            if recorded.on_changes is not None:
                recorded.on_changes(changes)
        if step.effects:
            recorded.host.store(step.effects)
        if recorded.receipts is not None:
            if step.statements:
                recorded.append_statements(step.statements, recorded.receipts.migrated)
            recorded.receipts.is_scan_requested |= step.wants_scan


def joined_record(parts: list[RecordPart], part: RecordPart) -> bytes | None:
    """Add a part to these. Return the data of its record, if no part is missing."""
    if part.index == 0:
        parts.clear()  # a leader has not finished its record
        if part.count == 1:
            return part.data
    elif part.index != len(parts) or part.first != parts[0].first:
        return None
    parts.append(part)
    if len(parts) < part.count:
        return None
    data = b"".join([each.data for each in parts])
    parts.clear()
    return data


def name_of_cause(cause: Cause) -> str:
    """Return the name of a step's command, or "" if the log does not have it."""
    match cause:
        case ClientCall(name=name):
            return name
        case DueTimer(call=call):
            return typed_name_of(call)
        case Migration(last=version):
            return f"migration {version}"
        case _:
            return "on_new_cluster"
