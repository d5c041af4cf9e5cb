"""Runs one release of a class on a copy of a data directory, for `try_deploy`.

Jobs and reports are plain data, because each release may have a process of its own.
"""

import gc
import os
import shutil
from contextlib import closing
from math import inf
from pathlib import Path
from typing import Final

from msgspec import Struct, field

from paxos._engine.divergence.findings import Difference
from paxos.durable.disk import Directory, real_disk
from paxos.errors import MisuseError
from paxos.runtime._backup.create import limits_of
from paxos.runtime._backup.merge import merge
from paxos.runtime._backup.recorded import check_replay, record_of
from paxos.runtime._backup.survivor import Survivor
from paxos.runtime._data_dir.machine import machine_for_entries
from paxos.runtime._data_dir.running import RunningFile
from paxos.runtime._try_deploy.rehearsal import (
    UNTYPED,
    Recorder,
    Rehearsal,
    Run,
    has_every_call,
    rehearse,
    select_calls,
)
from paxos.state_machine._calls.composite import OWN, Composite, components_of, own_machine
from paxos.state_machine._calls.journals import follow_log
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from paxos.state_machine._classes.application import StateMachine, name_of
from paxos.state_machine._disk import stored
from paxos.state_machine._disk.migrations import try_migrations
from paxos.state_machine._errors import MachineError
from paxos.state_machine._fingerprints.command_code import Fingerprints, fingerprints_of
from paxos.state_machine._fingerprints.interface import Interface, interface_of
from paxos.state_machine._inspection.checksums import Checksums, checksums_of, dropped_names
from paxos.state_machine._inspection.logged_calls import calls_in, commands_of
from paxos.state_machine._inspection.type_checksums import signature_of
from paxos.state_machine._once.recorded import Recorded, recorded_of
from paxos.state_machine._replica.replica import Make, Replica
from paxos.state_machine._replica.tracing import Tracer
from paxos.state_machine._typed.versions import joined, requested

DATABASE_COPY: Final = "database.copy"

SAMPLES: Final = 3
"""How often to checksum a small state for each command."""


class Job(Struct, frozen=True):
    """What to run."""

    data_dir: bytes
    copy: str
    """The directory that is read in its place."""

    has_old_class: bool
    below: int | None = None
    """The slot before which the replay stops."""

    rehearses: bool = True
    activates: bool = False
    """Whether to try the newest version of the class, too."""

    omitted: tuple[str, ...] = ()
    """The commands that are not rehearsed."""

    old_state: Checksums = field(default_factory=Checksums)


class Stages(Struct):
    """The rehearsals at one version."""

    present: Rehearsal
    empty: Rehearsal
    """The present state rejects many repeated calls, such as one that creates an account."""

    has_whole_history: bool
    """If not, a call on the empty state may lack the data that an earlier one has stored."""


class Activation(Struct):
    """What happens when the newest version of a class is activated."""

    failure: str = ""
    migration_seconds: float | None = None
    warnings: list[str] = field(default_factory=list[str])
    stages: Stages | None = None


class JobReport(Struct):
    """What a class is, and what it has done."""

    version: int
    """The class's active version at the end of the log, or 0 if it has yet to be added."""

    commands: list[str]
    """Those in the user's code that exist in that version."""

    signatures: dict[str, int]
    interface: Interface
    fingerprints: Fingerprints

    applied_below: int
    runs: list[Run]
    state: Checksums
    initial_state: Checksums
    dropped: list[str]
    """The attributes that have data in `Job.old_state`, but that this class lacks."""

    lost: dict[str, str]
    doubtful: dict[str, str]
    difference: Difference | None
    """These three compare the replay with the node's record: see `ReplayCheck`."""

    stages: Stages | None = None
    activation: Activation = field(default_factory=Activation)
    schema_conflict: str | None = None
    """Why the class would misread the state, or "". None unless its commands run only once."""


def run_job(make: Make[StateMachine], job: Job) -> JobReport:
    """Do a job in this process. After an error, the copy names any unfinished call."""
    copy = Path(job.copy)

    def copy_database(path: str) -> None:
        if (copy / DATABASE_COPY).exists():
            shutil.copyfile(copy / DATABASE_COPY, path)

    with Directory(real_disk(), copy) as directory, closing(RunningFile(copy)) as running:
        survivor = Survivor(directory, Path(os.fsdecode(job.data_dir)))
        survivor.copy_database = copy_database
        runner = _Runner(survivor, make, job, running.trace)
        report, has_newer_version = runner.try_active_version()
        if job.activates and has_newer_version:
            gc.collect()  # free the first copy of the state
            report.activation = runner.try_newest_version()
        return report


