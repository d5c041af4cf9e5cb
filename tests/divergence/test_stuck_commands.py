"""The procedure for a command that kills or hangs the nodes, as written, on real processes."""

import asyncio
import re
import signal
from contextlib import suppress
from textwrap import indent

import pytest

from docs.manual import blocks_of
from docs.pages import ROOT
from paxos import FaultError
from paxos.runtime import LogClient
from paxos.runtime._data_dir.running import unfinished_call
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from support.hosts import TIMEOUT, Hosts, poll

pytestmark = pytest.mark.long

BLOCKS = blocks_of(ROOT / "docs/reference/classic-machines.md")
INSPECT, REPAIR, REJECT, TRY = BLOCKS["A command kills or hangs the nodes"]

SHOP = """
import os, pathlib, time
from paxos.state_machine import CommandError, Timers, TypedStateMachine, command, query

class Shop(TypedStateMachine):
    runs_on_every_node = True
    stock: dict[str, int]
    sold: list[str]
    timers: Timers

    @command
    def put(self, item: str) -> None:
        self.stock[item] = 1

    @command
    def sell(self, item: str) -> None:
{check}
        if self.stock[item] == 0 and not os.path.exists("is-spared"):
            pathlib.Path("is-stuck").touch()
            {fault}
        self.stock[item] -= 1
        self.sold.append(item)

    @command
    def sell_later(self, item: str) -> None:
        self.timers.set(item, 0.1, Shop.sell.call(item))

    @query
    def sales(self) -> list[str]:
        return self.sold
"""
HANG = "while True: time.sleep(1)"
DIE = "os.kill(os.getpid(), 9)"


class Shop(TypedStateMachine):
    """The client's view."""

    runs_on_every_node = True

    @command
    def put(self, item: str) -> None: ...
    @command
    def sell(self, item: str) -> None: ...
    @command
    def sell_later(self, item: str) -> None: ...
    @query
    def sales(self) -> list[str]: ...


def write(hosts, file, fault, check=""):
    for name in "ABC":
        hosts.path(name, file).write_text(SHOP.format(fault=fault, check=indent(check, " " * 8)))


def start(hosts, names, file="shop.py"):
    for name in names:
        hosts.path(name, "is-stuck").unlink(missing_ok=True)
        hosts.start(name, f"paxos node --node {name} --with {file}:Shop")


def send(hosts, call, **options):
    async def run():
        async with LogClient(hosts.cluster, **options) as client:
            method = client.call if call.kind == "command" else client.ask
            return await method(call, timeout=TIMEOUT)

    return asyncio.run(run())


def until_quorum_is_lost(hosts):
    def stuck():
        return [name for name in "ABC" if hosts.path(name, "is-stuck").exists()]

    poll(lambda: len(stuck()) >= 2)
    return stuck()


def break_cluster(hosts, fault, trigger, leader=""):
    """Repeat a call that has succeeded. Return the nodes that get stuck in it."""
    write(hosts, "shop.py", fault)
    start(hosts, "ABC")
    if leader:
        hosts.wait_until_healthy()
        hosts.run(f"paxos transfer {leader}")
    send(hosts, Shop.put.call("bolt"))
    send(hosts, Shop.sell.call("bolt"))

    async def run():
        async with LogClient(hosts.cluster) as client:
            calling = asyncio.create_task(client.call(trigger.call("bolt"), timeout=TIMEOUT))
            stuck = await asyncio.to_thread(until_quorum_is_lost, hosts)
            calling.cancel()
            with suppress(asyncio.CancelledError, FaultError):
                await calling
        return stuck

    return asyncio.run(run())


def on(name, block):
    return block.replace("shop-C", f"shop-{name}"), name


@pytest.mark.parametrize(
    ("fault", "trigger"),
    [(HANG, Shop.sell), (DIE, Shop.sell), (HANG, Shop.sell_later)],
    ids=["endless command", "killed command", "endless timer"],
)
def test_rejecting_only_the_stuck_call_keeps_every_write(tmp_path, fault, trigger):
    with Hosts.of(tmp_path, "ABC") as hosts:
        failed = break_cluster(hosts, fault, trigger)
        hosts.stop(*failed, by=signal.SIGKILL)
        start(hosts, failed)
        until_quorum_is_lost(hosts)
        hosts.stop(*"ABC", by=signal.SIGKILL)
        name = next(name for name in failed if unfinished_call(hosts.data_dir(name)))
        source = r"command \d+" if trigger is Shop.sell else "a timer"
        assert re.search(
            rf'unfinished call.*{source}: sell\("bolt"\)', hosts.run(*on(name, INSPECT))
        )

        write(hosts, "new.py", fault, REJECT.replace(" and self.stock[item] == 0", ""))
        assert "the results differ" in hosts.refusal(*on(name, TRY))
        write(hosts, "new.py", fault, REJECT)
        assert hosts.attempt(*on(name, TRY)).returncode in {0, 3}

        start(hosts, "ABC", "new.py")
        with pytest.raises(CommandError, match="out of stock"):
            send(hosts, Shop.sell.call("bolt"))
        for node_id in "ABC":
            assert send(hosts, Shop.sales.call(), node_id=node_id, pinned=True) == ["bolt"]
            assert "diverged" not in hosts.log_of(node_id)
        (line,) = re.findall(".*ended while it ran sell.*", hosts.log_of(name))
        assert "bolt" not in line


def test_a_repair_keeps_the_call_that_one_node_has_completed(tmp_path):
    with Hosts.of(tmp_path, "ABC") as hosts:
        hosts.path("A", "is-spared").touch()
        failed = break_cluster(hosts, DIE, Shop.sell, leader="A")
        hosts.stop(*failed, by=signal.SIGKILL)
        start(hosts, failed)
        until_quorum_is_lost(hosts)
        hosts.stop(*failed, by=signal.SIGKILL)
        slot = unfinished_call(hosts.data_dir("B")).slot
        assert hosts.statuses()["A"].applied_below > slot
        for name in failed:
            hosts.run(*on(name, REPAIR))
            start(hosts, name)
        for name in "ABC":
            assert send(hosts, Shop.sales.call(), node_id=name, pinned=True) == ["bolt", "bolt"]
