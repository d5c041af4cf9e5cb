"""What an operator sees of mistakes in a class or a clock, and the remedies."""

import asyncio
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace
from typing import Annotated

import pytest

from cli.test_members import log_of
from paxos.cli import main
from paxos.objects import ticking, with_objects
from paxos.runtime import LogClient, find_cluster, serve_log
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import Since, Timers, TypedStateMachine, command
from runtime.event_loop import until, with_threads

pytestmark = pytest.mark.long

START = 2e9
YEAR = 365 * 86_400


class Billing(TypedStateMachine):
    version = 2
    note: Annotated[str, Since(2)] = ""
    timers: Timers

    @command
    def annotate(self) -> None:
        self.note = "early"

    @command
    def subscribe(self, user: int) -> None:
        self.timers.set(user, 0, Billing.renew.call(user))

    @command
    def renew(self, user: int) -> None:
        if self.active_version < 2:
            raise KeyError(user)

    @command
    def stamp(self) -> float:
        return self.timers.now().timestamp()


class ClassicBilling(Billing):
    runs_on_every_node = True


class Stamps(SQLiteStateMachine):
    migrations = ("create table stamps(at default (0 + strftime('%s', 'now')))",)

    @command
    def stamp(self) -> float:
        return self.db.execute("insert into stamps default values returning at").fetchone()[0]


class TimedStamps(Stamps):
    timers: Timers


@asynccontextmanager
async def running(tmp_path, capsys, nodes, machine=Billing, *, has_objects=True):
    file = log_of(tmp_path, nodes)
    cluster = find_cluster(file)
    loop = asyncio.get_running_loop()
    offsets = dict.fromkeys(nodes, START - loop.time())
    servers = {}
    stop = asyncio.Event()

    async def serve(node):
        serving = serve_log(
            cluster,
            tmp_path / f"billing-{node}",
            with_objects(machine) if has_objects else machine,
            node_id=node,
            clock=lambda: loop.time() + offsets[node],
        )
        helper = ticking if has_objects else nullcontext
        async with serving as servers[node], helper(servers[node]):
            await stop.wait()

    async def paxos(*words):
        capsys.readouterr()
        code = await asyncio.to_thread(main, [*words, "--cluster", str(file)])
        return code, " ".join("".join(capsys.readouterr()).split())

    async with asyncio.TaskGroup() as tasks:
        for node in nodes:
            tasks.create_task(serve(node))
        async with LogClient(cluster) as client:
            await client.call(Billing.stamp.call(), timeout=60)
            yield SimpleNamespace(paxos=paxos, call=client.call, offsets=offsets, servers=servers)
        stop.set()


@with_threads
async def test_an_inactive_version_is_shown_until_it_is_activated(tmp_path, capsys, caplog):
    async with running(tmp_path, capsys, "A") as cluster:
        await until(lambda: "all members support version 2" in caplog.text)
        await cluster.call(Billing.annotate.call())
        code, text = await cluster.paxos("status")
        assert (code, "paxos activate 2" in text) == (0, True)
        await cluster.paxos("activate", "2")
        code, text = await cluster.paxos("status")
        assert (code, "paxos activate" in text) == (0, False)


@with_threads
async def test_an_inactive_version_is_shown_and_a_drop_fails_the_status(tmp_path, capsys, caplog):
    async with running(tmp_path, capsys, "A", ClassicBilling) as cluster:
        await until(lambda: "all members support version 2" in caplog.text)
        code, text = await cluster.paxos("status")
        assert (code, "paxos activate 2" in text) == (0, True)
        await cluster.call(Billing.annotate.call())
        code, text = await cluster.paxos("status")
        assert (code, "did with note" in text) == (1, True)
        await cluster.paxos("activate", "2")
        code, text = await cluster.paxos("status")
        assert (code, "paxos activate" in text) == (0, False)


@with_threads
async def test_failed_timers_are_listed_retried_and_discarded(tmp_path, capsys, caplog):
    async with running(tmp_path, capsys, "A") as cluster:
        for user in (7, 8):
            await cluster.call(Billing.subscribe.call(user))
        await until(lambda: caplog.text.count("has a failed timer") == 2)
        assert "failed timers: 2" in (await cluster.paxos("status"))[1]
        assert "timers[7] renew(user=7) KeyError: 7" in (await cluster.paxos("timers"))[1]
        assert (await cluster.paxos("timers", "--retry"))[0] == 1
        assert (await cluster.paxos("timers", "--discard", "9"))[0] == 1
        assert (await cluster.paxos("timers", "--discard", "8"))[0] == 0
        await cluster.paxos("activate", "2")
        assert await cluster.paxos("timers", "--retry") == (0, "Retried: 1 Failed timers: 0")


@with_threads
async def test_a_leader_that_is_far_ahead_records_the_time_of_its_peers(tmp_path, capsys, caplog):
    async with running(tmp_path, capsys, "ABC") as cluster:
        (leader,) = [node for node, server in cluster.servers.items() if server.leads]
        cluster.offsets[leader] += YEAR
        first = await cluster.call(Billing.stamp.call())
        await until(lambda: f"the clock of {leader} is" in caplog.text)
        assert START < first < await cluster.call(Billing.stamp.call()) < START + 600


@pytest.mark.parametrize("machine", [Billing, Stamps, TimedStamps])
@with_threads
async def test_a_reset_of_the_time_lasts_although_commands_are_in_flight(tmp_path, capsys, machine):
    async with running(tmp_path, capsys, "A", machine) as cluster:
        cluster.offsets["A"] += YEAR
        await cluster.call(machine.stamp.call())
        cluster.offsets["A"] -= YEAR
        assert await cluster.call(machine.stamp.call()) >= START + YEAR
        resetting = asyncio.create_task(cluster.paxos("timers", "--reset-clock"))

        async def keep_calling():
            while not resetting.done():
                await cluster.call(machine.stamp.call())

        await asyncio.gather(*(keep_calling() for _ in range(8)))
        assert await cluster.call(machine.stamp.call()) < START + 600


@with_threads
async def test_sql_without_objects_waits_only_for_a_clock_that_is_slightly_behind(tmp_path, capsys):
    async with running(tmp_path, capsys, "A", Stamps, has_objects=False) as cluster:
        cluster.offsets["A"] += YEAR
        ahead = await cluster.call(Stamps.stamp.call())
        cluster.offsets["A"] -= 30
        assert await cluster.call(Stamps.stamp.call()) >= ahead
        cluster.offsets["A"] -= YEAR
        assert await cluster.call(Stamps.stamp.call()) < START + 600


@with_threads
async def test_a_time_that_stands_still_is_reported_and_can_be_reset(tmp_path, capsys, caplog):
    async with running(tmp_path, capsys, "A") as cluster:
        cluster.offsets["A"] += YEAR
        await cluster.call(Billing.stamp.call())
        cluster.offsets["A"] -= YEAR
        await until(lambda: "now() is frozen" in caplog.text)
        code, text = await cluster.paxos("status")
        assert (code, "paxos timers --reset-clock" in text) == (0, True)
        assert (await cluster.paxos("timers", "--reset-clock"))[0] == 0
        assert "is frozen" not in (await cluster.paxos("status"))[1]
        assert START < await cluster.call(Billing.stamp.call()) < START + 600
