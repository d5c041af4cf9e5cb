"""The rows of a leader and a follower, without a log: what is chosen, and only that, is read."""

import os
import sqlite3
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from random import Random

import pytest

from paxos import MisuseError
from paxos.sqlite import SQLiteStateMachine
from paxos.sqlite._dbapi.current import current
from paxos.state_machine._database.storage import Place
from paxos.state_machine._disk.machine import receipts_of
from paxos.state_machine._disk.stored import made_at
from paxos.state_machine._errors import MachineError
from paxos.store._task_results import TaskRefusedError

SEED = int(os.environ.get("PAXOS_SEED", "0"))
NOW = datetime(2030, 1, 1, tzinfo=UTC)
TABLE = "create table items(id integer primary key autoincrement, name unique)"


class Items(SQLiteStateMachine):
    migrations = (TABLE, "alter table items add column price default 5")


class Node:
    def __init__(self, directory):
        self.machine = made_at(Place(str(directory), "owner"), Items)
        self.receipts = receipts_of(self.machine)
        self.receipts.start_records()
        self.rows = self.receipts.rows
        self.rows.is_deferred = True
        self.lead()

    def lead(self):
        self.fork = self.rows.fork()

    def migrate(self, version=1):
        self.fork.run_series(list)
        statements = self.fork.migrate(version, version, NOW, is_new=version == 1).statements
        self.fork.end(statements)
        return statements

    def run(self, *actions):
        """Return the statements of a command that runs this SQL, and calls these functions."""

        def command():
            for action in actions:
                try:
                    action() if callable(action) else current().execute(action)
                except sqlite3.Error, MisuseError:
                    return True
            return False

        self.fork.run_series(list)
        statements = self.fork.run(command, NOW).statements
        self.fork.end(statements)
        return statements

    def choose(self, *steps):
        for statements in steps:
            self.receipts.append(statements, 1)

    def items(self):
        self.rows.commit()
        return self.rows.read(lambda: current().execute("select * from items").fetchall())


def insert(name):
    return f"insert into items(name) values ('{name}')"  # noqa: S608 - the test's own text


@pytest.fixture
def nodes(tmp_path):
    pair = Node(tmp_path / "a"), Node(tmp_path / "b")
    migration = pair[0].migrate()
    for node in pair:
        node.choose(migration)
        node.lead()
    yield pair
    for node in pair:
        node.receipts.close()


def test_a_query_sees_no_step_that_is_not_chosen(nodes):
    leader, _ = nodes
    first = leader.run(insert("a"))
    leader.run(insert("b"))
    leader.choose(first)
    assert leader.items() == [(1, "a")]


