"""Checks a new class against a copy of a data directory: its schema, migrations and replay."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from paxos._engine.divergence.findings import Difference
from paxos._engine.divergence.first_run import FirstRun, handles_in
from paxos._engine.divergence.replay import ReplayCheck
from paxos._engine.storage.storage_upkeep import is_partial
from paxos.durable.disk import Directory, real_disk
from paxos.errors import MisuseError
from paxos.runtime._backup.create import limits_of, read_directory
from paxos.runtime._backup.database import database_in, pinned
from paxos.runtime._backup.first_run import check_replay, first_run_of
from paxos.runtime._backup.merge import merge
from paxos.runtime._backup.survivor import Survivor
from paxos.runtime._data_dir.machine import machine_for_entries, place_in
from paxos.runtime._data_dir.results import RESULTS_FILE, read_results
from paxos.runtime._try_deploy.migration_trial import try_migration
from paxos.runtime._try_deploy.state_checks import one_way_changes, problems_of_state
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from paxos.state_machine._classes.application import Call, StateMachine, name_of
from paxos.state_machine._database.scripted import MigrationTrial
from paxos.state_machine._disk import stored
from paxos.state_machine._disk.machine import DiskStateMachine, receipts_of
from paxos.state_machine._disk.migrations import try_migrations
from paxos.state_machine._fenced_calls import is_for_objects
from paxos.state_machine._inspection.logged_calls import calls_in
from paxos.state_machine._inspection.migration_methods import migration_limits
from paxos.state_machine._once.edits import check_edits
from paxos.state_machine._once.recorded import Recorded, recorded_of
from paxos.state_machine._replica.replica import Make, Replica, level_of


@dataclass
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
    failed_migration: str = ""
    """Why the migrations that have not run yet would fail."""

    migration_seconds: float | None = None
    problems: list[str] = field(default_factory=list[str])
    """Why the deploy is unsafe."""

    doubts: list[str] = field(default_factory=list[str])
    """Why it may be."""

    notes: list[str] = field(default_factory=list[str])
    one_way: list[str] = field(default_factory=list[str])
    """What the new class may store, and the present one cannot read."""


def try_deploy(
    data_dir: Path, make: Make[StateMachine], migration: Call[Any] | None = None
) -> Trial:
    """Check a class, and perhaps a call of its `@migration`. The node may be running.

    Raises the errors with which the class would refuse the snapshot.
    """
    with Directory(real_disk(), data_dir) as directory:
        results = read_results(directory)  # first, so that the copy of the log covers them
    with read_directory(data_dir) as survivor:
        (survivor.directory.path / RESULTS_FILE).write_bytes(results)
        return _try_on(survivor, make, migration)


def _try_on(survivor: Survivor, make: Make[StateMachine], migration: Call[Any] | None) -> Trial:
    make = machine_for_entries(survivor.anchor.machine, survivor.entries(), survivor.path, make)
    survivor.require_machine(name_of(make()))
    limits = limits_of([survivor]) or DEFAULT_LIMITS
    replica = Replica(make, limits=limits, window=survivor.anchor.window)
    check = check_replay(replica, survivor)
    merge([survivor], replica)
    _check_database(survivor, make)
    stored.skip_ahead(replica.machine)
    check.check_code()
    trial = Trial(
        entries=replica.applied_below - survivor.start,
        has_record=first_run_of(survivor).code is not None,
        lost_commands=check.lost | check.doubtful,
        difference=check.difference,
    )
    trial.problems += [*_problems_of_replay(trial), *map(str, check.edited_timers)]
    recorded = recorded_of(replica.machine)
    if recorded is None:
        trial.doubts += _doubts_about_replay(trial, check, survivor, replica.machine)
        trial.notes.append("Only the calls that the node would replay were checked")
    else:
        _check_state(trial, recorded, level_of(replica), first_run_of(survivor))
        trial.notes.append("The commands run on the leader only, so they were not checked")
    _add_migrations(trial, replica.machine, migration)
    return trial


def _check_database(survivor: Survivor, make: Make[StateMachine]) -> None:
    """Open a copy of the node's database, which knows the migrations that have run."""
    database = database_in(survivor.path)
    snapshot = survivor.anchor.snapshot
    if database is None or (snapshot is not None and is_partial(snapshot)):  # `merge` has done so
        return
    with pinned(database) as copy_database:
        place = place_in(survivor.path, survivor.owner)._replace(borrow=copy_database)
        own = own_machine(stored.made_at(place, make))
        if isinstance(own, DiskStateMachine):
            with closing(receipts_of(own).storage) as storage:
                storage.open()


def _problems_of_replay(trial: Trial) -> Iterator[str]:
    for name, where in trial.lost_commands.items():
        yield f"this class cannot decode the command {name} {where}: keep the old command"
    if trial.difference is not None:
        yield f"{trial.difference}: make the change in a new version"


def _doubts_about_replay(
    trial: Trial, check: ReplayCheck, survivor: Survivor, machine: StateMachine
) -> Iterator[str]:
    if not trial.has_record:
        yield "the node has recorded no checksums: try the directory of another node"
        return
    if stored.disk_machine_in(machine) is not None and not stored.has_run_commands(machine):
        return
    for slot in range(check.compared_below, survivor.start + trial.entries):
        vote = survivor.vote(slot)
        if vote is not None and not all(map(is_for_objects, calls_in(vote.value).values())):
            yield (
                f"no checksum of the state covers the call in slot {slot}, so only results were "
                "compared: stop the node cleanly, and try again"
            )
            return


def _check_state(trial: Trial, recorded: Recorded, level: int, first_run: FirstRun) -> None:
    try:
        warnings = check_edits(recorded, level, handles_in(first_run))
    except MisuseError as error:
        trial.problems.append(str(error))
        return
    trial.problems += problems_of_state(recorded, level)
    trial.notes += [f"Warning: {warning}" for warning in warnings]
    trial.one_way = one_way_changes(recorded, first_run.code)
    if trial.one_way:
        trial.notes.append(
            f"This deploy is one-way: {'; '.join(trial.one_way)}. Once that is stored, the present "
            "code cannot read it. Before a rollback, try that code too"
        )


def _add_migrations(trial: Trial, machine: StateMachine, call: Call[Any] | None) -> None:
    own = own_machine(machine)
    is_active = stored.disk_machine_in(machine) is not None
    if isinstance(own, DiskStateMachine) and (not is_active or own.version > own.active_version):
        _add_outcome(trial, try_migrations(machine), "The migration")
    if call is None:
        for name in migration_limits(machine):
            trial.notes.append(f"To try the migration {name}, add its name and arguments")
    elif not trial.failed_migration:
        _add_outcome(trial, try_migration(machine, call), f"The migration {call.name}")


def _add_outcome(trial: Trial, migrations: MigrationTrial, subject: str) -> None:
    if migrations.failure:
        trial.failed_migration = migrations.failure
        trial.problems.append(migrations.failure)
        return
    trial.migration_seconds = (trial.migration_seconds or 0.0) + migrations.seconds
    trial.notes.append(f"{subject} takes about {migrations.seconds:.3f} s")
    trial.notes += migrations.warnings
