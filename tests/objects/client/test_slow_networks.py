"""Clusters with default settings on slow, distant and overloaded links, in virtual time."""

import asyncio
import logging
from collections import Counter, defaultdict
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from itertools import cycle, pairwise

import pytest

from paxos import FaultError
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from paxos.testing._virtual_network import Pipe

MBIT = 125_000
LARGEST = bytes(256 << 10)
SEGMENT = 8 << 10
NODES = set("ABCDE")


class Links:
    """Gives all connections from one host to another one rate, and one unbounded FIFO buffer."""

    def __init__(self):
        self.rate = self.client_rate = float("inf")
        self.round_trip = 0.0
        self.carried = 0
        self.buffer_per_connection = False
        """As with TCP, where most of a backlog waits in its sender's socket."""

        self._free_at = defaultdict(float)

    def deliver(self, pipe, call, *arguments):
        way = pipe.host.name, pipe.other.host.name
        if not arguments:  # the end of the connection
            self._send(pipe, way, 0, call)
            return
        (data,) = arguments
        for start in range(0, len(data), SEGMENT):
            segment = data[start : start + SEGMENT]
            self._send(pipe, way, len(segment), call, segment)

    def _send(self, pipe, way, size, call, *arguments):
        loop = asyncio.get_running_loop()
        is_between_nodes = NODES.issuperset(way)
        rate = self.rate if is_between_nodes else self.client_rate
        delay = self.round_trip / 2 if is_between_nodes else 0.0
        self.carried += size if is_between_nodes else 0
        if self.buffer_per_connection:
            way = pipe
        self._free_at[way] = max(self._free_at[way], loop.time()) + size / rate + 1e-6
        pipe._last_arrival = max(pipe._last_arrival + 1e-6, self._free_at[way] + delay + 1e-4)
        loop.call_at(pipe._last_arrival, call, *arguments, context=pipe.other._context)


@pytest.fixture
def links(monkeypatch):
    made = Links()

    def deliver_later(pipe, call, *arguments):
        made.deliver(pipe, call, *arguments)

    monkeypatch.setattr(Pipe, "_deliver_later", deliver_later)
    return made


def run(scenario, nodes="ABC", seed=1):
    """Run a scenario with a cluster, and a client that has no node of its own."""

    async def main():
        cluster = AsyncLocalCluster(nodes=nodes, seed=seed)
        async with cluster, cluster.connect("client") as client:
            await scenario(cluster, client)

    run_in_virtual_time(main())


def elections(cluster):
    return sum(cluster.program(node).server.stats.leaders for node in cluster.running)


@pytest.mark.parametrize("nodes", ["ABC", pytest.param("ABCDE", marks=pytest.mark.long)])
def test_the_largest_value_crosses_slow_links_once_and_deposes_no_leader(links, nodes):
    async def scenario(cluster, client):
        files = client.dict[str, bytes]("files")
        await files.set("small", b"")
        before = elections(cluster)
        links.carried = 0
        await files.set("large", LARGEST)
        await asyncio.sleep(3)
        assert elections(cluster) == before
        assert links.carried < 1.2 * (len(nodes) - 1) * len(LARGEST)

    links.rate = MBIT
    run(scenario, nodes)


@pytest.mark.long
@pytest.mark.parametrize("nodes", ["ABC", "ABCDE"])
@pytest.mark.parametrize("after", [1.0, 2.0, 2.15, 2.2, 2.25, 2.3, 2.4])
def test_a_leader_may_crash_at_any_point_of_a_slow_transfer(links, nodes, after):
    """The new leader may need a promise that takes longer than any election timeout."""

    async def scenario(cluster, client):
        files = client.dict[str, bytes]("files")
        await files.set("small", b"")
        leader = await cluster.leader()
        writing = asyncio.create_task(files.set("large", LARGEST))
        await asyncio.sleep(after)
        await cluster.crash(leader)
        await files.set("small", b"after")
        await asyncio.gather(writing, return_exceptions=True)

    links.rate = MBIT
    run(scenario, nodes)


@pytest.mark.parametrize(
    "round_trip", [0.4, *(pytest.param(it, marks=pytest.mark.long) for it in (0.26, 0.31, 0.9))]
)
def test_distant_nodes_elect_a_leader_and_keep_it(links, round_trip):
    async def scenario(cluster, client):
        hits = client.counter("hits")
        await cluster.program("A").counter("hits").add()
        await asyncio.sleep(2)
        before = elections(cluster)
        for _ in range(5):
            await hits.add()
            await hits.get()
            await asyncio.sleep(1)
        assert elections(cluster) == before

    links.round_trip = round_trip
    run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("how", ["stop", "crash"])
def test_distant_nodes_replace_their_leader(links, how):
    async def scenario(cluster, client):
        await cluster.program("A").counter("hits").add()
        async with client.lock("job") as held:
            await getattr(cluster, how)(await cluster.leader())
            await client.counter("hits").add(holding=held)

    links.round_trip = 0.4
    run(scenario)


