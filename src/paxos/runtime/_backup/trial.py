"""Tries a deploy: replays a copy of a data directory with a new class."""

from dataclasses import dataclass
from math import inf
from pathlib import Path

from paxos.durable.disk import Directory, real_disk
from paxos.engine._divergence.findings import Difference
from paxos.engine._divergence.observer import Observer
from paxos.engine._divergence.record import (
    Code,
    Page,
    RecordOwner,
    RunRecord,
    Sample,
    decode_record,
)
from paxos.engine._divergence.replay import ReplayCheck
from paxos.engine.budget import stopped_clock
from paxos.errors import MisuseError
from paxos.runtime._backup.create import limits_of, read_directory
from paxos.runtime._backup.merge import merge
from paxos.runtime._backup.survivor import Survivor
from paxos.runtime._data_dir.machine import machine_for_entries
from paxos.runtime._data_dir.results import read_results
from paxos.state_machine._checksums import checksums_of, own_machine
from paxos.state_machine._logged_calls import commands_of, signatures_of
from paxos.state_machine._stored import skip_ahead, why_not_migrate
from paxos.state_machine.application import StateMachine, name_of
from paxos.state_machine.replica import Make, Replica
from paxos.state_machine.sessions import DEFAULT_LIMITS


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


def try_deploy(
    data_dir: Path, make: Make[StateMachine], make_old: Make[StateMachine] | None = None
) -> Trial:
    """Compare a replay with the node's record, or else with a replay by the old class.

    The node may be running. Raises the errors with which the new class would refuse the snapshot.
    """
    with Directory(real_disk(), data_dir) as directory:
        results = read_results(directory)  # first, so that the copy of the log covers them
    with read_directory(data_dir) as survivor:
        if make_old is None:
            record = decode_record(
                results, RecordOwner(survivor.owner.incarnation, survivor.anchor.machine)
            )
        else:
            record = _record_of(survivor, make_old)
        record.page.difference = None  # it belongs to an earlier deploy
        replica, check = _replay(survivor, make, record)
    entries = replica.applied_below - survivor.start
    machine = replica.machine
    return Trial(
        entries=entries,
        has_record=record.code is not None,
        lost_commands=check.lost | check.doubtful,
        difference=check.difference,
        not_compared=_not_compared(replica, record.page.state) if entries else [],
        unversioned_commands=_unversioned(machine, record),
        failed_migration=why_not_migrate(machine, machine.version, has_time_limit=False),
    )


def _record_of(survivor: Survivor, make: Make[StateMachine]) -> RunRecord:
    no_commands = Code(signatures={}, meanings={})  # so that none counts as lost
    replica, check = _replay(survivor, make, RunRecord(no_commands, Page()))
    record = check.take_unsaved()
    record.page.state = Sample(replica.applied_below, checksums_of(replica.machine))
    return record


def _not_compared(replica: Replica[StateMachine], sample: Sample | None) -> list[str]:
    keys = list(checksums_of(replica.machine))
    if sample is not None and sample.applied_below == replica.applied_below:
        keys = [key for key in keys if key not in sample.checksums]
    return [key.name for key in keys]


def _replay(
    survivor: Survivor, make: Make[StateMachine], record: RunRecord
) -> tuple[Replica[StateMachine], ReplayCheck]:
    anchor = survivor.anchor
    make = machine_for_entries(anchor.machine, survivor.entries(), survivor.path, make)
    replica = Replica(make, limits=limits_of([survivor]) or DEFAULT_LIMITS, window=anchor.window)
    name = name_of(replica.machine)
    if anchor.machine not in {name, ""}:
        raise MisuseError(f"{survivor.path} holds the state of {anchor.machine}, not of {name}")
    logged = range(survivor.start, survivor.end)
    check = ReplayCheck(replica, record, logged, accepts_loss=True, max_state_bytes=inf)
    Observer(replica, check, epoch=0, clock=stopped_clock)  # attaches itself to the replica
    merge([survivor], replica)
    skip_ahead(replica.machine)
    check.check_code()
    return replica, check


def _unversioned(machine: StateMachine, record: RunRecord) -> list[str]:
    """Return the commands that are new or have other parameters, but need no activation."""
    if record.code is None or not record.code.signatures:
        return []
    active_version = own_machine(machine).active_version
    signatures = signatures_of(machine)
    return [
        method.name
        for method in commands_of(machine)
        if method.newest <= active_version
        and signatures[method.name] != record.code.signatures.get(method.name)
    ]