def test_a_brief_commit_works_after_one_whose_thread_could_not_start(nodes, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    leader, _ = nodes
    leader.choose(leader.run(insert("a")))
    with monkeypatch.context() as patch:
        patch.setattr("threading.Thread.start", refuse)
        leader.rows.commit_briefly()
    assert leader.rows.uncommitted
    monkeypatch.setattr("paxos.sqlite._writing.writer.BRIEF", 10.0)
    leader.rows.commit_briefly()
    assert not leader.rows.uncommitted


def test_a_command_sees_the_steps_that_a_commit_has_set_aside(nodes):
    leader, _ = nodes
    first = leader.run(insert("a"))
    leader.run(insert("b"))
    leader.choose(first)
    leader.rows.commit()
    assert leader.run(insert("b")) == b""


def test_a_command_goes_on_after_a_commit_between_its_statements(nodes):
    leader, _ = nodes
    first = leader.run(insert("a"))
    seen = []

    def read():
        leader.choose(first)
        seen.extend(leader.items())

    second = leader.run(insert("b"), read, insert("c"))
    leader.choose(second)
    assert (seen, leader.items()) == ([(1, "a")], [(1, "a"), (2, "b"), (3, "c")])


def test_the_step_of_another_leader_undoes_those_that_are_not_chosen(nodes):
    old, new = nodes
    old.run(insert("old"))
    old.choose(new.run(insert("new")))
    assert (old.items(), old.fork.is_stale) == ([(1, "new")], True)


def test_an_export_has_the_rows_of_its_moment(nodes):
    leader, follower = nodes
    steps = [leader.run(insert(name)) for name in "ab"]
    leader.choose(steps[0])
    follower.choose(steps[0])
    late = follower.rows.export()
    follower.choose(steps[1])
    assert follower.rows.is_export_late
    assert list(late) == list(leader.rows.export())


def test_rows_that_differ_stop_changing(nodes):
    leader, follower = nodes
    follower.choose(follower.run(insert("a")))
    follower.rows.commit()
    follower.choose(leader.run(insert("a")), leader.run(insert("b")))
    follower.rows.commit()
    with closing(follower.rows.open_reader()) as reader:
        assert reader.execute("select * from items").fetchall() == [(1, "a")]
    assert sqlite3.sqlite_version in follower.rows.mismatch


def test_a_former_leader_runs_a_migration_after_a_command_that_was_undone(nodes):
    old, new = nodes
    old.run(insert("a"), insert("a"))
    old.receipts.append(new.migrate(2), 2)
    old.rows.commit()
    assert old.rows.read(lambda: current().execute("select price from items").fetchall()) == []


def test_an_export_that_cannot_begin_fails_only_its_reader(nodes, tmp_path):
    leader, follower = nodes
    follower.rows.commit()
    follower.choose(leader.run(insert("a")))
    late = follower.rows.export()
    next((tmp_path / "b").glob("*-wal")).unlink()
    assert follower.items() == [(1, "a")]
    with pytest.raises(MachineError, match="deleted"):
        next(late)


def test_a_command_that_outlives_its_database_only_loses_its_fork(nodes):
    leader, _ = nodes
    leader.fork.run_series(partial(leader.run, insert("a"), leader.rows.close, insert("b")))
    assert leader.fork.is_stale


def test_a_closed_database_is_never_reported_as_synced(nodes):
    leader, follower = nodes
    follower.choose(leader.run(insert("a")))
    follower.rows.close()
    follower.rows.commit()
    with pytest.raises(TaskRefusedError, match="closed"):
        follower.rows.sync()


class Trial:
    """Random commands, commits and changes of the leader, beside a plain database."""

    def __init__(self, nodes, seed):
        self.rng = Random(seed)
        self.nodes = nodes
        self.leader = nodes[0]
        self.pending = []
        self.model = sqlite3.connect(":memory:", isolation_level=None)
        self.model.execute(TABLE)

    def run(self):
        actions = [self._action() for _ in range(self.rng.randint(1, 4))]
        if statements := self.leader.run(*actions):
            self.pending.append((statements, actions))
        assert not self.leader.fork.is_stale

    def _action(self):
        name = self.rng.randrange(30)
        delete = "delete from items where id = (select min(id) from items)"
        others = [self.choose, self.leader.rows.commit]
        return self.rng.choice([insert(name), insert(name), delete, *others])

    def choose(self):
        if self.pending:
            statements, actions = self.pending.pop(0)
            for node in self.nodes:
                node.choose(statements)
            for sql in filter(lambda action: isinstance(action, str), actions):
                self.model.execute(sql)

    def check(self):
        expected = self.model.execute("select * from items").fetchall()
        assert self.rng.choice(self.nodes).items() == expected

    def catch_up(self):
        self.rng.choice(self.nodes).rows.catch_up()

    def depose(self):
        self.pending.clear()
        if self.rng.random() < 0.5:
            self.leader.fork.abandon()
        self.leader = self.rng.choice(self.nodes)
        self.leader.lead()


@pytest.mark.parametrize("seed", range(SEED, SEED + 10))
def test_the_rows_are_those_of_the_chosen_commands(nodes, seed):
    trial = Trial(nodes, seed)
    steps = [trial.run, trial.choose, trial.check, trial.catch_up, trial.depose]
    with closing(trial.model):
        for step in trial.rng.choices(steps, [8, 7, 2, 2, 1], k=300):
            step()
        trial.check()