class _Runner:
    def __init__(
        self, survivor: Survivor, make: Make[StateMachine], job: Job, tracer: Tracer
    ) -> None:
        self._survivor = survivor
        self._job = job
        self._tracer = tracer
        recorded = survivor.anchor.machine
        self._make = machine_for_entries(recorded, survivor.entries(), survivor.path, make)
        survivor.require_machine(name_of(self._make()))
        calls = (call for entry in survivor.entries() for call in calls_in(entry).values())
        self._calls = select_calls(calls, job.omitted)

    def try_active_version(self) -> tuple[JobReport, bool]:
        """Return the report, and whether the class has a version that is not active."""
        replica = self._new_replica()
        check = check_replay(replica, self._survivor)
        runs = self._replay(replica)
        check.check_code()
        machine = replica.machine
        own = own_machine(machine)
        version = own.active_version if OWN in components_of(machine) else 0
        methods = [method for method in commands_of(machine) if method.since <= version]
        names = [method.name for method in methods if not _is_built_in(method.function)]
        is_untyped = not commands_of(machine) and not _is_built_in(type(own).apply)
        empty = self._empty_like(replica)
        report = JobReport(
            version=version,
            commands=[UNTYPED] if is_untyped else names,
            signatures={method.name: signature_of(method.arguments, version) for method in methods},
            interface=interface_of(machine),
            fingerprints=fingerprints_of(machine, self._recorded_fingerprints()),
            applied_below=replica.applied_below,
            runs=runs,
            state=checksums_of(machine),
            initial_state={} if empty is None else checksums_of(empty.machine, {OWN}),
            dropped=dropped_names(self._job.old_state, machine),
            lost=dict(check.lost),
            doubtful=dict(check.doubtful),
            difference=check.difference,
        )
        recorded = recorded_of(machine)
        if recorded is not None:
            report.schema_conflict = _schema_conflict(recorded)
            return report, False
        has_newer_version = own.version > version
        if self._job.has_old_class or has_newer_version:
            report.stages = self._rehearse(replica, empty)
        return report, has_newer_version

    def _recorded_fingerprints(self) -> list[Fingerprints]:
        code = record_of(self._survivor).code
        return [] if code is None else [deploy.fingerprints for deploy in code.deploys]

    def try_newest_version(self) -> Activation:
        """Run the pending migrations, and rehearse after them."""
        replica = self._new_replica()
        self._replay(replica)
        machine = replica.machine
        trial = try_migrations(machine)
        if trial.failure:
            return Activation(trial.failure)
        newest = requested(own_machine(machine).version, machine.version)
        required = machine.required_version if isinstance(machine, Composite) else 0
        machine.active_version = joined(joined(machine.active_version, newest), required)
        follow_log(machine, replica.origin)
        try:
            stored.prepare(machine)
        except MachineError as error:
            return Activation(str(error))
        has_migrations = stored.disk_machine_in(machine) is not None
        return Activation(
            migration_seconds=trial.seconds if has_migrations else None,
            warnings=list(trial.warnings),
            stages=self._rehearse(replica, self._empty_like(replica)),
        )

    def _new_replica(self) -> Replica[StateMachine]:
        limits = limits_of([self._survivor]) or DEFAULT_LIMITS
        return Replica(self._make, limits=limits, window=self._survivor.anchor.window)

    def _replay(self, replica: Replica[StateMachine]) -> list[Run]:
        runs = Recorder(replica, self._tracer).runs
        merge([self._survivor], replica, below=inf if self._job.below is None else self._job.below)
        stored.skip_ahead(replica.machine)
        return runs

    def _empty_like(self, present: Replica[StateMachine]) -> Replica[StateMachine] | None:
        empty = self._new_replica()
        empty.machine.active_version = present.machine.active_version
        follow_log(empty.machine, present.origin)
        try:
            stored.prepare(empty.machine)
        except MachineError:  # a migration may need a table that a command has created
            return None
        return empty

    def _rehearse(
        self, present: Replica[StateMachine], empty: Replica[StateMachine] | None
    ) -> Stages | None:
        if not self._job.rehearses:
            return None
        return Stages(
            present=self._rehearse_on(present, samples=0),
            empty=self._rehearse_on(empty, SAMPLES),
            has_whole_history=self._survivor.anchor.first_kept == 0 and has_every_call(self._calls),
        )

    def _rehearse_on(self, replica: Replica[StateMachine] | None, samples: int) -> Rehearsal:
        if replica is None:
            return Rehearsal([], [("", {})])
        # The slot of an unfinished call shows whether it was replayed or rehearsed.
        replica.applied_below = self._survivor.end
        return rehearse(replica, self._calls, self._job.omitted, self._tracer, samples=samples)


def _schema_conflict(recorded: Recorded) -> str:
    try:
        recorded.evaluator.check(recorded.tree.root)
    except MisuseError as error:
        return str(error)
    return ""


def _is_built_in(function: object) -> bool:
    return function.__module__.startswith("paxos.")
