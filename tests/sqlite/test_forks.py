"""A child that is forked beside a busy node can use `sqlite3`."""

import os
import sqlite3
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

import paxos
from paxos import _forks
from paxos.state_machine._disk.machine import receipts_of
from paxos.state_machine._disk.migrations import scripted_storage_of
from paxos.state_machine._disk.stored import isolated
from runtime.event_loop import in_event_loop
from sqlite.shop import Orders, open_shop
from sqlite.solo import Solo
from support.hosts import poll

pytestmark = pytest.mark.skipif(not _forks.CAN_FORK, reason="this platform cannot fork")

SOURCE = str(Path(paxos.__file__).parent)


@contextmanager
def calls_of_sqlite():
    """Collect the lines at which the library enters SQLite, by whether a fork would wait."""
    lines = {True: set(), False: set()}

    def watch(frame, event, function):
        owner = getattr(function, "__self__", None) if event == "c_call" else None
        is_sql = isinstance(owner, sqlite3.Connection | sqlite3.Cursor)
        if is_sql and frame.f_code.co_filename.startswith(SOURCE):
            is_delaying = any(delay._is_owned() for delay in _forks._delays.copy())
            lines[is_delaying].add(f"{frame.f_code.co_filename}:{frame.f_lineno}")

    threading.setprofile(watch)
    sys.setprofile(watch)
    try:
        yield lines
    finally:
        sys.setprofile(None)
        threading.setprofile(None)


@pytest.mark.no_cover
@in_event_loop
async def test_a_node_delays_forks_whenever_it_is_in_sqlite(tmp_path):
    with calls_of_sqlite() as lines:
        async with open_shop(tmp_path, "A", snapshot_entries=5) as shop:
            await shop.place(*"abcdefgh")
            await shop.nodes["A"].ask(Orders.items.call())
            await shop.nodes["A"].call(Orders.compare_rows.call())
            await shop.items("A")
            await shop.commit("A")
            await shop.until_snapshot("A")
            await shop.kill("A")
            await shop.start("A")
            await shop.place("tea")
    assert lines[True]
    assert not lines[False]


@pytest.mark.no_cover
def test_migrations_copies_and_rescues_delay_forks(tmp_path):
    with calls_of_sqlite() as lines:
        solo = Solo("create virtual table t using fts5(a)", "create table u(a)", directory=tmp_path)
        storage = scripted_storage_of(solo.machine)
        storage.why_unfit(2)
        storage.try_migrations(2)
        solo.migrate()
        solo.check_copy()
        list(storage.peek())
        storage.export().close()
        storage.keep_if_ahead(0)
        receipts_of(solo.machine.own).commit()
        storage.rescue()
        storage.use_rescued()
        solo.kill()
    assert lines[True]
    assert not lines[False]


def test_a_long_migration_lets_a_waiting_fork_in(monkeypatch):
    rows = "with n(i) as (select 1 union all select i + 1 from n limit 50000) select i from n"
    solo = Solo("", f"create table t as {rows}")
    turns = []
    monkeypatch.setattr(_forks, "_yield_to_fork", lambda: turns.append(len(_forks._delays)))
    scripted_storage_of(solo.machine).run_scripts(2, [f"create table t as {rows}"])
    assert turns.count(0) > 5


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_query_does_not_wait_for_a_fork_that_waits_for_its_own_thread(monkeypatch):
    monkeypatch.setattr(_forks, "MAX_FORK_DELAY", 10)
    monkeypatch.setattr(_forks, "FORK_HEAD_START", 20)
    solo = Solo("create table t(a)")

    def fork():
        if not (child := os.fork()):
            os._exit(0)
        os.waitpid(child, 0)

    thread = threading.Thread(target=fork)
    with isolated(solo.machine):  # as in `read_local`
        thread.start()
        poll(lambda: _forks._waiting_forks)
        solo.machine.own.read("select * from t")
        has_fork_given_up = not _forks._waiting_forks
    thread.join()
    assert not has_fork_given_up


PROGRAM = """
import os, signal, sqlite3, threading, time
from sqlite.solo import Solo

def report(db):
    return db.execute("select count(distinct upper(a) || '!') from t").fetchall()

solo = Solo("create table t(a)")
solo.do(lambda db: db.executemany("insert into t values (?)", [[str(n)] for n in range(50000)]))
is_done = threading.Event()

def work():
    while not is_done.is_set():
        solo.look(report)
        solo.do(report)

thread = threading.Thread(target=work)
thread.start()
try:
    for _ in range(100):
        time.sleep(0.005)  # so that the fork comes in the middle of a statement
        if not (child := os.fork()):
            signal.alarm(20)
            sqlite3.connect(":memory:").execute("select 1")
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0, "a child has hung"
finally:
    is_done.set()
    thread.join()
"""


@pytest.mark.long
def test_children_that_are_forked_during_sql_use_sqlite():
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1])}
    subprocess.run([sys.executable, "-c", PROGRAM], env=environment, check=True, timeout=100)
