"""Decides whether a deploy is safe, unsafe or in doubt, from what its classes have done. No I/O."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from paxos._engine.divergence.findings import Difference, unique
from paxos._engine.divergence.record import RunRecord
from paxos.runtime._try_deploy.rehearsal import UNTYPED, Ending, Rehearsal, Run
from paxos.runtime._try_deploy.trial_run import JobReport, Stages
from paxos.state_machine._calls.composite import OWN
from paxos.state_machine._fingerprints.command_code import (
    ANY_COMMAND,
    Fingerprints,
    changed_commands,
)
from paxos.state_machine._fingerprints.interface import (
    Aspect,
    Edits,
    MemberKind,
    Part,
    edits_between,
)
from paxos.state_machine._inspection.checksums import Checksums, differing_names
from paxos.state_machine._replica.tracing import RunningCall


class Pair(NamedTuple):
    """The reports of both classes for one job."""

    old: JobReport
    new: JobReport


class Evidence(NamedTuple):
    """All that a trial has found out."""

    new: JobReport
    pair: Pair | None
    """None without the old class. It ends before the slot of `stuck`."""

    record: RunRecord
    first_slot: int
    stuck: RunningCall | None
    """The logged call in which the old class dies or hangs."""

    has_whole_log: bool
    """Whether the log is so young that another node may still replay it from its start."""


@dataclass(frozen=True)
class Trial:
    """What would happen if a node restarted with the new class.

    `paxos try-deploy --json` prints these fields, so their names are public.
    """

    entries: int
    """How many entries it would replay."""

    has_record: bool
    lost_commands: dict[str, str]
    """The commands that no longer decode, and where each was first found."""

    difference: Difference | None
    not_compared: list[str]
    """The parts of the final state that have another schema, or no recorded checksum."""

    unversioned_commands: list[str]
    """The commands that old and new nodes would decode differently during a rolling deploy."""

    failed_migration: str
    """Why the migrations that have not run yet would fail, or ""."""

    migration_seconds: float | None
    untried_commands: list[str]
    """The commands that may have changed, but of which no successful call was compared."""

    problems: list[str]
    """Why the deploy is unsafe."""

    doubts: list[str]
    """Why it may be."""

    notes: list[str]


def judge(evidence: Evidence) -> Trial:
    """Weigh the evidence."""
    new = evidence.new
    if new.schema_conflict is not None:
        return _judge_schema(evidence, new.schema_conflict)
    edits = _edits(evidence)
    trial = Trial(
        entries=new.applied_below - evidence.first_slot,
        has_record=evidence.pair is not None or evidence.record.code is not None,
        lost_commands=_lost_commands(evidence),
        difference=_replay_difference(evidence),
        not_compared=_not_compared(evidence, edits),
        unversioned_commands=_unversioned_commands(evidence, edits),
        failed_migration=new.activation.failure,
        migration_seconds=new.activation.migration_seconds,
        untried_commands=_untried_commands(evidence),
        problems=[],
        doubts=[],
        notes=list(_notes(evidence, edits)),
    )
    trial.problems.extend(_problems(trial, evidence, edits))
    trial.doubts.extend(_doubts(trial, evidence, edits))
    return trial


def _judge_schema(evidence: Evidence, conflict: str) -> Trial:
    """No edit of a command changes the replay of records, so only the types must fit."""
    return Trial(
        entries=evidence.new.applied_below - evidence.first_slot,
        has_record=True,
        lost_commands={},
        difference=None,
        not_compared=[],
        unversioned_commands=[],
        failed_migration="",
        migration_seconds=None,
        untried_commands=[],
        problems=[conflict] if conflict else [],
        doubts=[],
        notes=["The commands run on the leader only, so only the stored types were checked"],
    )


# Messages.


def _problems(trial: Trial, evidence: Evidence, edits: Edits) -> Iterator[str]:
    for name, where in trial.lost_commands.items():
        yield f"this class cannot decode the command {name} {where}: keep the old command"
    difference = trial.difference or _rehearsal_difference(evidence.pair)
    if difference and evidence.stuck is not None:
        yield f"{difference}: reject only {evidence.stuck}, by its arguments and the state"
    elif difference:
        yield f"{difference}: make the change in a new version"
    if trial.unversioned_commands:
        yield (
            f"old and new nodes could diverge on calls of {', '.join(trial.unversioned_commands)}: "
            "mark new commands with `since`, and new parameters with `Since`. For any other "
            "change of the parameters, add a new command"
        )
    yield from _problems_of_state(edits)
    if trial.failed_migration:
        yield trial.failed_migration
    for run, is_certain in _broken_by_activation(evidence.new):
        if is_certain:
            yield f"{_fails_later(run)}. Correct the command or the migration"


def _problems_of_state(edits: Edits) -> Iterator[str]:
    for path in _unversioned_state(edits):
        yield f"old nodes do not have {path}: mark it with `Since`"
    for part in edits.changed:
        if part.kind is MemberKind.MIGRATION:
            yield f"{part.member} was edited after it ran: restore its text, and append a new one"
        elif part.aspect is Aspect.MEANING:
            yield f"stored data would be misread, because {part.path} has changed: restore it"


def _doubts(trial: Trial, evidence: Evidence, edits: Edits) -> Iterator[str]:
    add_old = "Add --old OLD.py:CLASS"
    if not trial.has_record:
        yield "all commands decode, but the node has recorded no results: add --old OLD.py:CLASS"
        return
    if trial.not_compared:
        reason = "the type has changed"
        if evidence.pair is None:
            reason = f"the node has no current checksum for this type. {add_old}"
        names = ", ".join(trial.not_compared)
        yield f"no result differs, but {names} could not be compared: {reason}"
    if trial.untried_commands:
        advice = "Check that --old is the deployed class, or test the deploy on a `LocalCluster`"
        yield (
            f"{', '.join(trial.untried_commands)} may have changed, but no successful call was "
            f"compared. {add_old if evidence.pair is None else advice}"
        )
    yield from _doubts_about_other_nodes(evidence, edits)
    for run, is_certain in _broken_by_activation(evidence.new):
        if not is_certain:
            yield f"{_fails_later(run)}. The cause may be only that its calls ran on another state"
    if evidence.stuck is not None and evidence.new.applied_below <= evidence.stuck.slot:
        yield f"the log of this node ends before {evidence.stuck}: try that of another node"


def _doubts_about_other_nodes(evidence: Evidence, edits: Edits) -> Iterator[str]:
    for name in _removed_members(evidence, edits):
        yield (
            f"{name} was removed, which is safe only if nothing uses it, and each node has taken "
            "a snapshot since"
        )
    if evidence.pair is not None and evidence.has_whole_log:
        for name in _other_initial_values(evidence.pair):
            yield f"{name} has a new initial value, which is safe only if each node has a snapshot"


def _fails_later(run: Run) -> str:
    return f"{run.name} fails once version {run.version} is active: {run.error}"


def _notes(evidence: Evidence, edits: Edits) -> Iterator[str]:
    activation = evidence.new.activation
    if activation.migration_seconds is not None:
        seconds = activation.migration_seconds
        yield f"The migration will block all nodes for about {seconds:.3f} s"
    yield from activation.warnings
    for part in edits.added:
        if part.aspect is Aspect.CHOICE:
            yield f"Old nodes do not know {part.path}: use it only once all nodes run this class"
    if evidence.stuck is not None and evidence.new.applied_below > evidence.stuck.slot:
        yield f"This class gets past the unfinished call of {evidence.stuck}"
    if edited := _edited_commands(evidence):
        yield (
            f"The code of {', '.join(edited)} was edited, and only logged calls can be compared. "
            "If any other call would now have another effect, even one that used to fail, the "
            "edit needs a new version"
        )


def _edited_commands(evidence: Evidence) -> list[str]:
    code = evidence.record.code
    old = {} if code is None else code.fingerprints
    if evidence.pair is not None:
        old = evidence.pair.old.fingerprints
    return sorted(name or UNTYPED for name in changed_commands(old, evidence.new.fingerprints))


# The interfaces.


def _edits(evidence: Evidence) -> Edits:
    new = evidence.new
    code = evidence.record.code
    if evidence.pair is not None:
        return edits_between(evidence.pair.old.interface, new.interface, new.version)
    if code is not None and code.interface:
        return edits_between(code.interface, new.interface, new.version)
    return Edits([], [], [])


def _has_only_signatures(evidence: Evidence) -> bool:
    """Whether the old class is known only from a record of release 0.8.0."""
    code = evidence.record.code
    return evidence.pair is None and code is not None and not code.interface


def _unversioned_commands(evidence: Evidence, edits: Edits) -> list[str]:
    new = evidence.new
    code = evidence.record.code
    if code is not None and code.signatures and _has_only_signatures(evidence):
        comparable = [name for name in new.commands if code.versions.get(name, 1) <= new.version]
        return [
            name for name in comparable if new.signatures.get(name) != code.signatures.get(name)
        ]
    added = [part for part in edits.added if part.aspect is not Aspect.CHOICE]
    parts = [
        part for part in (*added, *edits.removed, *edits.changed) if part.kind is MemberKind.COMMAND
    ]
    edited = {part.member for part in parts if part.aspect is not Aspect.MEANING}
    return [name for name in new.commands if name in edited]


def _removed_members(evidence: Evidence, edits: Edits) -> list[str]:
    """Return the commands, `Timers` and outboxes that only the old class has."""
    new = evidence.new
    code = evidence.record.code
    if code is not None and _has_only_signatures(evidence):
        active = [name for name in code.signatures if code.versions.get(name, 1) <= new.version]
        return [name for name in active if name not in new.signatures]
    whole = [part for part in edits.removed if part.path == part.member]
    return list(
        unique(
            part.member for part in whole if part.kind in {MemberKind.COMMAND, MemberKind.EFFECT}
        )
    )


def _stored_types(parts: Iterable[Part]) -> list[Part]:
    encodings = [part for part in parts if part.aspect is Aspect.ENCODING]
    return [part for part in encodings if part.kind in {MemberKind.ATTRIBUTE, MemberKind.EFFECT}]


def _retyped(edits: Edits) -> set[str]:
    """Return the attributes whose type has changed in another way than by a new field."""
    removed = _stored_types(edits.removed)
    gone = {part.member for part in removed if part.path == part.member}
    return {part.member for part in [*removed, *_stored_types(edits.changed)]} - gone


def _unversioned_state(edits: Edits) -> list[str]:
    """Return the first new part of each attribute that should have `Since`."""
    retyped = _retyped(edits)
    paths: dict[str, str] = {}
    for part in _stored_types(edits.added):
        if part.member not in retyped:
            paths.setdefault(part.member, part.path)
    return list(paths.values())


# The replay.


def _lost_commands(evidence: Evidence) -> dict[str, str]:
    new = evidence.new
    never_decoded = evidence.pair.old.doubtful if evidence.pair is not None else {}
    doubtful = {name: at for name, at in new.doubtful.items() if never_decoded.get(name) != at}
    return new.lost | doubtful


def _replay_difference(evidence: Evidence) -> Difference | None:
    difference = evidence.new.difference
    if evidence.pair is None:
        return difference
    old, new = evidence.pair
    for run in _differing_runs(old.runs, new.runs):
        found = Difference(run.slot, run.slot, in_results=True, commands=(run.name,))
        difference = found.merge(difference)
    names = (*differing_names(old.state, new.state), *new.dropped)
    if names:
        first = evidence.first_slot if difference is None else difference.first
        last = max(first, new.applied_below - 1)
        difference = Difference(first, last, attributes=names).merge(difference)
    return difference


def _differing_runs(old: list[Run], new: list[Run]) -> Iterator[Run]:
    # If one class has set more timers, the states differ.
    for before, after in zip(old, new, strict=False):
        if (before.ending, before.checksum) != (after.ending, after.checksum):
            yield after


def _not_compared(evidence: Evidence, edits: Edits) -> list[str]:
    names = sorted(_retyped(edits))
    if evidence.pair is None:
        return list(unique([*names, *_not_in_record(evidence)]))
    old, new = evidence.pair
    names += _incomparable(old.state, new.state)
    for before, after in _rehearsals(evidence.pair):
        _, old_state = before.states[-1]
        _, new_state = after.states[-1]
        names += _incomparable(old_state, new_state)
    return list(unique(names))


def _incomparable(old: Checksums, new: Checksums) -> list[str]:
    """Return the parts whose bytes differ, perhaps only because of their schemas."""
    by_name = {key.name: checksum for key, checksum in old.items()}
    return [key.name for key in new if key not in old and by_name.get(key.name) != new[key]]


def _not_in_record(evidence: Evidence) -> list[str]:
    """Return the parts of the class's state that no sample has covered since its last call."""
    new = evidence.new
    end = new.applied_below if evidence.stuck is None else evidence.stuck.slot
    slots = [run.slot for run in new.runs if run.slot < end]
    if not slots:
        return []
    sample = evidence.record.page.state
    covered: Checksums = {}
    if sample is not None and slots[-1] < sample.applied_below <= new.applied_below:
        covered = sample.checksums
    has_effects = any(part.kind is MemberKind.EFFECT for part in new.interface)
    affected = [key for key in new.state if has_effects or key.component == OWN]
    return [key.name for key in affected if key not in covered]


