"""Wherever a call is when its node abandons it, the next calls find the database in order."""

import dis
import gc
import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import cache
from itertools import count, pairwise
from threading import get_ident

import pytest

from paxos.runtime._driver.abandoning import Abandoned, forget_thread
from paxos.sqlite._dbapi.current import current
from paxos.state_machine._evaluation.limits import release_memory
from sqlite.test_writer import NOW, Node, insert

TIMEOUT = 30
TOOL = 3
EVENTS = sys.monitoring.events

pytestmark = [
    pytest.mark.no_cover,
    # A call that ends just as it opens a connection leaves that to the garbage collector.
    pytest.mark.filterwarnings("ignore:.*unclosed database"),
    pytest.mark.filterwarnings("ignore:.*finalizing database connection"),
]


@cache
def entries_of_blocks(code):
    """Python delivers no exception between `__enter__` and its block."""
    steps = pairwise(dis.get_instructions(code))
    return {call.offset for load, call in steps if load.argrepr == "__enter__"}


class Abandonment:
    """Takes the database from a job at one point, and raises `Abandoned` some points later.

    A point is where Python can deliver an exception from another thread: the start of a function,
    the end of a call into C, and a jump back.
    """

    def __init__(self, point, delay, take, calls):
        self.place = None
        """Where the job was when it lost the database."""

        self.error = None
        """Its traceback keeps the job's cursors alive."""

        self._points_to_go = point
        self._delay = delay
        self._take = take
        self._calls = calls
        self._thread = None

    def run(self, job):
        sys.monitoring.use_tool_id(TOOL, "points")
        sys.monitoring.register_callback(TOOL, EVENTS.PY_START, self._on_start)
        sys.monitoring.register_callback(TOOL, EVENTS.PY_RESUME, self._on_start)
        sys.monitoring.register_callback(TOOL, EVENTS.C_RETURN, self._on_return_from_c)
        sys.monitoring.register_callback(TOOL, EVENTS.JUMP, self._on_jump)
        try:
            job(self._begin)
        except BaseException as error:  # noqa: BLE001 - a node ignores it too
            self.error = error
        finally:
            self._thread = None
            sys.monitoring.free_tool_id(TOOL)
            forget_thread()

    def _begin(self):
        events = EVENTS.PY_START | EVENTS.PY_RESUME | EVENTS.CALL | EVENTS.JUMP
        sys.monitoring.set_events(TOOL, events)
        self._thread = get_ident()

    def _on_start(self, _code, _offset):
        self._visit()

    def _on_return_from_c(self, code, offset, _function, _argument):
        if offset not in entries_of_blocks(code):
            self._visit()

    def _on_jump(self, _code, source, target):
        if target <= source:
            self._visit()

    def _visit(self):
        if get_ident() != self._thread:
            return
        if self.place is None:
            self._points_to_go -= 1
            # The event loop would wait for this lock, and so come at a later point.
            is_blocked = any(call and call._interrupt_lock._is_owned() for call in self._calls())
            if self._points_to_go >= 0 or is_blocked:
                return
            frame = sys._getframe(2)
            self.place = f"{frame.f_code.co_filename}:{frame.f_lineno}"
            self._take()
        self._delay -= 1
        if self._delay == -1:
            raise Abandoned


def abandon_at_each_point(job, take, calls, check, delay):
    with ThreadPoolExecutor(1) as worker, ThreadPoolExecutor(1) as loop:
        for point in count():
            abandonment = Abandonment(point, delay, lambda: loop.submit(take).result(), calls)
            worker.submit(abandonment.run, job).result(TIMEOUT)
            if abandonment.place is None:
                assert abandonment.error is None
                assert point > 100
                gc.collect()  # while its warnings are ignored
                return
            try:
                check()
            except BaseException as error:
                error.add_note(f"after an abandonment at {abandonment.place}, point {point}")
                raise
            worker.submit(release_memory, abandonment.error or BaseException()).result(TIMEOUT)


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path)
    node.choose(node.migrate())
    node.lead()
    node.choose(node.run(insert("a"), insert("b")))
    node.rows.commit()
    yield node
    node.receipts.close()


def with_open_cursors(db):
    cursors = [db.execute("select * from items") for _ in range(2)]
    cursors[0].close()
    db.execute(insert("lost"))
    return cursors


def with_savepoints(db):
    with suppress(sqlite3.IntegrityError), db._savepoint():
        _unfinished = db.execute("select * from items")
        db.executemany("insert into items(name) values (?)", iter([["lost"], ["a"]]))


def with_callbacks(db):
    db.create_function("f", 0, lambda: "lost")
    return db.execute("insert into items(name) values (f() || date('now')) returning id")


def with_a_new_table(db):
    db.executescript("create table lost(x); insert into lost select id from items")


def with_reads(db):
    db.create_function("f", 0, int)
    cursors = [db.execute("select f() from items") for _ in range(2)]
    cursors[0].close()
    return cursors, db.execute("select count(*) from items").fetchall()


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


DELAYS = [0, long(1), long(5), long(25)]
COMMANDS = [with_open_cursors, long(with_savepoints), long(with_callbacks), long(with_a_new_table)]


@pytest.mark.parametrize("delay", DELAYS)
@pytest.mark.parametrize("command", COMMANDS)
def test_an_abandoned_command_is_undone_and_stops_no_node(node, command, delay):
    def job(begin):
        def series():
            begin()
            node.fork.end(node.fork.run(run_command, NOW).statements)

        node.fork.run_series(series)

    def take():
        node.fork.abandon()

    def run_command():
        kept.append(command(current()))
        return False

    def check():
        """The step before the abandoned one is chosen afterward."""
        node.choose(in_flight.pop())
        node.lead()
        node.choose(node.run("delete from items where name = 'c'"))
        assert node.items() == [(1, "a"), (2, "b")]
        in_flight.append(node.run(insert("c")))
        assert in_flight != [b""]

    kept = []
    in_flight = [node.run(insert("c"))]
    abandon_at_each_point(job, take, lambda: [node.fork._recording], check, delay)


@pytest.mark.long
@pytest.mark.parametrize("delay", DELAYS)
def test_an_abandoned_query_leaves_no_transaction_and_stops_no_node(node, delay):
    def job(begin):
        with node.rows.one_read_transaction():
            begin()
            node.rows.read(lambda: kept.append(with_reads(current())))

    def calls():
        return [reader._query for reader in storage.readers._all]

    def check():
        name = next(names)
        node.choose(node.run(f"update items set name = {name} where id = 2"))  # noqa: S608 - a number
        assert node.items() == [(1, "a"), (2, name)]
        storage.raise_if_damaged()
        with closing(sqlite3.connect(storage._path, timeout=0)) as connection:
            connection.execute("pragma synchronous = off")
            assert connection.execute("pragma wal_checkpoint(restart)").fetchone()[0] == 0

    kept = []
    names = count()
    storage = node.rows.storage
    abandon_at_each_point(job, node.rows.abandon_queries, calls, check, delay)
