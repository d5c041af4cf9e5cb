"""A slow query of a classic machine blocks one node, and an endless one is interrupted."""

import asyncio
import inspect
import re
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from time import monotonic
from unittest.mock import Mock

import pytest

from paxos._engine.calls.long_poll import Query
from paxos.errors import MisuseError
from paxos.objects import with_objects
from paxos.runtime import (
    LogClient,
    MessageNetwork,
    RefusedError,
    read_cluster_file,
    serve_log,
    write_cluster_file,
)
from paxos.runtime._config.network import SENDER, WRITE_FROM_THREAD
from paxos.runtime._driver import interrupts
from paxos.runtime._driver.interrupts import _is_in_query, interrupt_query
from paxos.runtime._monitors.slow_queries import LIMIT_IN_WINDOWS, SlowQueries
from paxos.runtime._net.connection import Connection
from paxos.state_machine import MachineError, Replica, StateMachine, TypedStateMachine, query
from paxos.timing import Timing
from runtime.event_loop import TIMEOUT, in_event_loop, in_real_time
from runtime.log_loopback import log_loopback
from sqlite.earlier import ClassicSQLite
from support.hosts import ADMIN, Hosts

TIMING = Timing(interval=0.02, window=0.1)
LIMIT = LIMIT_IN_WINDOWS * TIMING.window


def compute(seconds):
    end = monotonic() + seconds
    while monotonic() < end:
        with suppress(Exception):
            sum(range(100))


class Typed(TypedStateMachine):
    runs_on_every_node = True
    runs: list[float]

    @query
    def report(self, seconds: float) -> int:
        self.runs.append(seconds)
        compute(seconds)
        return len(self.runs)


class OnDisk(ClassicSQLite):
    migrations = ("CREATE TABLE runs (id INTEGER PRIMARY KEY)",)

    @query
    def report(self, seconds: float) -> int:
        compute(seconds)
        return self.db.execute("SELECT 1").fetchone()[0]


class Untyped(StateMachine):
    def apply(self, command):
        return command

    def query(self, query):
        compute(0 if query == Typed.report.call(0.0).payload else float("inf"))
        return b"\1"

    def snapshot(self):
        return []

    def restore(self, chunks):
        pass


@pytest.mark.long
@pytest.mark.parametrize("make", [Typed, OnDisk, Untyped, with_objects(Typed)])
@in_real_time
async def test_an_endless_query_fails_by_itself(tmp_path, make):
    async def ask():
        async with log.client() as client:
            with pytest.raises(RefusedError, match=r"blocked .* 1 s: .* max_query_seconds"):
                await client.ask(Typed.report.call(float("inf")), timeout=TIMEOUT)
            return await client.ask(Typed.report.call(0.0), timeout=TIMEOUT)

    with log_loopback(tmp_path, "A") as log:
        cluster = log.with_cluster(timing=TIMING, max_query_seconds=LIMIT).cluster
        async with serve_log(cluster, log.data_dir("A"), make):
            assert await asyncio.to_thread(asyncio.run, ask()) == 1


@pytest.mark.long
@pytest.mark.parametrize("has_socket", [False, True])
@in_real_time
async def test_a_client_on_the_loop_of_its_node_has_no_time_limit(tmp_path, has_socket):
    with log_loopback(tmp_path, "A") as log:
        cluster = log.with_cluster(timing=TIMING, max_query_seconds=LIMIT).cluster
        async with (
            serve_log(cluster, log.data_dir("A"), Typed) as server,
            log.client() if has_socket else server.client() as client,
        ):
            assert await client.ask(Typed.report.call(1.5 * LIMIT), timeout=TIMEOUT) == 1


class Scanning(TypedStateMachine):
    runs_on_every_node = True
    rows: list[list[int]] = [[-number] for number in range(500)]  # noqa: RUF012 - it is copied
    by_id: dict[int, list[int]] = dict(enumerate(rows))  # noqa: RUF012 - as above

    @query
    def scan(self, code: str) -> None:
        self.rows.copy()  # an endless scan saves each item only once
        self.by_id.copy()
        sys.setprofile(lambda frame, _event, _argument: SAMPLES.append(_is_in_query(frame)))
        try:
            exec(code, {"self": self})  # noqa: S102 - one of the expressions below
        finally:
            sys.setprofile(None)


SAMPLES = []


