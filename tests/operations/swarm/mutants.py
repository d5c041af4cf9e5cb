"""Bugs that the swarm must find. Each is a context manager that plants one."""

from collections.abc import Callable
from contextlib import contextmanager, nullcontext
from math import inf
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import AsyncMock, patch
from zlib import adler32

from msgspec.structs import replace

from operations.swarm import sqlite_syncs
from paxos._engine.calls.query_job import RunQueries
from paxos._engine.capacity import footprint
from paxos._engine.capacity.footprint import Footprint
from paxos._engine.capacity.quota import Quota
from paxos._engine.client.liveness import Liveness
from paxos._engine.divergence.comparison import Comparison
from paxos._engine.divergence.containment import Containment
from paxos._engine.divergence.replay import ReplayCheck
from paxos._engine.leadership.host_health import HostHealth
from paxos._engine.once.runner import Runner
from paxos._engine.storage.storage_upkeep import StorageUpkeep
from paxos._history import rules
from paxos.cli._client import timers as _timers
from paxos.objects._machine import downtime
from paxos.objects._machine.machine import Objects
from paxos.runtime._backup.create import Rescue
from paxos.runtime._monitors.class_monitor import ClassMonitor
from paxos.runtime._monitors.slow_queries import SlowQueries
from paxos.runtime._net.outbound import Link
from paxos.runtime._sockets import dial
from paxos.runtime._try_deploy import trial
from paxos.sqlite._disk import files as _files
from paxos.sqlite._disk import rows as _rows
from paxos.sqlite._node import copies as _copies
from paxos.sqlite._node import storage as _storage
from paxos.sqlite._reading.reader import _Query
from paxos.sqlite._steps.changes import is_migration
from paxos.sqlite._steps.inputs import RecordedInputs
from paxos.sqlite._writing import replay as _replay
from paxos.sqlite._writing.recording import Recording
from paxos.sqlite._writing.transaction import OpenSteps
from paxos.sqlite._writing.writer import Writer
from paxos.state_machine._classic.item_index import ItemIndex
from paxos.state_machine._classic.journal import Journal
from paxos.state_machine._disk.receipts import Receipts
from paxos.state_machine._evaluation.evaluator import Evaluator
from paxos.state_machine._inspection import checksums as _checksums
from paxos.state_machine._tree.tree import Tree
from paxos.state_machine._trust import Doubt, Trust

CRASHING_DATABASE = "sqlite one_node frequent_snapshots power_cuts restart crash_before_sync"
BUSY_DATABASE = "once sqlite slow_code slow_rows frequent_snapshots depose_during_burst"


class Mutant(NamedTuple):
    plant: Callable
    switches: frozenset
    """With these switches, a few seeds find the bug."""

    failure: str
    """A pattern for the error with which those seeds fail."""


MUTANTS = {}


def mutant(switches, failure):
    def register(plant):
        MUTANTS[plant.__name__] = Mutant(plant, frozenset(switches.split()), failure)
        return plant

    return register


def _without(owner, function):
    return patch.object(owner, function, lambda *_, **__: None)


# Databases.

database_mutant = mutant(CRASHING_DATABASE, "wrong|diverged|database|replay differs")


@database_mutant
def synchronous_off():
    """SQLite never syncs, although the library still syncs its WAL and its directory."""
    return patch.object(sqlite_syncs, "sync_paths", lambda _: None)


@database_mutant
@contextmanager
def no_database_syncs():
    with (
        synchronous_off(),
        patch.object(_copies, "sync_file", lambda _: None),
        patch.object(_files, "sync_file", lambda _: None),
        patch.object(_storage, "sync_file", lambda _: None),
    ):
        yield


@database_mutant
def trims_too_early():
    """Let the log be trimmed after a commit, without a sync."""

    def sync(upkeep):
        upkeep.receipts.commit()
        yield from ()

    return patch.object(StorageUpkeep, "sync", sync)


@database_mutant
def applies_twice():
    """Run a command again that the database already contains."""
    real_apply = Receipts.apply

    def apply(receipts, *arguments):
        receipts._stored = receipts.applied
        return real_apply(receipts, *arguments)

    return patch.object(Receipts, "apply", apply)


