"""Random SQL has the effect that it has in plain `sqlite3`, unless the manual refuses it."""

import asyncio
import re
import sqlite3
from contextlib import closing

from operations.swarm.app import run_statements
from operations.swarm.clients import ENDINGS, error_of
from operations.swarm.ledger import tables_in
from paxos.state_machine import CommandError

SCHEMA = (
    "create table x_parts(id integer primary key autoincrement, name unique, twice as (2 * id))",
    "create table x_uses(part references x_parts on delete cascade, count check (count < 4))",
    "create table x_tags(tag collate nocase, value, primary key (tag desc)) without rowid",
    "create index x_by_count on x_uses(count) where count > 1",
    "create view x_names as select name from x_parts",
    "create trigger x_use after insert on x_parts begin insert into x_uses values (new.id, 0); end",
    "insert into x_parts(name) values (0), (1), (2), ('last')",
    "delete from x_parts where name in (0, 'last')",
    "insert into x_tags values ('B', 1.0), ('a', x'00'), ('c', cast(x'ff' as text))",
)
"""It begins with gaps in its rowids, and with a counter that is ahead of them."""

STATEMENTS = (
    "insert into x_parts(name) values (#) returning id",
    "insert or rollback into x_parts(name) values (#), (#)",
    "insert or fail into x_parts(name) values (#), (#)",
    "replace into x_parts(name) values (#)",
    "delete from x_parts where name = #",
    "insert into x_uses values (#, #)",
    "update x_uses set count = count + #",
    "replace into x_tags values ('history', last_insert_rowid() || ' ' || changes())",
    "replace into x_tags values ('day', date('2030-01-01', '+# days'))",
    "select * from x_names order by 1",
    "alter table x_tags rename column value to value",
    "create index x_by_part on x_uses(part)",
    "drop index x_by_part",
    "select missing from x_parts",
)
"""Each # stands for a small random number."""

REFUSED_IF_CLASSIC = (
    "select random()",
    "select randomblob(8)",
    "select datetime('2030-01-01', 'LocalTime')",
    "select strftime('%s', '2030-01-01', 'utc')",
    "select sqlite_version()",
    "create virtual table x_search using fts5(text)",
    "create table x_dice(a default (random())); insert into x_dice default values",
)

REFUSED = (
    "select total_changes()",
    "select * from _paxos",
    "delete from _paxos_receipts",
    "commit",
    "rollback",
    "release _paxos_command",
    "create temp table x_lost(a)",
    "attach ':memory:' as other",
    "analyze",
    "pragma page_count",
    "pragma foreign_keys = off",
    "create table x_hidden(rowid, oid, _rowid_)",
    "create table x_flags(flag text default true)",
    "alter table x_uses add column oid",
    "insert into x_uses(rowid) values (9223372036854775807)",
    "update x_uses set rowid = 9223372036854775807 where count = -1",
    "update sqlite_sequence set seq = 9223372036854775807; insert into x_parts default values",
)

CHANGE = "insert into x_uses values (null, -1)"


async def run_random_sql(operator):
    """Run a few commands. A seed does so before its actions, and again after them."""
    clients = operator.clients
    if clients.ledger.tables is None:
        return
    if not clients.ledger.tables:
        await _run(operator, SCHEMA, "returns")
    for _ in range(2):
        await _run(operator, _draw_statements(operator), operator.rng.choice(ENDINGS))
    if operator.situation & {"objects", "once"}:
        refused = REFUSED if "once" in operator.release else REFUSED + REFUSED_IF_CLASSIC
        scripts = operator.rng.sample(refused, 4)
        await asyncio.gather(*(_check_refused(clients, script) for script in scripts))
    await clients.call_with_ending(clients.shop.run_batch.call([CHANGE], "crashes"), "crashes")
    error = await error_of(clients.ask(clients.shop.select.call(CHANGE)))
    assert "is refused" in str(error), f"missed refusal: a query that writes gives {error!r}"
    await operator.check_replicas()


def _draw_statements(operator):
    rng = operator.rng
    templates = rng.choices(STATEMENTS, k=5)
    statements = [re.sub("#", lambda _: str(rng.randrange(5)), template) for template in templates]
    # After a foreign key has failed, this rowid depends on whether the table has any trigger.
    for index, statement in enumerate(statements):
        if any(earlier.startswith("insert into x_uses") for earlier in statements[:index]):
            statements[index] = statement.replace("last_insert_rowid()", "0")
    if operator.situation & {"objects", "once"}:
        for control in rng.sample(["savepoint a", "savepoint a", "rollback to a", "release a"], 3):
            statements.insert(rng.randrange(len(statements)), control)
    return statements


async def _run(operator, statements, ending):
    clients = operator.clients
    ledger = clients.ledger
    operator.note(f"  run {statements}: {ending}")
    call = clients.shop.run_batch.call(list(statements), ending)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        plain.executescript(
            "pragma foreign_keys = on; create table history(id integer primary key)"
        )
        for earlier in ledger.batches:
            _run_in_sqlite3(plain, earlier)
        expected = _run_in_sqlite3(plain, statements)
        tables = tables_in(plain)
    if ending == "returns":
        results = await clients.call(call)
        assert results == expected, f"wrong answer: SQL gives {results}, not {expected}"
    elif not await clients.call_with_ending(call, ending):
        return
    ledger.batches.append(statements)
    ledger.tables = tables


def _run_in_sqlite3(plain, statements):
    plain.execute("replace into history values (0)")  # no command sees an earlier `changes()`
    plain.execute("begin")
    statements = [statement.replace("or rollback", "or abort") for statement in statements]
    results = run_statements(plain, statements)
    plain.execute("commit")
    return results


async def _check_refused(clients, script):
    """The command is undone, although it catches the error."""
    call = clients.shop.run_batch.call([CHANGE, *script.split(";")], "returns")
    error = await error_of(clients.call(call))
    assert isinstance(error, CommandError), f"missed refusal: {script} gives {error!r}"
