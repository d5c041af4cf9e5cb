"""Tries a deploy: runs the new and the old class on one copy of a data directory."""

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeAlias

from msgspec.structs import replace

from paxos.durable.disk import Directory, real_disk
from paxos.errors import FaultError
from paxos.runtime._backup.create import read_directory
from paxos.runtime._backup.recorded import record_of
from paxos.runtime._backup.survivor import Survivor
from paxos.runtime._data_dir.results import RESULTS_FILE, read_results
from paxos.runtime._data_dir.running import RUNNING_FILE, unfinished_call
from paxos.runtime._try_deploy.trial_run import DATABASE_COPY, Job, JobReport, run_job
from paxos.runtime._try_deploy.trial_verdict import Evidence, Pair, Trial, judge
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._replica.replica import Make
from paxos.state_machine._replica.tracing import RunningCall

Release: TypeAlias = Callable[[Job], JobReport]
"""Does a job with one class. Raises `FaultError` if that dies or hangs."""


def try_deploy(
    data_dir: Path, make: Make[StateMachine], make_old: Make[StateMachine] | None = None
) -> Trial:
    """Like `try_releases`, for classes that this process has loaded."""
    old = None if make_old is None else partial(run_job, make_old)
    return try_releases(data_dir, partial(run_job, make), old)


def try_releases(data_dir: Path, new: Release, old: Release | None) -> Trial:
    """Compare a class with the node's record, and with the old class if there is one.

    The node may be running. Raises the errors with which a class would refuse the snapshot.
    """
    with Directory(real_disk(), data_dir) as directory:
        results = read_results(directory)  # first, so that the copy of the log covers them
    with read_directory(data_dir) as survivor:
        copy = survivor.directory.path
        (copy / RESULTS_FILE).write_bytes(results)
        survivor.copy_database(str(copy / DATABASE_COPY))
        job = Job(os.fsencode(data_dir), str(copy), has_old_class=old is not None)
        return judge(_gather(survivor, job, new, old))


def _gather(survivor: Survivor, job: Job, new: Release, old: Release | None) -> Evidence:
    record = record_of(survivor)
    unrecorded = max(survivor.start, max(record.page.results, default=-1) + 1)
    stuck = unfinished_call(Path(job.copy), unrecorded)
    if stuck != unfinished_call(survivor.path):  # a running node has finished it since the copy
        stuck = None
    if stuck is not None:
        job = _avoiding(job, stuck, survivor)
    pair = None
    if old is not None:
        job, stuck, before = _run_old(old, job, stuck, survivor)
        job = replace(job, old_state=before.state)
        pair = Pair(before, _run(new, replace(job, activates=True)))
        removed = tuple(name for name in before.commands if name not in pair.new.commands)
        if removed and job.rehearses:  # only one class has run their calls
            job = replace(job, omitted=removed)
            pair = Pair(_run(old, job), _run(new, replace(job, activates=True)))
    if pair is not None and job.below is None:
        report = pair.new
    else:
        report = _run(new, replace(job, below=None, activates=True))
    has_whole_log = survivor.anchor.first_kept == 0
    return Evidence(report, pair, record, survivor.start, stuck, has_whole_log)


def _run_old(
    old: Release, job: Job, stuck: RunningCall | None, survivor: Survivor
) -> tuple[Job, RunningCall | None, JobReport]:
    """Return the job that the old class can do, the logged call that it cannot, and its report."""
    try:
        return job, stuck, _run(old, job)
    except FaultError:
        call = unfinished_call(Path(job.copy))
        if call is None:
            raise
    job = _avoiding(job, call, survivor)
    return job, None if job.below is None else call, _run(old, job)


def _avoiding(job: Job, stuck: RunningCall, survivor: Survivor) -> Job:
    """On the state in which one call is stuck, any rehearsed call could be, too."""
    return replace(job, rehearses=False, below=stuck.slot if stuck.slot < survivor.end else None)


def _run(release: Release, job: Job) -> JobReport:
    Path(job.copy, RUNNING_FILE).unlink(missing_ok=True)
    return release(job)
