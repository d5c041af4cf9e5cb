"""No class with a database runs on every node, and its new calls pass no code for old entries."""

import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

import paxos
from paxos import MisuseError
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import TypedStateMachine
from runtime.event_loop import in_event_loop
from sqlite.earlier import ClassicSQLite
from sqlite.shop import Orders, open_shop

HISTORY = Path(paxos.__file__).parent / "_history"


class ClassicOrders(Orders, ClassicSQLite):
    machine_name = "Orders"


class Flagged(TypedStateMachine):
    runs_on_every_node = True


def test_the_flag_is_refused_with_the_upgrade_step():
    with pytest.raises(MisuseError, match=r"set it to False.*with 0\.12\.0"):
        type("Shop", (SQLiteStateMachine,), {"runs_on_every_node": True})


def test_an_inherited_flag_is_refused():
    with pytest.raises(MisuseError, match="set it to False"):
        type("Shop", (SQLiteStateMachine, Flagged), {})


@pytest.mark.parametrize("method", ["apply", "query", "snapshot", "restore"])
@pytest.mark.parametrize("is_inherited", [False, True])
def test_an_override_is_refused_with_the_upgrade_step(method, is_inherited):
    members = {method: lambda *_: b""}
    bases = (type("Mixin", (), members),) if is_inherited else ()
    with pytest.raises(MisuseError, match=rf"overrides `{method}`.*with 0\.12\.0"):
        type("Shop", (*bases, SQLiteStateMachine), {} if is_inherited else members)


@contextmanager
def functions_that_run():
    functions = set()
    threading.setprofile_all_threads(lambda frame, *_: functions.add(frame.f_code))
    try:
        yield functions
    finally:
        threading.setprofile_all_threads(None)


def for_old_entries(functions):
    return {it.co_qualname for it in functions if Path(it.co_filename).is_relative_to(HISTORY)}


@pytest.mark.parametrize("first", [Orders, ClassicOrders], ids=["new", "converted"])
@in_event_loop
async def test_a_command_and_a_query_pass_no_file_for_old_entries(tmp_path, first):
    async with open_shop(tmp_path, machine=first) as shop:
        await shop.place("tea")
        await shop.stop("ABC")
        await shop.start("ABC", Orders)
        await shop.place("milk")
        for name in "ABC":
            await shop.items(name)
        with functions_that_run() as functions:
            await shop.place("jam")
            for name in "ABC":
                assert await shop.items(name) == ["tea", "milk", "jam"]
    assert {"recording.py", "replay.py", "reader.py"} <= {
        Path(it.co_filename).name for it in functions
    }
    assert for_old_entries(functions) == set()


def test_a_call_of_a_plain_instance_passes_no_file_for_old_entries():
    orders = Orders()
    orders.place("tea")
    with functions_that_run() as functions:
        orders.place("milk")
        assert orders.items() == ["tea", "milk"]
    assert not [it for it in for_old_entries(functions) if not it.startswith("is_in_replica")]


def test_a_plain_instance_shows_a_command_to_a_test_that_has_an_open_cursor():
    orders = Orders()
    orders.run("insert into orders(item) values ('tea'), ('milk'), ('jam')")
    db = orders.db
    unfinished = db.execute("select item from orders")
    orders.run("delete from orders")
    assert db.execute("select count(*) from orders").fetchall() == [(0,)]
    assert len(unfinished.fetchall()) == 3
