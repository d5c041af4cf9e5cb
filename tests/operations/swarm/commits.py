"""A node can die after any commit of its database, so each must be a state to restart from."""

from typing import NamedTuple
from unittest.mock import patch
from weakref import WeakKeyDictionary

from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._disk.own_tables import RECORDS_FORMAT
from paxos.state_machine._database.storage import STORAGE_DIR

_execute = Guard.execute


class Commit(NamedTuple):
    commands: int
    migrations: int
    last_receipt: int | None
    events: int
    definitions: int
    format: int


_SELECT_COMMIT = """
    select commands,
        (select count(*) from _paxos_migrations),
        (select max(commands) from _paxos_receipts),
        (select count(*) from events where kind is not 'foreign'),
        (select count(*) from sqlite_master where name not glob 'sqlite_*'),
        format
    from _paxos
"""


def _problem_between(old, new):
    """A restart runs the commands that are not counted, and needs the receipts of the others."""
    if new.commands != old.commands:
        return "" if new.last_receipt == new.commands else "commands without their receipts"
    has_changed = (new.events, new.definitions) != (old.events, old.definitions)
    return "changes without their count" if has_changed and new.migrations == old.migrations else ""


def _problem_among(commits, cluster, new):
    """With records, the number of steps determines the rows, on any node and at any time."""
    first = commits.setdefault((cluster, new.commands), new)
    is_same = (first.events, first.migrations) == (new.events, new.migrations)
    return "" if is_same else f"{new}, but another commit was {first}"


def checking_commits(site):
    """Check each commit of a node, and let `crash_before_sync` also strike right after it."""
    latest = WeakKeyDictionary()
    by_steps = {}

    def execute(guard, sql, parameters=()):
        rows = _execute(guard, sql, parameters)
        if guard.connection.in_transaction or sql.startswith(("select", "pragma")):
            return rows
        # The checks read a replica from outside its process, and a query may commit.
        node = next((it for it in site.nodes if it.path / STORAGE_DIR == guard._path.parent), None)
        if node and _is_shop(guard):
            commit = Commit(*_execute(guard, _SELECT_COMMIT)[0])
            if commit.format != RECORDS_FORMAT:
                problem = _problem_between(latest.get(guard, commit), commit)
            else:
                problem = _problem_among(by_steps, node.settings.name, commit)
            if problem:
                site.report(AssertionError(f"wrong replica: {node} commits {problem}"))
            latest[guard] = commit
            site.disks.before_sync()
        return rows

    return patch.object(Guard, "execute", execute)


def _is_shop(guard):
    """Whether the first migration has run, and this is no temporary database for a trial."""
    _, _, file = _execute(guard, "pragma database_list")[0]
    return bool(file and _execute(guard, "select 1 from sqlite_master where name = 'events'"))
