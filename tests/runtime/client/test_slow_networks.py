"""Calls and commands at the longest documented round trips, on each network, in virtual time.

By default, the networks take turns. `PAXOS_LAYOUTS=all` runs each round trip on all of them.
"""

import argparse
import asyncio
import logging
import os
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest
from msgspec import msgpack

from cli.test_state import Shop, Tables
from paxos import FaultError, cli
from paxos._engine.pacing.timeouts import stretched
from paxos.cli._arguments import program
from paxos.cli._client import commands as client_commands
from paxos.cli._locks import commands as locks
from paxos.cli._locks.periods import AlreadyClaimedError, Period
from paxos.cli._locks.supervisor import Supervisor
from paxos.cli._objects import commands as object_commands
from paxos.cli._status import watch as status_watch
from paxos.objects import connect, join
from paxos.objects._machine.machine import Objects
from paxos.runtime import LogClient, create_store, log_status, read_cluster_file, serve
from paxos.state_machine._classes.key_values import KeyValues
from paxos.testing import _virtual_network as virtual_network
from paxos.testing._virtual_network import Host, VirtualNetwork, on
from paxos.timing import Timing
from runtime.event_loop import VirtualWatchingLoop, until
from runtime.faulty_network import Faults, FaultyBroker
from runtime.virtual_disk import virtual_disks
from runtime.virtual_tls import encrypt

NETWORKS = ("tcp", "messages", "tls")
TURNS = count()

ACCESS_CONTROL = """
[tls]
authority = "certificates/authority.pem"
certificate = "certificates/{node}.pem"
key = "certificates/{node}.key"

[access]
authority = "certificates/token-authority.pem"
revoked = "certificates/revoked-tokens.txt"
"""


class Layout(NamedTuple):
    network: str
    round_trip: float
    window: float = 0.3

    @property
    def patience(self):
        """The `timeout` and `session_ttl` that the manual recommends."""
        return 10 if self.round_trip < 1 else 30 * self.round_trip


def layouts(*shapes):
    each = [Layout(network, *shape) for shape in shapes for network in NETWORKS]
    if os.environ.get("PAXOS_LAYOUTS") != "all":
        turn = next(TURNS)
        each = [
            Layout(NETWORKS[(turn + at) % len(NETWORKS)], *shape) for at, shape in enumerate(shapes)
        ]
    return pytest.mark.parametrize("world", each, indirect=True, ids=str)


def at_the_limits(test):
    return layouts((1.0,), (3.0, 1.0))(test)


class World:
    """Three nodes, which run whenever the test or a command runs the loop."""

    machine = KeyValues

    def __init__(self, layout, directory, loop):
        self.layout = layout
        self.file = directory / "cluster.toml"
        self.run = loop.run_until_complete
        self.now = loop.time
        self.links = loop.network
        self.nodes = {}
        self._tasks = {}
        self._names = count()

    def describe(self, nodes):
        text = f'cluster = "shop"\nmode = "log"\n[timing]\nwindow = {self.layout.window}\n'
        text += f"interval = {self.layout.window / 2}\n"  # fewer heartbeats save CPU time
        text += "[limits]\nsnapshot_entries = 100\n"
        for port, node in enumerate(nodes, 1):
            text += f"[nodes.{node}]\n"
            text += f'address = "127.0.0.1:{port}"\n' if self.layout.network != "messages" else ""
            text += "joins = true\n" if node == "D" else ""
        if self.layout.network == "tls":
            self.file.write_text(text + ACCESS_CONTROL)
            assert cli.main(["certs", "--json"]) == 0
        else:
            self.file.write_text(text)

    async def begin(self):
        self.broker = FaultyBroker(Random(0), Faults(latency=self.layout.round_trip / 2))
        self.describe("ABC")
        await self.start("ABC")
        await until(lambda: all(node.server.stats.leaders for node in self.nodes.values()))
        await self.nodes[self.leader].counter("started").add()

    def network(self, name=""):
        name = name or f"client-{next(self._names)}"
        return self.broker.network(name) if self.layout.network == "messages" else None

    async def start(self, nodes):
        for node in nodes:
            with on(Host(node)):
                self._tasks[node] = asyncio.create_task(self._serve(node))
        await until(lambda: self.nodes.keys() >= set(nodes))

    async def _serve(self, node):
        options = {"network": self.network(node), "session_ttl": self.layout.patience}
        options["timeout"] = self.layout.patience
        async with join(self.file, node, machine=self.machine, **options) as self.nodes[node]:
            await asyncio.Future()

    async def stop(self, nodes):
        tasks = [self._tasks.pop(node) for node in nodes]
        for node, task in zip(nodes, tasks, strict=True):
            self.nodes.pop(node, None)
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def end(self):
        await self.stop([*self._tasks])
        for pipe in [*self.links.pipes]:  # TLS would wait for the other side to end it
            pipe.abort()
        await asyncio.sleep(0)

    @property
    def leader(self):
        return next(name for name, node in self.nodes.items() if node.server.leads)

    @property
    def follower(self):
        return min(self.nodes.keys() - {self.leader})

    def connect(self, **options):
        options = {"timeout": self.layout.patience, "session_ttl": self.layout.patience} | options
        return connect(self.file, network=self.network(), rng=Random(next(self._names)), **options)

    def paxos(self, line):
        return cli.main(line.split(), network=self.network())