@database_mutant
def skips_commands():
    """Commit the receipts of commands, but not their changes."""
    real_commit = _storage.SQLiteStorage.commit

    def commit(storage, progress, receipts):
        if receipts:
            storage.guard.execute("delete from events where id = (select max(id) from events)")
        real_commit(storage, progress, receipts)

    return patch.object(_storage.SQLiteStorage, "commit", commit)


@mutant("sqlite tables one_node back_up_cluster", "cannot be restored")
def copies_wrong_counters():
    real_insert = _rows._insert

    def insert(connection, table, rows):
        if table.name == "sqlite_sequence":  # as if those of the load's own inserts had remained
            real_insert(connection, table, rows)
        real_insert(connection, table, rows)

    return patch.object(_rows, "_insert", insert)


@mutant("sqlite one_node power_cuts run_report", "older copy")
def relies_on_checkpoints():
    return _without(_storage, "sync_file")


# Timers and deploys.


@mutant("set_alarms timers alarms one_node", "early")
def counts_time_before_timer():
    return patch.object(downtime, "waited_for", lambda *_: inf)


@mutant("edit_history tries_deploys one_node", "missed alarm")
def approves_changed_results():
    return patch.object(trial, "_problems_of_replay", lambda *_: [])


@mutant("edit_history one_node", "rewritten")
def accepts_rewrites():
    return _without(ReplayCheck, "_add")


@mutant("misconfigure_host stop_serving", "wrong replica serves")
def serves_although_outvoted():
    return _without(Containment, "_enforce")


@mutant("misconfigure_host huge_state", "missed alarm")
def compares_no_whole_states():
    return _without(Comparison, "add_scan")


# Commands that run once.


@mutant("once one_node", "confirmed as|do not match|is lost|has no order|lacks an acknowledged")
def answers_without_changes():
    """Records answer their callers, but those of `Shop.buy` change nothing."""
    real_apply = Tree.apply
    return patch.object(
        Tree, "apply", lambda tree, it, *rest: [] if b"paid" in it else real_apply(tree, it, *rest)
    )


@mutant("once one_node back_up_cluster", "on_new_cluster")
def skips_new_cluster_hook():
    return patch.object(Evaluator, "new_cluster", lambda own, root, _, it: own.prepare(root, it))


@mutant("once one_node run_slow_command", "no remedy|unavailable")
def waits_for_endless_command():
    def wait(runner, _now):
        runner.due = inf

    return patch.object(Runner, "abandon_job", wait)


@mutant("once one_node timers slow_code fail_timer", "the failed timers")
def reports_retry_too_early():
    return patch.object(_timers, "_have_run", AsyncMock(return_value=True))


# Databases that follow records.


@mutant(BUSY_DATABASE, "wrong replica|differs")
def commits_unchosen_steps():
    real_commit = OpenSteps.commit

    def commit(transaction, progress):
        transaction.hold(len(transaction.steps))
        transaction.held = transaction.chosen
        real_commit(transaction, progress)

    return patch.object(OpenSteps, "commit", commit)


@mutant(BUSY_DATABASE, "wrong replica|differs")
def keeps_steps_of_deposed_leader():
    def drop_unchosen(transaction):
        transaction.held = min(transaction.held, transaction.chosen)
        del transaction.steps[transaction.chosen :]

    return patch.object(OpenSteps, "drop_unchosen", drop_unchosen)


@mutant(BUSY_DATABASE, "wrong|differs|savepoint")
def loses_half_of_running_command():
    """A commit between two statements does not restore the earlier ones."""
    return patch.object(Recording, "suspended", lambda _: nullcontext())


@mutant("once sqlite slow_rows one_node watch_journal", "lacks an acknowledged|a watch")
def queries_skip_commit():
    real_perform = RunQueries.perform

    def perform(job, must_stop):
        job._rows = None
        real_perform(job, must_stop)

    return patch.object(RunQueries, "perform", perform)


@mutant("once sqlite jobs slow_rows one_node back_up_between_orders", "wrong replica|differs")
def exports_lagging_rows():
    return patch.object(Writer, "export", lambda writer: writer.storage.export())


@mutant("once sqlite one_node restart", "wrong replica|differs")
def runs_step_twice():
    real_append = Receipts.append

    def append(receipts, statements, migrated):
        if not is_migration(statements):
            receipts._stored = receipts.applied
        real_append(receipts, statements, migrated)

    return patch.object(Receipts, "append", append)


