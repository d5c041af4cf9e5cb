"""A cluster refuses growth when too few of its members have memory or disk space left."""

import asyncio
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from itertools import combinations

import pytest

from paxos._engine.capacity import footprint, headroom, idle_sessions, quota, snapshot_schedule
from paxos._engine.events import SnapshotWanted
from paxos._engine.log_service import LogService
from paxos._engine.storage.snapshot_taking import SnapshotTaking
from paxos.log.messages import AcceptedIn
from paxos.objects import ClusterFullError
from paxos.runtime._capacity.memory_report import describe_memory
from paxos.runtime._client.inquiries import ask_metrics
from paxos.runtime._monitors import headroom_driver
from paxos.state_machine import TypedStateMachine, command
from paxos.testing import AsyncLocalCluster
from runtime.event_loop import in_event_loop, until

pytestmark = pytest.mark.long

VALUE = bytes(16 << 10)
SMALL = 32
"""The number of values from which a state can be refused here."""


@pytest.fixture(autouse=True)
def scaled_down(monkeypatch):
    size = SMALL * len(VALUE)
    monkeypatch.setattr(headroom, "SMALL_STATE", size)
    monkeypatch.setattr(quota, "SMALL_STATE", size)
    monkeypatch.setattr(footprint, "SMALL_STATE", size)
    monkeypatch.setattr(footprint, "MIN_SHRINKAGE", size)
    monkeypatch.setattr(snapshot_schedule, "REPORTED_FROM", size // 4)


class Album(TypedStateMachine):
    photos: dict[int, bytes]

    @command
    def add(self, key: int, photo: bytes) -> None:
        self.photos[key] = photo

    @command(adds_data=False)
    def note(self, key: int) -> None:
        self.photos[key] = b""

    @command
    def clear(self) -> None:
        self.photos.clear()


@pytest.fixture
def full_disks(monkeypatch):
    """The nodes whose disks have no free space. The host's memory is ignored."""
    nodes = set()
    monkeypatch.setattr(
        headroom_driver, "free_space_of", lambda path: 0 if path.name in nodes else 1 << 40
    )
    monkeypatch.setattr(headroom_driver, "free_pages", lambda _: None)
    return nodes


async def fill(cluster, count=SMALL + 4):
    """Return how many values were accepted."""
    values = cluster.dict[int, bytes]("values")
    with suppress(ClusterFullError):
        for key in range(count):
            await values.set(key, VALUE)
            await asyncio.sleep(0.02)
    return await values.size()


async def accepts(cluster):
    await asyncio.sleep(snapshot_schedule.ROUTINE_INTERVAL + 1)
    try:
        await cluster.queue[int]("probes").put(1)
    except ClusterFullError:
        return False
    return True


@in_event_loop
async def test_writes_are_refused_exactly_while_a_majority_is_short(full_disks):
    async with AsyncLocalCluster() as cluster:
        await fill(cluster)
        for count in (3, 2, 1, 0):
            for nodes in combinations("ABC", count):
                full_disks.clear()
                full_disks.update(nodes)
                assert await accepts(cluster) == (count < 2), nodes


@pytest.mark.parametrize("absence", ["crash", "cut"])
@pytest.mark.parametrize("short", ["leader", "follower", "absent"])
@in_event_loop
async def test_an_absent_member_does_not_count_as_having_room(full_disks, absence, short):
    async with AsyncLocalCluster() as cluster:
        await fill(cluster)
        leader = await cluster.leader()
        follower, absent = sorted(set("ABC") - {leader})
        full_disks.add({"leader": leader, "follower": follower, "absent": absent}[short])
        if absence == "crash":
            await cluster.crash(absent)
        else:
            cluster.cut(absent)
        assert await accepts(cluster) == (short == "absent")
        await asyncio.sleep(headroom.REPORT_LIFETIME)
        assert await accepts(cluster) == (short == "absent")


@pytest.mark.parametrize("short", ["", "A"])
@in_event_loop
async def test_a_rolling_restart_refuses_nothing_if_a_quorum_has_room(full_disks, short):
    full_disks.update(short)
    async with AsyncLocalCluster() as cluster:
        await fill(cluster)
        for node in "ABC":
            await cluster.stop(node)
            writing = asyncio.create_task(cluster.queue[int]("probes").put(1))
            await asyncio.sleep(3)
            assert short or writing.done()
            await cluster.start(node)
            await writing
            await asyncio.sleep(1)


@in_event_loop
async def test_writes_wait_for_a_crashed_leader_whose_room_is_needed(full_disks):
    async with AsyncLocalCluster() as cluster:
        leader = await cluster.leader()
        full_disks.add(min(set("ABC") - {leader}))
        await fill(cluster)
        await cluster.crash(leader)
        await asyncio.sleep(1)
        writing = asyncio.create_task(cluster.queue[int]("probes").put(1))
        await asyncio.sleep(2)
        await cluster.start(leader)
        await writing


@pytest.mark.parametrize("obstacle", ["a slow snapshot", "no space for the estimate"])
@in_event_loop
async def test_an_estimate_causes_no_refusal(monkeypatch, obstacle):
    is_slow = obstacle == "a slow snapshot"
    size = SMALL * len(VALUE)
    free_space = 1 << 30 if is_slow else size // 2
    monkeypatch.setattr(headroom_driver, "free_space_of", lambda _: free_space)
    monkeypatch.setattr(footprint, "disk_room", lambda _, state, *__: 3 * size // 2 - state)
    async with AsyncLocalCluster(Album, nodes="A") as cluster:
        for key in range(SMALL + 1 if is_slow else 1):
            await cluster.call(Album.add.call(key, VALUE))
        cluster.program("A").server.world.feed(SnapshotWanted())
        await asyncio.sleep(1)
        ends_at = cluster.now + is_slow * (quota.MAX_POSTPONEMENT + 2)

        def finish(*arguments, real=SnapshotTaking.finish):
            if cluster.now >= ends_at:
                real(*arguments)

        monkeypatch.setattr(SnapshotTaking, "finish", finish)
        for _ in range(2 * SMALL):
            assert await cluster.call(Album.add.call(0, VALUE)) is None
            await asyncio.sleep(0.02)


@pytest.mark.parametrize("short", ["all", "followers"])
@pytest.mark.parametrize("concurrency", [1, 2 * SMALL])
@in_event_loop
async def test_a_small_class_that_only_overwrites_is_never_refused(monkeypatch, short, concurrency):
    async with AsyncLocalCluster(Album) as cluster:
        roomy = await cluster.leader() if short == "followers" else ""
        monkeypatch.setattr(
            headroom_driver, "free_space_of", lambda path: 1 << (40 if path.name == roomy else 26)
        )
        for _ in range(4 * SMALL // concurrency):
            calls = [cluster.call(Album.add.call(0, VALUE)) for _ in range(concurrency)]
            assert await asyncio.gather(*calls) == [None] * concurrency
            await asyncio.sleep(0.02)


@pytest.mark.parametrize("is_short", [False, True])
@in_event_loop
async def test_cached_results_count_until_a_short_leader_closes_idle_sessions(full_disks, is_short):
    async with AsyncLocalCluster(nodes="A") as cluster, AsyncExitStack() as stack:
        workers = [await stack.enter_async_context(cluster.connect(name)) for name in "vwxyz"]
        for worker in workers:
            await cluster.queue[bytes]("jobs").put(VALUE * (SMALL // 4))
            await worker.queue[bytes]("jobs").pop()
        full_disks.update("A" * is_short)
        assert await accepts(cluster) != is_short
        replica = cluster.program("A").server.replica
        sessions = replica.sessions
        await asyncio.sleep(2 * idle_sessions.IDLE_TIME)
        assert sessions - replica.sessions == len(workers) * is_short
        assert [await worker.counter("calls").add() for worker in workers] == [1, 2, 3, 4, 5]


def without_votes(service, envelope, real=LogService._on_envelope):
    return not isinstance(envelope.message, AcceptedIn) and real(service, envelope)


@pytest.mark.long
@pytest.mark.parametrize("delay", [0.01, 0.1, 0.3])
@pytest.mark.parametrize("restarts_all", [False, True])
@in_event_loop
async def test_writes_that_wait_for_an_election_are_checked_again(monkeypatch, restarts_all, delay):
    cluster = AsyncLocalCluster()
    cluster._own_settings = replace(cluster._own_settings, object_bytes=len(VALUE))
    async with cluster, cluster.connect("gone") as gone, AsyncExitStack() as stack:
        writers = [await stack.enter_async_context(cluster.connect(f"w{i}")) for i in range(8)]
        for client in (gone, *writers):
            await client.counter("sessions").add()
        victims = "ABC" if restarts_all else await cluster.leader()
        with monkeypatch.context() as patch:
            patch.setattr(LogService, "_on_envelope", without_votes)
            inherited = asyncio.create_task(gone.dict[int, bytes]("values").set(0, VALUE))
            await asyncio.sleep(0.2)
            cluster.cut("gone")
            await cluster.crash(*victims)
        if restarts_all:
            await cluster.start(*victims)
        await asyncio.sleep(delay)
        writes = [writer.dict[int, bytes]("values").set(1, VALUE) for writer in writers]
        await asyncio.gather(*writes, return_exceptions=True)
        cluster.heal()
        await inherited
        assert await gone.dict[int, bytes]("values").size() == 1


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))  # clients do not always wait on the node that wins
@pytest.mark.parametrize("resource", ["disk", "memory"])
@in_event_loop
async def test_a_failover_without_room_fails_writes_but_not_deletes(monkeypatch, resource, seed):
    monkeypatch.setattr(headroom_driver, "free_space_of", lambda _: 1 << 40)
    monkeypatch.setattr(headroom_driver, "free_pages", lambda _: 1 << 40)
    async with AsyncLocalCluster(seed=seed) as cluster, AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(cluster.connect(f"w{i}")) for i in range(9)]
        for key, client in enumerate(clients):
            await client.dict[int, int]("small").set(key, key)
        gone, *writers = clients
        await fill(cluster)
        monkeypatch.setattr(footprint, f"{resource}_room", lambda *_, **__: len(VALUE))
        await asyncio.sleep(snapshot_schedule.ROUTINE_INTERVAL + 1)
        monkeypatch.setattr(headroom_driver.HeadroomDriver, "check", lambda _: None)
        with monkeypatch.context() as patch:
            patch.setattr(LogService, "_on_envelope", without_votes)
            inherited = asyncio.create_task(gone.queue[bytes]("jobs").put(2 * VALUE))
            await asyncio.sleep(0.2)
            cluster.cut("w0")
            await cluster.crash(await cluster.leader())
        await asyncio.sleep(0.01)
        writes = [writer.queue[bytes]("jobs").put(b"") for writer in writers]
        deletes = [writer.dict[int, int]("small").pop(key) for key, writer in enumerate(writers)]
        results = await asyncio.gather(*writes, *deletes, return_exceptions=True)
        cluster.heal()
        await inherited
        assert {type(error) for error in results[: len(writes)]} == {ClusterFullError}
        assert results[len(writes) :] == list(range(len(deletes)))


@in_event_loop
async def test_a_new_leader_counts_the_writes_that_it_inherits(monkeypatch):
    cluster = AsyncLocalCluster()
    cluster._own_settings = replace(cluster._own_settings, object_bytes=len(VALUE))
    async with cluster, cluster.connect("gone") as gone:
        for client in (cluster, gone):
            await client.counter("sessions").add()
        with monkeypatch.context() as patch:
            patch.setattr(LogService, "_on_envelope", without_votes)
            inherited = asyncio.create_task(gone.dict[int, bytes]("values").set(0, VALUE))
            await asyncio.sleep(0.2)
            cluster.cut("gone")
            await cluster.crash(await cluster.leader())
            await cluster.leader()
            excess = asyncio.create_task(cluster.dict[int, bytes]("values").set(1, VALUE))
            await asyncio.sleep(1.5)
        await asyncio.gather(excess, return_exceptions=True)
        cluster.heal()
        await inherited
        assert await cluster.dict[int, bytes]("values").size() == 1


@in_event_loop
async def test_even_an_empty_node_notices_a_tight_disk(full_disks):
    full_disks.add("A")
    async with AsyncLocalCluster(nodes="A") as cluster:
        await until(lambda: cluster.program("A").server._headroom._archive._is_tight, timeout=2)


@in_event_loop
async def test_a_tiny_state_shows_no_headroom():
    async with AsyncLocalCluster(nodes="A") as cluster:
        await cluster.counter("writes").add()
        assert (await ask_metrics(cluster.client)).headroom is None


@in_event_loop
async def test_a_small_state_is_never_refused_and_a_larger_one_says_why(full_disks, caplog):
    full_disks.add("A")
    async with AsyncLocalCluster(nodes="A") as cluster:
        assert await fill(cluster) == SMALL
        with pytest.raises(ClusterFullError, match=r"no room for a larger state: A \(disk\)"):
            await cluster.counter("new").add()
        await asyncio.sleep(1)
        metrics = await ask_metrics(cluster.client)
    assert metrics.shortage.endswith("0.5 MiB, and it has disk space for no more")
    assert caplog.text.count("A is running out of room") == 1


@in_event_loop
async def test_memory_that_an_application_has_taken_is_not_offered(monkeypatch):
    monkeypatch.setattr(headroom_driver, "free_pages", lambda _: 0)
    async with AsyncLocalCluster(nodes="A") as cluster:
        await fill(cluster)
        with pytest.raises(ClusterFullError, match=r"A \(memory\)"):
            await cluster.counter("new").add()


@in_event_loop
async def test_a_limit_of_zero_turns_all_refusals_off(full_disks):
    full_disks.add("A")
    cluster = AsyncLocalCluster(nodes="A")
    cluster._own_settings = replace(cluster._own_settings, object_bytes=0)
    async with cluster:
        assert await fill(cluster) == SMALL + 4


@in_event_loop
async def test_the_reserve_is_a_share_of_the_state_however_short_the_nodes_are(full_disks):
    full_disks.add("A")
    async with AsyncLocalCluster(nodes="A") as cluster:
        await fill(cluster)
        instances = cluster.dict[int, bytes]("instances")
        with suppress(ClusterFullError):
            for key in range(SMALL):
                await instances.set(key, VALUE, ephemeral=True)
        assert await instances.size() in (SMALL // 16 - 1, SMALL // 16)


@in_event_loop
async def test_growing_commands_are_refused_until_the_machine_has_shrunk(monkeypatch):
    monkeypatch.setattr(headroom_driver, "free_pages", lambda _: 0)
    async with AsyncLocalCluster(Album, nodes="A") as cluster:
        accepted = 0
        with suppress(ClusterFullError):
            while accepted < 2 * SMALL:
                await cluster.call(Album.add.call(accepted, VALUE))
                await asyncio.sleep(0.02)
                accepted += 1
        assert accepted in range(SMALL - 1, SMALL + 2)
        await cluster.call(Album.note.call(-1))
        await cluster.counter("cleanups").add()
        await cluster.call(Album.clear.call())
        await asyncio.sleep(10)
        await cluster.call(Album.add.call(0, VALUE))


@in_event_loop
async def test_a_node_takes_a_snapshot_when_its_objects_have_shrunk(caplog):
    caplog.set_level("INFO")
    async with AsyncLocalCluster(nodes="A") as cluster:
        await fill(cluster)
        await asyncio.sleep(1)
        before = caplog.text.count("has a snapshot")
        await cluster.dict[int, bytes]("values").delete()
        await asyncio.sleep(10)
        assert caplog.text.count("has a snapshot") == before + 1


@in_event_loop
async def test_large_writes_wait_while_a_tight_disk_is_compacted(full_disks, monkeypatch):
    full_disks.update("ABC")
    postponed = []

    def postpones(quota, call, real=quota.Quota.postpones):
        postponed.append(real(quota, call))
        return postponed[-1]

    def slowly(taking, *arguments, real=SnapshotTaking.finish):
        if any(postponed):
            real(taking, *arguments)

    monkeypatch.setattr(quota.Quota, "postpones", postpones)
    monkeypatch.setattr(SnapshotTaking, "finish", slowly)
    cluster = AsyncLocalCluster()
    cluster._own_settings = replace(cluster._own_settings, snapshot_entries=SMALL + 6)
    async with cluster:
        await fill(cluster)
        values = cluster.dict[int, bytes]("values")
        for _ in range(10):
            await values.set(0, VALUE)
            await asyncio.sleep(0.5)
        assert any(postponed)
        await values.set(0, b"x" * len(VALUE))
        assert await values.get(0) == b"x" * len(VALUE)


@in_event_loop
async def test_the_report_of_a_node_counts_its_small_and_empty_objects():
    async with AsyncLocalCluster(nodes="A") as cluster:
        carts = [cluster.dict[str, int](f"cart:{user}") for user in range(120)]
        await asyncio.gather(*(cart.set("tea", 1) for cart in carts))
        await asyncio.gather(*(cart.pop("tea") for cart in carts[20:]))
        metrics = await ask_metrics(cluster.client)
    assert "120 small objects, of which 100 are empty" in describe_memory(metrics.memory)


@pytest.mark.parametrize(("free_space", "counts"), [(1 << 29, range(10, 18)), (1 << 40, (1, 2))])
@in_event_loop
async def test_a_busy_node_measures_less_often_with_ample_room(free_space, counts, monkeypatch):
    measured = []

    def free_space_of(path):
        measured.append(path)
        return free_space

    monkeypatch.setattr(headroom_driver, "free_space_of", free_space_of)
    monkeypatch.setattr(headroom_driver, "free_pages", lambda _: None)
    async with AsyncLocalCluster(nodes="A") as cluster:
        await fill(cluster)
        measured.clear()
        for _ in range(39):
            await cluster.counter("writes").add()
            await asyncio.sleep(0.1)
    assert len(measured) in counts
