"""Loads a state machine from a worker thread, although it belongs to the event loop's thread.

A machine may be bound to its thread, as a `sqlite3` connection is. On another one, a command could
fail on this node alone. So a worker reads the disk, and has the event loop create the
machine and run its commands, in short steps.

`restore` is one long call, which cannot be divided. It runs on the worker if that works.
"""

import gc
import logging
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from time import perf_counter
from traceback import clear_frames
from typing import Final

from paxos._engine.events import Restore
from paxos._engine.replication.catch_up import catch_up
from paxos._history.running_rules import hosts_machines
from paxos.log.entries import Entry
from paxos.runtime._capacity.allocator import release_free_memory
from paxos.runtime._driver.disk_thread import is_off_the_loop, on_the_loop
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine
from paxos.state_machine._disk.machine import DiskStateMachine
from paxos.state_machine._disk.stored import rows_of
from paxos.state_machine._errors import MachineError, causes_of, is_from_signal, words
from paxos.state_machine._privacy import for_log
from paxos.state_machine._replica.executor import stream_of
from paxos.state_machine._replica.replica import Make, Replica, Restored, executor_of
from paxos.state_machine._replica.snapshots import Description, SnapshotError, digest_of
from paxos.store._log_store import LogStore
from paxos.store._task_results import Chunks

log = logging.getLogger("paxos.runtime")

STEP: Final = 0.01
"""Seconds after which a replay lets the event loop do other work."""


def made_on_the_loop[M: StateMachine](make: Make[M]) -> Make[M]:
    """Return the factory for a replica that the functions of this module will load."""
    return partial(_make_machine, make)


@hosts_machines
def _make_for_replica[M: StateMachine](make: Make[M]) -> M:
    """Stand in for the replica, which is not on the event loop's stack."""
    return make()


def _make_machine[M: StateMachine](make: Make[M]) -> M:
    """Create a machine on the event loop, or else here. Django's ORM refuses to run on a loop."""
    try:
        return on_the_loop(partial(_make_for_replica, make))
    except Exception as error:
        if not is_off_the_loop() or isinstance(error, MachineError) or is_from_signal(error):
            raise
        reason = words(error)
    machine = make()
    on_the_loop(partial(_use_connections, own_machine(machine)))
    log.info("created the machine on a worker thread, because the event loop raised %s", reason)
    return machine


def replay[M: StateMachine](replica: Replica[M], store: LogStore, chunks: Chunks | None) -> None:
    """Do the work of `catch_up` from a worker thread."""
    catch_up(replica, store, chunks, restore=restore, apply=apply_in_steps)


def apply_in_steps[M: StateMachine](replica: Replica[M], entries: Iterable[Entry[bytes]]) -> None:
    """Apply the entries of the next slots on the event loop, and run their SQL on this thread."""
    remaining = deque(entries)
    executor = executor_of(replica)
    was_deferring = executor.defers_rows
    executor.defers_rows = True
    try:
        while remaining:
            on_the_loop(partial(_apply_one_step, replica, remaining))
    finally:
        executor.defers_rows = was_deferring
    if (rows := rows_of(replica.machine)) is not None:
        rows.commit()


def _apply_one_step[M: StateMachine](replica: Replica[M], remaining: deque[Entry[bytes]]) -> None:
    deadline = perf_counter() + STEP

    def must_pause() -> bool:
        return perf_counter() >= deadline

    def finish_entry() -> None:
        replica.apply(replica.applied_below, remaining.popleft())

    while remaining and not must_pause():
        if replica.apply_part(replica.applied_below, remaining[0], must_pause, finish_entry):
            finish_entry()


def read_on_the_loop(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the chunks of a replica's snapshot, each of which takes one step of the event loop."""
    while (chunk := on_the_loop(lambda: next(chunks, None))) is not None:
        yield chunk


def restore[M: StateMachine](
    replica: Replica[M], description: Description, chunks: Iterable[bytes]
) -> None:
    """Do the work of `Replica.restore` from a worker thread."""
    loaded = restored(replica, description, chunks)
    on_the_loop(partial(replica.install, loaded))


def perform_restore[M: StateMachine](task: Restore[M]) -> Restored[M]:
    """Do the work of `Restore.perform` from a worker thread."""
    release_free_memory()  # glibc would not let this thread reuse what others have freed
    try:
        with closing(task.chunks):
            return restored(task.replica, task.description, task.chunks)
    except SnapshotError as error:
        _free_failed_machine(error)
        raise
    except MemoryError as error:  # the replica is unchanged, so the node can try again
        _free_failed_machine(error)
        raise SnapshotError(f"the snapshot cannot be restored: {words(error)}") from error


def _free_failed_machine(error: BaseException) -> None:
    """Free what a failed restore has loaded, or the next attempt would have even less memory."""
    for cause in causes_of(error):
        clear_frames(cause.__traceback__)
    gc.collect()  # a user's machine may have reference cycles


def restored[M: StateMachine](
    replica: Replica[M], description: Description, chunks: Iterable[bytes]
) -> Restored[M]:
    """Load a snapshot into a machine that works on the event loop. Raises `SnapshotError`."""
    load = partial(replica.restored, description, chunks)
    if not is_off_the_loop() or not _has_own_snapshots(replica.machine):
        return load()
    try:
        return _checked(load(_read_back=_snapshot_on_the_loop))
    except SnapshotError as error:
        if any(isinstance(cause, MemoryError) for cause in causes_of(error)):
            raise
        reason = for_log(str(error), error)  # a record must not keep the failed machine alive
    log.info("restoring a snapshot on the event loop, because on a worker thread %s", reason)
    return on_the_loop(load)


def _has_own_snapshots(machine: StateMachine) -> bool:
    """Whether the user's code saves or loads the state. The library's works on any thread."""
    cls = type(own_machine(machine))
    base = DiskStateMachine if issubclass(cls, DiskStateMachine) else TypedStateMachine
    return (cls.snapshot, cls.restore) != (base.snapshot, base.restore)


def _snapshot_on_the_loop(start: Callable[[], Iterator[bytes]]) -> Iterator[bytes]:
    return read_on_the_loop(on_the_loop(start))


def _checked[M: StateMachine](loaded: Restored[M]) -> Restored[M]:
    """Raise `SnapshotError` unless the event loop sees the same state as this thread."""
    try:
        on_the_loop(partial(_use_connections, own_machine(loaded.machine)))
        if loaded.digest.value() == loaded.description.state_digest:
            return loaded
        # `has_converted` has accepted a difference, which the thread may have caused.
        digest = digest_of(stream_of(loaded.sessions, loaded.machine))
    except Exception as error:
        if is_from_signal(error):
            raise
        raise SnapshotError(f"the machine becomes unusable: {words(error)}") from error
    if digest.value() != loaded.digest.value():
        raise SnapshotError("the machine has a different state")
    return loaded


def _use_connections(machine: StateMachine) -> None:
    """Let SQLite check its thread. `snapshot` does not read a database that is only an index."""
    sqlite3 = sys.modules.get("sqlite3")  # some builds of Python lack it
    if sqlite3 is None:
        return
    for value in vars(machine).values():
        if isinstance(value, sqlite3.Connection):
            value.cursor().close()