@pytest.mark.long
def test_nodes_that_are_too_distant_log_the_cause_and_the_remedy(links, caplog):
    async def scenario(_, client):
        await client.counter("hits").add()
        links.round_trip = 4.0
        await asyncio.sleep(25)
        links.round_trip = 0.0

    with caplog.at_level(logging.WARNING):
        run(scenario)
    (warning,) = [line for line in caplog.messages if line.startswith("A cannot keep a leader")]
    assert "takes 4.0 s" in warning
    assert "set window = " in warning


@pytest.mark.long
@pytest.mark.parametrize("rate", [MBIT, MBIT / 3])
def test_the_largest_value_crosses_a_slow_client_link_in_both_directions(links, rate):
    async def scenario(_, client):
        files = client.dict[str, bytes]("files")
        await files.set("small", b"")
        links.client_rate = rate
        await files.set("large", LARGEST)
        assert await files.get("large") == LARGEST

    run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("factor", [2, 10])
@pytest.mark.parametrize(("clients", "size"), [(1, 10_000), (10, 10_000), (10, 100_000)])
def test_overload_preserves_goodput_and_locks_and_reports_unapplied_writes(
    links, factor, clients, size
):
    links.rate = 4 * MBIT if size > 10_000 else MBIT
    capacity = links.rate / size
    outcomes = Counter()
    acknowledged = set()

    async def write(cluster, client, key, counted_from):
        try:
            await client.dict[int, bytes]("files").set(key, bytes(size))
        except FaultError as error:
            outcomes[type(error).__name__] += 1
        else:
            acknowledged.add(key)
            outcomes["late in the run"] += counted_from <= cluster.now < counted_from + 10

    async def scenario(cluster, quiet):
        async with AsyncExitStack() as stack:
            names = [f"busy {number}" for number in range(clients)]
            busy = [await stack.enter_async_context(cluster.connect(name)) for name in names]
            await stack.enter_async_context(busy[0].lock("import"))
            counted_from = cluster.now + 12
            async with asyncio.TaskGroup() as tasks:
                for key in range(int(22 * factor * capacity)):
                    tasks.create_task(write(cluster, busy[key % clients], key, counted_from))
                    if key % int(factor * capacity) == 0:
                        tasks.create_task(quiet.counter("hits").add())
                    await asyncio.sleep(1 / (factor * capacity))
            await cluster.crash(await cluster.leader())
            assert await quiet.dict[int, bytes]("files").size() == len(acknowledged)

    run(scenario)
    assert outcomes.pop("late in the run") >= 0.8 * 10 * capacity
    assert [*outcomes] == ["OverloadedError"]


@asynccontextmanager
async def overloaded(cluster):
    """Offer twice as many of the largest values as 1 Mbit/s carries, and a few small ones.

    Yields the list of the times at which a write has succeeded.
    """
    served_at = []

    async def write(client, value):
        with suppress(FaultError):
            await client.dict[int, bytes]("files").set(len(value), value)
            served_at.append(cluster.now)

    async def offer(clients, value, interval):
        async with asyncio.TaskGroup() as writes:
            for client in cycle(clients):
                writes.create_task(write(client, value))
                await asyncio.sleep(interval)

    async with AsyncExitStack() as stack:
        names = [f"writer {number}" for number in range(9)]
        quiet, *busy = [await stack.enter_async_context(cluster.connect(name)) for name in names]
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        stack.callback(tasks.create_task(offer(busy, LARGEST, 1.05)).cancel)
        stack.callback(tasks.create_task(offer([quiet], b"", 0.5)).cancel)
        yield served_at


async def longest_stall_after(change, cluster, served_at):
    """Replace the leader, and return the longest time without a successful write."""
    leader = await cluster.leader()
    served_at[:] = [cluster.now]
    if change == "transfer":
        await cluster.program(leader).client.transfer_leadership(min({*"ABC"} - {leader}))
    else:
        await getattr(cluster, change)(leader)
    await asyncio.sleep(20)
    assert await cluster.leader() != leader
    return max(later - earlier for earlier, later in pairwise([*served_at, cluster.now]))


@pytest.mark.long
@pytest.mark.parametrize("change", ["transfer", "stop", "crash"])
@pytest.mark.parametrize("after", [10.0, 10.7, 11.4])
def test_writes_resume_soon_after_a_change_of_the_leader_under_overload(links, change, after):
    """At worst, one value travels in a promise and in an Accept, and a new one goes first."""

    async def scenario(cluster, _):
        async with overloaded(cluster) as served_at:
            await asyncio.sleep(after)
            stall = await longest_stall_after(change, cluster, served_at)
        assert stall < 3 * len(LARGEST) / MBIT + 1  # a second for the election

    links.rate = MBIT
    run(scenario)


@pytest.mark.long
def test_a_lock_is_kept_if_the_new_leader_must_fetch_and_resend_a_large_value(links):
    async def scenario(cluster, client):
        async with client.lock("report"):  # it raises an error if the lock is lost
            await asyncio.sleep(1)
            async with overloaded(cluster) as served_at:
                await asyncio.sleep(10.74)  # only one follower has received the latest value
                stall = await longest_stall_after("crash", cluster, served_at)
        assert stall < 3 * len(LARGEST) / MBIT + 1

    links.rate = MBIT
    run(scenario, seed=2)