def slow_tcp(patch, network, round_trip):
    """Give all virtual connections, and their handshakes, exactly this round trip."""
    reach = VirtualNetwork.reach

    async def reach_and_return(*arguments):
        await asyncio.sleep(round_trip / 2)
        return await reach(*arguments)

    patch.setattr(virtual_network, "LATENCY", round_trip / 2)
    patch.setattr(VirtualNetwork, "reach", reach_and_return)
    patch.setattr(network.rng, "random", lambda: 0.5)


@pytest.fixture
def world(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with virtual_disks(), asyncio.Runner(loop_factory=VirtualWatchingLoop) as runner:
        loop = runner.get_loop()
        world = World(request.param, tmp_path, loop)
        monkeypatch.setattr(asyncio, "run", world.run)  # commands then run on the nodes' loop
        slow_tcp(monkeypatch, loop.network, request.param.round_trip)
        if request.param.network == "tls":
            encrypt(monkeypatch, loop)
        world.run(world.begin())
        yield world
        world.run(world.end())


async def enter(block):
    async with block:
        pass


async def first(watch):
    async with aclosing(watch):
        return await anext(watch)


async def receive(cluster, timeout):
    job = await cluster.queue[int]("jobs").receive(timeout=timeout)
    await job.ack()


async def increment(transaction):
    await transaction.counter("n").add(await transaction.counter("n").get())


def numbers(cluster):
    return cluster.dict[str, int]("numbers")


CALLS = {
    "call": lambda c, t: c.call(KeyValues.put.call("key", "value"), timeout=t),
    "ask": lambda c, t: c.ask(KeyValues.get.call("key"), timeout=t),
    "status": lambda c, t: c.client.status(timeout=t),
    "lock": lambda c, t: enter(c.lock("lock", timeout=t)),
    "take": lambda c, t: enter(c.queue[int]("jobs").take(timeout=t)),
    "take with retries": lambda c, t: enter(c.queue[int]("jobs", retry_delay=1).take(timeout=t)),
    "receive": receive,
    "transact": lambda c, t: c.transact(increment, timeout=t),
    "watch a dict": lambda c, t: first(numbers(c).watch(timeout=t)),
    "watch an election": lambda c, t: first(c.election("chief").watch(timeout=t)),
    "watch a query": lambda c, t: first(c.watch(KeyValues.get.call("key"), timeout=t)),
    "wait for a change": lambda c, t: numbers(c).wait_for_change({"one": None}, timeout=t),
    # These have the timeout of their client.
    "get": lambda c, _: numbers(c).get("one"),
    "set": lambda c, _: numbers(c).set("one", 1),
    "set an ephemeral key": lambda c, _: numbers(c).set("two", 2, ephemeral=True),
    "pop": lambda c, _: c.queue[int]("jobs").pop(),
}


async def fill(world):
    near = world.nodes[world.leader]
    await numbers(near).set("one", 1)
    await asyncio.gather(*[near.queue[int]("jobs").put(job) for job in range(20)])


async def failures_of(calls):
    failures = {}

    async def run(name, call):
        try:
            await call()
        except (FaultError, TimeoutError) as error:
            failures[name] = repr(error)

    await asyncio.gather(*[run(name, call) for name, call in calls.items()])
    return failures


def in_new_clients(world, timeout, *, is_connected=False):
    async def run(call):
        async with world.connect(timeout=timeout) as cluster:
            if is_connected:
                await cluster.client.status(timeout=world.layout.patience)
            await call(cluster, timeout)

    return {name: partial(run, call) for name, call in CALLS.items()}


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.long
@at_the_limits
def test_each_call_succeeds_without_a_warning(world, caplog):
    world.run(fill(world))
    caplog.clear()
    assert world.run(failures_of(in_new_clients(world, world.layout.patience))) == {}
    assert warnings_in(caplog) == []


@pytest.mark.long
@at_the_limits
def test_one_try_succeeds_once_the_client_is_connected(world):
    world.run(fill(world))
    assert world.run(failures_of(in_new_clients(world, 0, is_connected=True))) == {}


@pytest.mark.long
@layouts((0.25,), (0.9,))
def test_one_try_succeeds_as_the_first_call_of_a_client(world):
    world.run(fill(world))
    assert world.run(failures_of(in_new_clients(world, 0))) == {}


@pytest.mark.long
@layouts((1.0,))
def test_one_try_succeeds_in_the_process_of_a_node(world):
    world.run(fill(world))
    for node in world.nodes.values():
        calls = {name: partial(call, node, 0) for name, call in CALLS.items()}
        assert world.run(failures_of(calls)) == {}


@pytest.mark.long
@layouts((0.001,), (0.001, 1.0))
@pytest.mark.parametrize("survivors", [0, 1])
def test_one_try_fails_within_a_second_without_a_quorum(world, survivors):
    async def seconds_to_fail(call):
        async with world.connect(timeout=0) as cluster:
            started = world.now()
            with suppress(FaultError):
                await call(cluster, 0)
                return None
            return world.now() - started

    world.run(world.stop("ABC"[survivors:]))
    calls = [call for name, call in CALLS.items() if name != "status"]

    async def all_at_once():
        return await asyncio.gather(*map(seconds_to_fail, calls))

    seconds = world.run(all_at_once())
    # A survivor's first answer is progress. On a `MessageNetwork`, finding it takes 0.6 s.
    assert max(seconds) < (1.15 if survivors == 0 else 1.8)


@pytest.mark.long
@at_the_limits
def test_a_busy_lock_is_not_reported_as_an_outage(world):
    async def contend():
        async with world.nodes["A"].lock("lock"), world.connect() as cluster:
            await cluster.counter("n").add()
            for timeout in 0, 0.1, 5:
                with pytest.raises(TimeoutError) as raised:
                    await enter(cluster.lock("lock", timeout=timeout))
                assert type(raised.value) is TimeoutError

    world.run(contend())


@pytest.mark.long
@at_the_limits
def test_a_client_that_closes_leaves_no_lock_behind(world):
    async def leave():
        async with world.connect() as cluster:
            await cluster.acquire("lock")
        return await world.nodes["A"].contenders("lock")

    assert world.run(leave()) == []


@pytest.mark.long
@at_the_limits
def test_a_busy_client_stays_with_a_distant_leader(world):
    async def write():
        settings = read_cluster_file(world.file)
        async with LogClient(settings, node_id=world.leader, network=world.network()) as client:
            put = KeyValues.put.call("key", "value")
            connections = set()
            for _ in range(4):
                timeout = world.layout.patience
                await asyncio.gather(*[client.call(put, timeout=timeout) for _ in range(30)])
                connections.add(client._connection)
            return connections

    assert len(world.run(write())) == 1


@pytest.mark.long
@at_the_limits
def test_no_healthy_node_looks_dead(world):
    settings = read_cluster_file(world.file)
    assert world.run(log_status(settings, "A", network=world.network())).node_id == "A"
    if world.layout.network == "messages":
        settings = world.broker.settings(settings, "watcher")
    sample = world.run(status_watch._sample(settings, ["A", "B", "C"], all_members=True))
    assert all(sample.metrics.get(node) for node in "ABC")


COMMANDS = [
    "status",
    "put key value {timeout}",
    "get key {timeout}",
    "call --with paxos.state_machine._classes.key_values:KeyValues get key {timeout}",
    "watch key",
    "objects list {timeout}",
    "objects set numbers one 2 {timeout}",
    "objects get numbers {timeout}",
    "objects watch numbers {timeout}",
    "objects stats jobs {timeout}",
    "objects jobs jobs {timeout}",
    "objects cancel jobs {job} {timeout}",
    "objects requeue jobs later {timeout}",
    "objects dump shop.jsonl {timeout}",
    "objects delete-key numbers one {timeout}",
    "objects delete numbers --all {timeout}",
    "objects load hits.jsonl {timeout}",
    "timers {timeout}",
    "history {timeout}",
    "locks {timeout}",
    "lock report {session_ttl} -- true",
    "lock report --timeout 0 --once-per 1w {session_ttl} -- true",
    "members {timeout}",
    "activate 1 {timeout}",
    "acknowledge {timeout}",
    "backup shop.backup",
    "transfer {follower} {timeout}",
    "repair shop-{follower} --from {leader}",
]
"""A line for each command that connects to a log."""


def connecting_commands(name, parser):
    """Yield the commands and actions of a parser that have the options of a client."""
    actions = [it for it in parser._actions if isinstance(it, argparse._SubParsersAction)]
    if actions:
        for word, subparser in actions[0].choices.items():
            yield from connecting_commands(f"{name} {word}".strip(), subparser)
    elif "--cacert" in parser._option_string_actions:
        yield name


def test_each_command_that_connects_is_run_on_a_slow_network():
    commands = connecting_commands("", program())
    missing = [name for name in commands if not any(it.startswith(name) for it in COMMANDS)]
    assert missing == ["decide", "state", "sql"]  # these have tests of their own


@pytest.fixture(params=[(Shop, "state --set 1 next_id"), (Tables, "sql --write select+1")])
def correction(request, monkeypatch):
    """Have the world run a class. A correction of it also reads."""
    machine, line = request.param
    monkeypatch.setattr(World, "machine", machine)
    return line


@pytest.mark.long
@pytest.mark.parametrize("world", [Layout("tcp", 1.0)], indirect=True, ids=str)
def test_the_state_of_a_class_is_corrected(correction, world, capsys):
    line = f"{correction} --timeout {world.layout.patience}"
    assert world.paxos(line) == 0, capsys.readouterr()


@pytest.fixture
def virtual_jobs(monkeypatch):
    """Let the program of `paxos lock` outlast a default lease. A real one would need real time."""

    async def run(supervisor, *_):
        supervisor.has_started = True
        await asyncio.sleep(12)
        return 0

    monkeypatch.setattr(Supervisor, "run", run)
    monkeypatch.setattr(locks, "fatal_signals", tuple)


@pytest.fixture
def one_line_watches(monkeypatch):
    """End a watch after its first line, as `head -1` does."""
    for module in client_commands, object_commands:
        monkeypatch.setattr(module, "write_line", lambda *_, **__: False)


@pytest.mark.long
@pytest.mark.usefixtures("virtual_jobs", "one_line_watches")
@at_the_limits
def test_each_command_succeeds(world, capsys):
    async def first_job():
        await fill(world)
        near = world.nodes[world.leader]
        await near.queue[int]("later").put(0)
        jobs = await near.queue[int]("jobs").jobs()
        return jobs[0].id

    Path("hits.jsonl").write_text('{"name":"hits","type":"counter","value":7}\n')
    fields = {
        "timeout": f"--timeout {world.layout.patience}",
        "session_ttl": f"--session-ttl {world.layout.patience}",
        "job": world.run(first_job()),
        "leader": world.leader,
        "follower": world.follower,
    }
    failures = {}
    for line in COMMANDS:
        if line.startswith("repair"):
            world.run(world.stop([fields["follower"]]))
        code = world.paxos(line.format(**fields))
        output = capsys.readouterr()
        if code != 0:
            failures[line] = output
    assert failures == {}


@pytest.mark.long
@pytest.mark.parametrize("world", [Layout("tls", 1.0)], indirect=True, ids=str)
def test_a_url_and_a_token_suffice_at_the_default_limit(world, capsys, monkeypatch):
    capsys.readouterr()
    assert world.paxos("tokens create web --role writer") == 0
    monkeypatch.setenv("PAXOS_TOKEN", capsys.readouterr().out.strip())
    monkeypatch.setenv("PAXOS_CLUSTER", "paxos://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3/shop")
    for line in "status", "put key value", "get key", "locks":
        assert world.paxos(line) == 0, capsys.readouterr()


@pytest.mark.long
@pytest.mark.parametrize("layout", [Layout("tcp", 1.0), Layout("tcp", 3.0, 1.0)], ids=str)
def test_a_single_decision_is_reached_and_shown(layout, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    nodes = [f'nodes.{node}.address = "127.0.0.1:{port}"' for port, node in enumerate("ABC", 1)]
    lines = ['cluster = "tea"', f"timing.window = {layout.window}", *nodes]
    Path("cluster.toml").write_text("\n".join(lines))
    settings = read_cluster_file("cluster.toml")
    with virtual_disks(), asyncio.Runner(loop_factory=VirtualWatchingLoop) as runner:
        slow_tcp(monkeypatch, runner.get_loop().network, layout.round_trip)
        monkeypatch.setattr(asyncio, "run", runner.run)

        async def run(node):
            async with serve(settings, node):
                await asyncio.Future()

        tasks = []
        for node in "ABC":
            create_store(settings, node, node)
            tasks.append(runner.get_loop().create_task(run(node)))
        runner.run(asyncio.sleep(layout.patience))
        for line in f"decide tea --timeout {layout.patience}", "status":
            assert cli.main(line.split()) == 0, capsys.readouterr()


@pytest.mark.long
@layouts((1.0,))
def test_the_loser_of_a_period_waits_for_the_claim_of_the_winner(world):
    @asynccontextmanager
    async def busy_lock():
        await world.nodes[world.leader].dict[int, str]("runs:report").set(0, "the winner")
        raise TimeoutError
        yield

    async def run_job():
        async with world.connect() as cluster:
            await enter(Period(cluster, "report", seconds=1e12).lock_and_claim(busy_lock()))

    with pytest.raises(AlreadyClaimedError):
        world.run(run_job())


@pytest.mark.long
@layouts((1.0,))
@pytest.mark.parametrize("call", ["take", "receive"])
def test_one_try_finds_a_job_behind_undecodable_ones(world, call):
    async def work():
        near = world.nodes[world.leader]
        jobs = near.queue[int]("jobs")
        for item in "a", "b":
            await near.change(Objects.append.call("jobs", jobs.kind, msgpack.encode(item)))
        await jobs.put(1)
        async with world.connect() as cluster:
            await cluster.client.status()
            await CALLS[call](cluster, 0)
        return await jobs.size()

    assert world.run(work()) == 2


@pytest.mark.long
@at_the_limits
def test_a_member_is_replaced_by_one_that_needs_a_snapshot(world, capsys):
    async def write():
        rng = Random(0)
        leader = world.nodes[world.leader]
        leader.timeout = 10 * world.layout.patience
        values = leader.dict[int, bytes]("values")
        while any(node.server._store.first_kept == 0 for node in world.nodes.values()):
            await asyncio.gather(*[values.set(key, rng.randbytes(200_000)) for key in range(8)])

    world.run(write())
    removed = world.follower
    world.describe("ABCD")
    world.run(world.start("D"))
    code = world.paxos(f"members --add D --remove {removed} --timeout {5 * world.layout.patience}")
    assert code == 0, capsys.readouterr()


@pytest.mark.long
@at_the_limits
def test_a_write_survives_the_loss_of_the_leader(world):
    async def fail_over():
        async with world.connect() as cluster:
            await cluster.counter("n").add()
            world.links.cuts.add(frozenset({world.leader}))
            return await cluster.counter("n").add()

    assert world.run(fail_over()) == 2


@pytest.mark.parametrize("window", [0.1, 0.3])
def test_a_short_window_shrinks_no_timeout(window):
    assert stretched(3.0, Timing(window=window)) == 3.0