@mutant(f"once {CRASHING_DATABASE}", "older copy")
def trims_before_rows_are_synced():
    return patch.object(Writer, "sync", Writer.commit)


@mutant("once sqlite", "writes other values")
def draws_own_random_numbers():
    def inputs(statement):
        return RecordedInputs(replace(statement, seed=statement.seed[::-1]))

    return patch.object(_replay, "RecordedInputs", inputs)


@mutant("once sqlite edit_database", "goes on after")
def goes_on_after_mismatch():
    real_run_changes = _replay.run_changes

    def run_changes(guard, changes, _on_difference):
        real_run_changes(guard, changes, lambda _error: None)

    return patch.object(_replay, "run_changes", run_changes)


@mutant("once sqlite large_state edit_database", "wrong replica serves|no remedy")
def serves_after_mismatch():
    real_set = Trust.set

    def set_doubt(trust, doubt, *arguments):
        if doubt is not Doubt.DAMAGED:
            real_set(trust, doubt, *arguments)

    return patch.object(Trust, "set", set_doubt)


# Capacity.


@mutant("fill_class stock one_node", "missed refusal")
def forgets_buffers():
    return patch.object(footprint, "MAX_BUFFER_BYTES", 0)


@mutant("fill_class stock one_node", "needless refusal|unavailable")
def never_recounts():
    return _without(Footprint, "claim_recount")


@mutant("fill_class stock one_node", "exceed the reserve")
def has_endless_reserve():
    return _without(Quota, "_is_reserve_spent")


@mutant("overwrite_on_small_disk stock small_segments one_node", "fills the disk")
def never_compacts_early():
    return _without(Footprint, "claim_compaction")


# Old data.


@mutant("old_data", "diverged|replay differs")
def changes_checksums():
    """Nodes of this release still agree with each other."""
    return patch.object(_checksums, "crc32", adler32)


@mutant("old_data sqlite", "wrong replica|diverged")
def applies_new_rules_early():
    return patch.object(rules, "REVISED_RULES", 0)


# Bad calls.


# If the query blocks a quorum for long, the concurrent write fails first.
@mutant("ask_slow_query sqlite", "one query has blocked|unavailable")
def ignores_slow_queries():
    return _without(SlowQueries, "check")


@mutant("ask_endless_sql once sqlite one_node", "missed refusal")
def has_no_limit_for_sql():
    return patch.object(_Query, "_is_late", lambda *_: False)


@mutant("update_on_read_only_root sqlite one_node", "unable to open")
def needs_temporary_directory():
    return _without(_storage, "keep_temporary_files_in")


@mutant("move_many_records one_node", "quadratic")
def searches_for_each_item():
    return patch.object(Journal, "index_of", lambda _journal, items: ItemIndex(items))


@mutant("set_all_clocks_ahead timers one_node", "a node logs")
def hides_frozen_time():
    return _without(ClassMonitor, "_check_recorded_time")


@mutant("set_all_clocks_ahead timers one_node", "wrong clock")
def never_resets_time():
    return patch.object(Objects, "reset_time", SimpleNamespace(call=_harmless_call))


def _harmless_call():
    return Objects.discard_failed.call(None)


@mutant("forget_to_activate one_node", "a node logs")
def hides_inactive_version():
    return _without(ClassMonitor, "_check_version")


@mutant("salvage_damaged_log one_node", "is lost")
def salvages_silently():
    return patch.object(Rescue, "warnings", lambda _: [])


# Sick hosts.


@mutant("slow_down_lookups host_names", "unavailable")
def forgets_late_lookups():
    return _without(dial, "_remember")


@mutant("leak_descriptors", "unavailable")
@contextmanager
def leads_while_sick():
    """A leader hands over if it notices the failures, or if a peer cannot connect to it."""
    with _without(HostHealth, "record_failure"), _without(HostHealth, "record_unreachable"):
        yield


@mutant("forget_connections", "unavailable|stuck")
def keeps_silent_links():
    return patch.object(Link, "_time_left", lambda *_: inf)


@mutant("block_process", "unavailable")
def waits_for_silent_node():
    return patch.object(Liveness, "fails_at", inf)


@mutant("run_short_of_space small_headroom", "missed refusal")
def counts_room_of_dead_members():
    return patch.object(Quota, "_live_members", lambda quota: list(quota._machine.node.log.voters))
