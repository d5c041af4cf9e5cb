"""One class in memory and in SQLite, with edits that change its results, its state, or both."""

from contextlib import asynccontextmanager

from divergence.banks import deployment
from paxos._engine.divergence.sampler import SMALL_BYTES
from paxos.runtime._data_dir.verdict import VerdictFile
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from runtime.event_loop import until
from sqlite.earlier import ClassicSQLite


class Till(TypedStateMachine):
    runs_on_every_node = True
    machine_name = "Till"
    cents: int = 0
    padding: bytes = b""

    @command
    def pay(self, cents: int) -> str:
        self.cents += cents
        return "paid"

    @command
    def pad(self, size: int) -> None:
        self.padding = bytes(size)

    @command
    def ignore(self, data: bytes) -> None:
        pass

    @query
    def total(self) -> int:
        return self.cents


class SkimmingTill(Till):
    @command
    def pay(self, cents: int) -> str:
        self.cents += cents - 1
        return "paid"


class RewordedTill(Till):
    @command
    def pay(self, cents: int) -> str:
        self.cents += cents
        return "thank you"


class FailingTill(Till):
    @command
    def pay(self, cents: int) -> str:
        raise KeyError(cents)


class Unfinished(ClassicSQLite):
    machine_name = "Till"
    migrations = ("create table payments(cents); create table padding(data)",)
    query_seconds = 30

    @command
    def pad(self, size: int) -> None:
        self.db.execute("insert into padding values (zeroblob(?))", [size])

    @command
    def ignore(self, data: bytes) -> None:
        pass

    @query
    def total(self) -> int:
        return sum(cents for (cents,) in self.db.execute("select cents from payments"))


class Book(Unfinished):
    @command
    def pay(self, cents: int) -> str:
        self.db.execute("insert into payments values (?)", [cents])
        return "paid"


class SkimmingBook(Book):
    @command
    def pay(self, cents: int) -> str:
        self.db.execute("insert into payments values (?)", [cents - 1])
        return "paid"


class TippingBook(Book):
    @command
    def pay(self, cents: int) -> str:
        self.db.execute("insert into payments values (?)", [cents + 1])
        return "paid"


WORLD = {"day": 0}
"""What a command reads, although it must not."""


def read_day():
    return globals()["WORLD"]["day"]


class DatedTill(Till):
    @command
    def pay(self, cents: int) -> str:
        self.cents += cents + read_day()
        return "paid"


class DatedBook(Unfinished):
    @command
    def pay(self, cents: int) -> str:
        self.db.execute("insert into payments values (?)", [cents + read_day()])
        return "paid"


class RewordedBook(Book):
    @command
    def pay(self, cents: int) -> str:
        self.db.execute("insert into payments values (?)", [cents])
        return "thank you"


class RejectingBook(Book):
    @command
    def pay(self, cents: int) -> str:
        raise CommandError("closed")


class FailingBook(Book):
    @command
    def pay(self, cents: int) -> str:
        self.db.execute("insert into payments(cents, tip) values (?, 0)", [cents])
        return "paid"


PAY = Till.pay.call(5)
OTHER = Till.ignore.call(b"")
ENLARGE = Till.pad.call(2 * SMALL_BYTES)
"""After this, states are compared only in snapshots and scans."""


def total(nodes, node_id):
    return nodes.servers[node_id].replica.machine.total()


def stored_verdict(nodes, node_id):
    incarnation = nodes.servers[node_id].identity.incarnation
    return VerdictFile(nodes.log.data_dir(node_id), incarnation).read().verdict


async def until_compared(nodes, *calls):
    """Run these calls, compare the whole states, and wait for a verdict on C."""
    await nodes.call(*calls)
    if isinstance(nodes.servers["A"].replica.machine, SQLiteStateMachine):
        await nodes.call(Book.compare_rows.call())
    await nodes.settle()
    assert stored_verdict(nodes, "C")


@asynccontextmanager
async def two_against_one(root, majority, minority, **settings):
    """A leads, and only C runs the other class."""
    async with deployment(root, "ABC", **settings) as nodes:
        await nodes.start("AB", majority)
        await nodes.start("C", minority)
        await nodes.elect("A")
        await until(lambda: all(server.replica.applied_below for server in nodes.servers.values()))
        yield nodes
