"""The classes that `breadth.py` serves: the same table in memory, and in SQLite."""

from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import TypedStateMachine, command, query


class InMemory(TypedStateMachine):
    rows: dict[str, bytes]

    @command
    def put(self, key: str, value: bytes) -> None:
        self.rows[key] = value

    @query
    def get(self, key: str) -> bytes:
        return self.rows[key]


class InSQLite(SQLiteStateMachine):
    migrations = ("create table entries(key text primary key, value blob)",)

    @command
    def put(self, key: str, value: bytes) -> None:
        self.db.execute("insert or replace into entries values (?, ?)", (key, value))

    @query
    def get(self, key: str) -> bytes:
        (value,) = self.db.execute("select value from entries where key = ?", (key,)).fetchone()
        return bytes(value)
