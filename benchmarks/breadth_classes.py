"""The classes that `breadth.py` serves: the same tables in memory, and in SQLite."""

from breadth_clients import Order

from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import TypedStateMachine, command, query


class InMemory(TypedStateMachine):
    rows: dict[str, bytes]
    orders: dict[str, Order]

    @command
    def put(self, key: str, value: bytes) -> None:
        self.rows[key] = value

    @query
    def get(self, key: str) -> bytes:
        return self.rows[key]

    @command
    def add_orders(self, names: list[str]) -> None:
        for name in names:
            self.orders[name] = Order(name, int(name))

    @query
    def owed(self) -> int:
        return sum(order.cents for order in self.orders.values() if not order.is_paid)

    @command
    def pay_largest(self) -> None:
        unpaid = (order for order in self.orders.values() if not order.is_paid)
        max(unpaid, key=lambda order: order.cents).is_paid = True


class InSQLite(SQLiteStateMachine):
    migrations = (
        "create table entries(key text primary key, value blob)",
        "create table orders(name text primary key, customer text, cents int, is_paid int)",
    )

    @command
    def put(self, key: str, value: bytes) -> None:
        self.db.execute("insert or replace into entries values (?, ?)", (key, value))

    @query
    def get(self, key: str) -> bytes:
        (value,) = self.db.execute("select value from entries where key = ?", (key,)).fetchone()
        return bytes(value)

    @command
    def add_orders(self, names: list[str]) -> None:
        rows = [(name, name, int(name)) for name in names]
        self.db.executemany("insert into orders values (?, ?, ?, 0)", rows)

    @query
    def owed(self) -> int:
        (cents,) = self.db.execute("select sum(cents) from orders where not is_paid").fetchone()
        return int(cents)

    @command
    def pay_largest(self) -> None:
        largest = "select name, max(cents) from orders where not is_paid"
        name, _ = self.db.execute(largest).fetchone()
        self.db.execute("update orders set is_paid = 1 where name = ?", (name,))