@pytest.mark.long
@pytest.mark.parametrize(
    "code",
    [
        "list(self.rows)",
        "self.rows[:]",
        "self.rows + []",
        "[] + self.rows",
        "self.rows * 2",
        "self.rows.sort(key=lambda row: row[0])",
        "dict(self.by_id)",
        "list(map(self.by_id.get, self.by_id))",
        "list(reversed(self.by_id.items()))",
        "repr(self.by_id.values())",
    ],
)
def test_a_scan_can_be_interrupted_most_of_the_time(code):
    SAMPLES.clear()
    Replica(Scanning).query(Scanning.scan.call(code).payload)
    assert sum(SAMPLES) > 0.9 * len(SAMPLES)


def test_a_change_of_a_container_is_not_interrupted():
    def interrupted(number):
        other = threading.Thread(target=interrupt_query, args=[threading.get_ident()])
        other.start()
        other.join()
        return number

    class Extending(Typed):
        @query
        def first(self) -> float:
            self.runs.extend(map(interrupted, [1.0]))
            return self.runs[0]

    call = Extending.first.call()
    assert call.decode(Replica(Extending).query(call.payload).value()) == 1.0


SHOP = """
import threading
from paxos.state_machine import TypedStateMachine, query

class Shop(TypedStateMachine):
    runs_on_every_node = {}

    @query
    def report(self, seconds: float) -> None:
        print("reporting", flush=True)
        threading.Event().wait(seconds)
"""


@pytest.mark.long
@pytest.mark.parametrize(("seconds", "exit_code"), [(4, 0), (8, 1)])
@pytest.mark.parametrize("is_classic", [True, False])
def test_a_slow_query_runs_on_one_node(tmp_path, is_classic, seconds, exit_code):
    with Hosts.of(tmp_path, "ABC") as hosts:
        hosts.path(ADMIN, "shop.py").write_text(SHOP.format(is_classic))
        hosts.distribute("shop.py")
        for node in "ABC":
            hosts.start(node, f"paxos node --node {node} --with shop.py:Shop")
        hosts.wait_until_healthy()
        ran = hosts.attempt(f"paxos call --with shop.py:Shop --timeout 60 report {seconds}")
        assert ran.returncode == exit_code
        assert sum(hosts.log_of(node).count("reporting") for node in "ABC") == 1


def cluster_without_addresses(directory, names):
    file = directory / "cluster.toml"
    nodes = "".join(f"[nodes.{name}]\n" for name in names)
    file.write_text(f'cluster = "shop"\nmode = "log"\n{nodes}')
    return read_cluster_file(file)


@pytest.mark.long
@in_real_time
async def test_a_client_on_the_loop_of_its_node_has_no_time_limit_on_a_message_network(tmp_path):
    cluster = replace(cluster_without_addresses(tmp_path, "A"), timing=TIMING)
    cluster = replace(cluster, max_query_seconds=LIMIT)
    of_node = MessageNetwork("A", lambda _, data: of_client.deliver("A", data))
    of_client = MessageNetwork("client", lambda _, data: of_node.deliver("client", data))
    async with (
        serve_log(cluster, tmp_path / "A", Typed, node_id="A", network=of_node),
        LogClient(cluster, network=of_client) as client,
    ):
        assert await client.ask(Typed.report.call(1.5 * LIMIT), timeout=TIMEOUT) == 1


@in_real_time
async def test_a_later_client_with_the_same_name_does_not_inherit_a_refusal(monkeypatch):
    def time_out():
        queries._running = call
        queries.check()
        clock.return_value += LIMIT
        queries.check()
        queries._seen_at = None

    clock = Mock(return_value=0.0)
    monkeypatch.setattr("paxos.runtime._monitors.slow_queries.monotonic", clock)
    monkeypatch.setattr("paxos.runtime._monitors.slow_queries.interrupt_query", Mock())
    queries = SlowQueries(Replica(Typed), TIMING.window, Mock())
    client = Mock(Connection, transport=asyncio.Transport({SENDER: "nightly"}))
    call = Query(client, 1, Typed.report.call(0.0).payload)
    time_out()
    with pytest.raises(MachineError, match="blocked"):
        queries.run(call)
    time_out()
    clock.return_value += 60
    assert queries.run(call).value() == b"\1"


