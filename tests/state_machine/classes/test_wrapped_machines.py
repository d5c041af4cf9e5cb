"""A machine inside a user's wrapper behaves as in 0.8.0."""

from dataclasses import asdict, dataclass
from functools import cached_property, partial
from heapq import heappush

import pytest

from paxos._history.heap_checks import AmbiguousCommandError, without_heap_checks
from paxos.log.entries import Commands
from paxos.objects import with_objects
from paxos.runtime import serve_log
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, StateMachine, TypedStateMachine, command, query
from paxos.state_machine._calls.combined import OWN
from paxos.state_machine._calls.sessions import ClientRequest, OpenSession, encode_request
from paxos.state_machine._inspection.checksums import Checksummer
from paxos.state_machine._replica.replica import Replica
from runtime.event_loop import in_event_loop
from runtime.log_loopback import log_loopback


@dataclass
class Shelf:
    counts: dict[str, int]


class Stock(TypedStateMachine):
    counts: dict[str, int]
    heap: list[int]

    @command
    def add(self, name: str) -> None:
        self.counts[name] = 1

    @command
    def use_revised_rules(self) -> None:
        asdict(Shelf(self.counts))

    @command
    def push_text(self) -> None:
        heappush(self.heap, "text")

    @query
    def count(self, name: str) -> int:
        return self.counts.get(name, 0)


class Table(SQLiteStateMachine):
    @command
    def use_revised_rules(self) -> None:
        self.db.execute("select datetime('now')").fetchall()


class Wrapper(StateMachine):
    def __init__(self, make):
        self.make = make
        self.inner = make()

    def apply(self, command):
        return self.inner.apply(command)

    def query(self, query):
        return self.inner.query(query)

    def snapshot(self):
        return self.inner.snapshot()

    def restore(self, chunks):
        self.inner = self.make()
        self.inner.restore(chunks)


class Proxy(Wrapper):
    def __getattr__(self, name):
        return getattr(self.inner, name)


class LazyTable(Wrapper):
    def __init__(self):
        self.make = Table

    @cached_property
    def inner(self):
        return self.make()


class StreamingTable(LazyTable):
    def snapshot(self):
        yield from self.inner.snapshot()


def run(replica, call):
    opening = Commands((encode_request(OpenSession(replica.applied_below)),))
    (opened,) = replica.apply(replica.applied_below, opening)
    request = ClientRequest(opened.session, 1, 1, call.payload)
    (outcome,) = replica.apply(replica.applied_below, Commands((encode_request(request),)))
    outcome.value()


@pytest.mark.long
@pytest.mark.parametrize("wrapper", [Wrapper, Proxy])
@pytest.mark.parametrize("cls", [Stock, Table])
@pytest.mark.parametrize("has_objects", [False, True])
@pytest.mark.parametrize("is_restored", [False, True])
def test_it_keeps_the_earlier_rules(wrapper, cls, has_objects, is_restored):
    replica = Replica(partial(wrapper, with_objects(cls) if has_objects else cls))
    if is_restored:
        snapshot = replica.snapshot()
        chunks = list(snapshot)
        replica.restore(snapshot.description, chunks)
    for _ in range(2):  # the undo of the first call replaces the machine
        with pytest.raises(CommandError, match=r"failed with (TypeError|MisuseError)$"):
            run(replica, cls.use_revised_rules.call())


@pytest.mark.parametrize("first_use", ["command", "query", "snapshot", "checksum"])
@pytest.mark.parametrize("wrapper", [LazyTable, StreamingTable])
def test_the_rules_do_not_depend_on_when_it_is_created(wrapper, first_use):
    replica = Replica(wrapper)
    if first_use == "query":
        replica.query(b"")
    elif first_use == "snapshot":
        list(replica.snapshot())
    elif first_use == "checksum":
        Checksummer(replica.machine).read(OWN, replica.machine)
    with pytest.raises(CommandError, match="failed with MisuseError"):
        run(replica, Table.use_revised_rules.call())


@pytest.mark.long
@in_event_loop
async def test_a_node_gives_its_database_no_local_clock(tmp_path):
    with log_loopback(tmp_path, "A") as loopback:
        server = serve_log(loopback.cluster, loopback.data_dir("A"), partial(Wrapper, Table))
        async with server, loopback.client("A") as client:
            with pytest.raises(CommandError, match="failed with MisuseError"):
                await client.call(Table.use_revised_rules.call())


@pytest.mark.parametrize("make", [Stock, with_objects(Stock)])
def test_an_invalid_heap_is_reported_as_disputed(make):
    replica = Replica(partial(Proxy, make))
    with pytest.raises(CommandError):
        run(replica, Stock.push_text.call())
    assert [type(mistake) for mistake in replica.mistakes] == [AmbiguousCommandError]


def test_a_backup_can_skip_the_heap_checks():
    replica = Replica(partial(without_heap_checks, partial(Proxy, with_objects(Stock))))
    run(replica, Stock.push_text.call())
    assert replica.machine.own.heap == ["text"]