# The rehearsals.


def _other_initial_values(pair: Pair) -> list[str]:
    return differing_names(pair.old.initial_state, pair.new.initial_state)


def _rehearsals(pair: Pair | None) -> Iterator[tuple[Rehearsal, Rehearsal]]:
    """Yield the rehearsals in which both classes have started from the same state."""
    if pair is not None and pair.old.stages is not None and pair.new.stages is not None:
        if not _other_initial_values(pair):
            yield pair.old.stages.empty, pair.new.stages.empty
        yield pair.old.stages.present, pair.new.stages.present


def _rehearsal_difference(pair: Pair | None) -> str:
    for old, new in _rehearsals(pair):
        for run in _differing_runs(old.runs, new.runs):
            error = f" ({run.error})" if run.error else ""
            return f"the results differ when both classes repeat a call of {run.name}{error}"
        for (_, before), (name, after) in zip(old.states, new.states, strict=False):
            names = ", ".join(differing_names(before, after))
            if names:
                calls = f"a call of {name}" if name else "the recent calls"
                return f"the contents of {names} differ when both classes repeat {calls}"
    return ""


def _successes(runs: Iterable[Run]) -> set[str]:
    return {run.name for run in runs if run.ending is Ending.SUCCEEDED}


def _crashes(runs: Iterable[Run]) -> set[str]:
    return {run.name for run in runs if run.ending is Ending.CRASHED}