@pytest.mark.long
@pytest.mark.parametrize("change", ["stop", "crash"])
@pytest.mark.parametrize("lagging", [min, max])
def test_writes_go_on_while_a_member_that_the_new_leader_needs_catches_up(links, change, lagging):
    async def scenario(cluster, _):
        async with overloaded(cluster) as served_at:
            await asyncio.sleep(3)
            follower = lagging({*"ABC"} - {await cluster.leader()})
            await cluster.crash(follower)
            await asyncio.sleep(14)
            await cluster.start(follower)
            await asyncio.sleep(1.5)
            assert await longest_stall_after(change, cluster, served_at) < 10

    links.rate = MBIT
    run(scenario)


@pytest.mark.long
def test_a_lock_is_kept_during_its_clients_writes_and_released_after_them(links):
    async def scenario(cluster, client):
        stock = client.dict[int, bytes]("stock")

        async def count_under_lock():
            async with cluster.lock("import"):
                return await cluster.dict[int, bytes]("stock").size()

        async with client.lock("import"):
            counting = asyncio.create_task(count_under_lock())
            writes = [asyncio.create_task(stock.set(key, bytes(150))) for key in range(5000)]
            await asyncio.sleep(2)
        await asyncio.gather(*writes)
        assert await counting == 5000

    links.rate = 1.5 * MBIT
    run(scenario)


@pytest.mark.long
def test_closing_refunds_more_jobs_than_the_link_carries_in_a_second(links):
    async def scenario(cluster, client):
        async with cluster.connect("worker") as worker:
            queue = worker.queue[int]("jobs", max_attempts=1, dead_letters="failed")
            for start in range(0, 1000, 100):
                await asyncio.gather(*map(queue.put, range(start, start + 100)))
                await asyncio.gather(*(queue.receive() for _ in range(100)))
            links.client_rate = MBIT / 5
        await asyncio.sleep(20)
        assert await client.queue[int]("jobs").copy() == [*range(1000)]

    run(scenario, nodes="A")


async def first_change(files, key):
    async with aclosing(files.watch(prefix=key)) as changes:
        return await anext(changes)


TRANSFERS = {
    "reads": lambda files, key: files.get(key),
    "stale reads": lambda files, key: files.get(key, stale=True),
    "results": lambda files, key: files.pop(key),
    "watches": first_change,
    "writes": lambda files, key: files.set(key, LARGEST),
}


@pytest.mark.long
@pytest.mark.parametrize("small_writes", [0, 200])
@pytest.mark.parametrize("kind", TRANSFERS)
def test_a_lock_is_kept_while_transfers_fill_its_clients_connection(links, kind, small_writes):
    """The small writes use up the session's window, because their replies are blocked too."""

    async def scenario(cluster, _):
        for key in "abcd":
            await cluster.dict[str, bytes]("files").set(key, LARGEST)
        async with cluster.connect("holder", session_ttl=2) as client:
            files = client.dict[str, bytes]("files")
            async with client.lock("export") as held:
                links.client_rate = MBIT
                started = cluster.now
                calls = [asyncio.create_task(TRANSFERS[kind](files, key)) for key in "abcd"]
                await asyncio.sleep(0.1)
                calls += [client.counter("hits").add() for _ in range(small_writes)]
                await asyncio.gather(*calls, return_exceptions=True)
                assert cluster.now - started > 4
                await cluster.counter("hits").add(holding=held)

    links.buffer_per_connection = True
    run(scenario, nodes="A")


@pytest.mark.long
@pytest.mark.parametrize("crash_after", [0.5, 1.5, 2.5])
def test_a_renewal_finds_the_new_leader_while_old_replies_still_arrive(links, crash_after):
    async def scenario(cluster, _):
        await cluster.dict[str, bytes]("files").set("a", LARGEST)
        async with cluster.connect("holder", session_ttl=4) as client:
            files = client.dict[str, bytes]("files")
            async with client.lock("export") as held:
                links.client_rate = MBIT
                reads = [asyncio.create_task(files.get("a")) for _ in range(4)]
                await asyncio.sleep(crash_after)
                await cluster.crash(await cluster.leader())
                await asyncio.gather(*reads, return_exceptions=True)
                await client.counter("hits").add(holding=held)

    links.buffer_per_connection = True
    run(scenario)


@pytest.mark.parametrize("round_trip", [0.04, pytest.param(0.1, marks=pytest.mark.long)])
def test_planned_transfers_cause_no_warning(links, caplog, round_trip):
    async def scenario(cluster, client):
        await client.counter("hits").add()
        caplog.clear()
        for node in "ABC" * 8:
            await client.client.transfer_leadership(node)
            await asyncio.sleep(0.7)
            assert cluster.program(node).server.leads
        assert caplog.messages == []

    links.round_trip = round_trip
    with caplog.at_level(logging.WARNING):
        run(scenario)