@pytest.mark.parametrize(
    ("window", "setting", "can_send", "limit"),
    [
        (0.3, None, True, 5),
        (0.1, None, True, 5),
        (2.0, None, True, 20),
        (0.3, 60, True, 60),
        (2.0, 1, True, 1),
        (0.3, 60, False, 3),
        (0.3, 1, False, 1),
    ],
)
@in_event_loop
async def test_a_query_is_interrupted_at_its_limit(monkeypatch, window, setting, can_send, limit):
    clock = Mock(return_value=0)
    interrupt = Mock()
    monkeypatch.setattr("paxos.runtime._monitors.slow_queries.monotonic", clock)
    monkeypatch.setattr("paxos.runtime._monitors.slow_queries.interrupt_query", interrupt)
    queries = SlowQueries(Replica(Typed), window, Mock(), setting)
    transport = asyncio.Transport({WRITE_FROM_THREAD: Mock() if can_send else None})
    queries._running = Query(Mock(Connection, transport=transport), 1, b"")
    queries.check()
    while not interrupt.called:
        clock.return_value += 1
        queries.check()
    assert clock.return_value == limit


def test_the_limit_is_a_setting_of_the_cluster_file(tmp_path):
    file = tmp_path / "written.toml"
    cluster = replace(cluster_without_addresses(tmp_path, "A"), max_query_seconds=30)
    write_cluster_file(file, cluster)
    assert read_cluster_file(file).max_query_seconds == 30


@pytest.mark.parametrize("value", ["0", "-1", "nan", '"5s"'])
def test_an_invalid_limit_is_refused(tmp_path, value):
    file = tmp_path / "cluster.toml"
    file.write_text(f'cluster = "shop"\nlimits.max_query_seconds = {value}\n[nodes.A]\n')
    with pytest.raises(MisuseError, match="max_query_seconds"):
        read_cluster_file(file)


REPORTING_THREADS = []


class Waiting(TypedStateMachine):
    runs_on_every_node = True

    @query
    def report(self, seconds: float) -> bool:
        REPORTING_THREADS.append(threading.get_ident())
        end = monotonic() + seconds
        while monotonic() < end:
            threading.Event().wait(0.01)
        return True


@pytest.mark.long
@pytest.mark.parametrize(
    ("thread_safe", "seconds", "most_runs"), [(True, 1.2, 1), (True, 600.0, 1), (False, 600.0, 3)]
)
def test_a_slow_query_on_a_message_network_ends(tmp_path, thread_safe, seconds, most_runs):
    def send(sender, recipient, data):
        if not thread_safe:
            asyncio.get_running_loop()  # on any other thread, this counts as a failed send
        networks[recipient].deliver(sender, data)

    async def serve(name):
        async with serve_log(
            cluster, tmp_path / name, Waiting, node_id=name, network=networks[name]
        ):
            await asyncio.to_thread(is_done.wait)

    async def ask():
        async with LogClient(cluster, network=networks["client"]) as client:
            with suppress(RefusedError):
                return await client.ask(Waiting.report.call(seconds), timeout=30)
        return False

    cluster = cluster_without_addresses(tmp_path, "ABC")
    networks = {
        name: MessageNetwork(name, partial(send, name), thread_safe=thread_safe)
        for name in ("A", "B", "C", "client")
    }
    is_done = threading.Event()
    REPORTING_THREADS.clear()
    with ThreadPoolExecutor(3) as pool:
        nodes = pool.map(asyncio.run, map(serve, "ABC"))
        try:
            assert asyncio.run(ask()) == (seconds < 3)
        finally:
            is_done.set()
        list(nodes)
    assert 1 <= len(REPORTING_THREADS) <= most_runs
    assert not any(network.failed_sends for network in networks.values())


def names_in(code):
    yield code.co_qualname
    for inner in filter(inspect.iscode, code.co_consts):
        yield from names_in(inner)


def test_each_function_that_decides_about_an_interrupt_exists():
    wanted = interrupts._CALLERS_OF_QUERIES | interrupts._READERS
    classes = re.compile("|".join(f"class {name.partition('.')[0]}\\b" for name in wanted))
    sources = [path.read_text("utf-8") for path in interrupts._PACKAGE.rglob("*.py")]
    codes = [compile(source, "", "exec") for source in sources if classes.search(source)]
    assert wanted - {name for code in codes for name in names_in(code)} == set()