def _all_runs(stages: Stages) -> list[Run]:
    return stages.empty.runs + stages.present.runs


def _broken_by_activation(report: JobReport) -> Iterator[tuple[Run, bool]]:
    """Yield a call of each command that stops working, and whether that is certain.

    A repeated call may violate a new constraint, such as a unique index, that a new one would not.
    """
    if report.stages is None or report.activation.stages is None:
        return
    later = _all_runs(report.activation.stages)
    broken = _successes(_all_runs(report.stages)) - _successes(later)
    certain = _crashes(report.activation.stages.present.runs) - _crashes(report.stages.present.runs)
    if report.stages.has_whole_history:
        certain |= _successes(report.stages.empty.runs)
    failures = {run.name: run for run in later if run.name in broken and run.error}
    for name, run in failures.items():
        yield run, name in certain


def _untried_commands(evidence: Evidence) -> list[str]:
    new = evidence.new
    record = evidence.record
    deployed = {} if record.code is None else record.code.fingerprints
    replayed = [run for run in new.runs if run.version == new.version]
    tried = _successes(run for run in replayed if run.slot in record.page.results)
    if evidence.stuck is not None:  # its first result is the one that this class gives
        tried |= {run.name for run in replayed if run.slot == evidence.stuck.slot}
    if evidence.pair is None:
        tried |= _unchanged(new.commands, deployed, new.fingerprints)
        return [name for name in new.commands if name not in tried]
    old = evidence.pair.old
    like_old = _successes(replayed) | _unchanged(new.commands, old.fingerprints, new.fingerprints)
    for _, rehearsal in _rehearsals(evidence.pair):
        like_old |= _successes(rehearsal.runs)
    for name in like_old:  # that is enough, unless the node has run a third release
        known = (None, _fingerprint(old.fingerprints, name), _fingerprint(new.fingerprints, name))
        if _fingerprint(deployed, name) in known:
            tried.add(name)
    return [name for name in new.commands if name not in tried]


def _unchanged(names: list[str], old: Fingerprints, new: Fingerprints) -> set[str]:
    known = [name for name in names if _fingerprint(new, name) is not None]
    return {name for name in known if _fingerprint(old, name) == _fingerprint(new, name)}


def _fingerprint(fingerprints: Fingerprints, name: str) -> int | None:
    return fingerprints.get(ANY_COMMAND if name == UNTYPED else name)
