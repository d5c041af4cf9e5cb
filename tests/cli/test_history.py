"""`paxos history`, beside real nodes."""

# ruff: noqa: S608 - SQL in the expected output

import asyncio
import json
import os
import re
import shlex
import socket
from argparse import Namespace
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import ClassVar

import pytest

from docs.pages import ROOT
from paxos.cli import main
from paxos.cli._history import command as history_command
from paxos.cli._history.pages import Pages
from paxos.objects import connect, with_objects
from paxos.runtime import LogClient, UnreachableError, serve_log, write_cluster_file
from paxos.runtime._data_dir import create
from paxos.runtime._recovery import recover
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, Outbox, Timers, TypedStateMachine, command, query
from runtime.access_kit import Secured
from runtime.event_loop import in_real_time, until, with_threads
from runtime.log_loopback import leader_of, log_loopback

ME = f"{socket.gethostname()} (pid {os.getpid()})"


@dataclass
class Order:
    item: str
    status: str


class Shop(TypedStateMachine):
    orders: dict[int, Order]
    notes: list[str]
    timers: Timers
    mail: Outbox[str]

    @command
    def place(self, number: int, item: str = "tea") -> None:
        self.orders[number] = Order(item, "new")

    @command
    def cancel(self, number: int) -> None:
        if number not in self.orders:
            raise CommandError("no such order")
        self.orders[number].status = "canceled"

    @command
    def fill(self, count: int, size: int = 1) -> None:
        for number in range(count):
            self.orders[number] = Order("t" * size, "new")

    @command
    def note(self, text: str) -> None:
        self.notes.append(text)

    @command
    def reserve(self, number: int) -> None:
        self.timers.set(number, 0, Shop.cancel.call(number))
        self.mail.put("reserved")

    @query
    def status(self, number: int) -> str:
        return self.orders[number].status


class ClassicShop(Shop):
    runs_on_every_node = True


class Tables(SQLiteStateMachine):
    migrations: ClassVar = ["create table orders(id integer primary key, status text)"]

    @command
    def place(self) -> None:
        self.db.execute("insert into orders(status) values ('new')")

    @command
    def cancel(self, number: int) -> None:
        self.db.execute("update orders set status = ? where id = ?", ("canceled", number))


class Shell:
    def __init__(self, log, capsys):
        self.log = log
        self.errors = ""
        self._capsys = capsys

    def configure(self, **settings):
        self.log = self.log.with_cluster(**settings)

    def node(self, cls, node_id="A"):
        return serve_log(self.log.cluster, self.log.data_dir(node_id), with_objects(cls))

    @asynccontextmanager
    async def serving(self, cls=Shop):
        async with self.node(cls) as self.server, connect(self.log.cluster) as cluster:
            yield cluster

    async def run(self, line, code=0):
        assert await asyncio.to_thread(main, shlex.split(line)) == code, self._capsys.readouterr()
        out, self.errors = self._capsys.readouterr()
        return out.splitlines()

    async def history(self, words=""):
        """Return the lines without their times and slots."""
        return [line.split("  ", 2)[2] for line in await self.run(f"history {words}")]

    async def changes(self, words=""):
        return [line.split("  ", 2)[2] for line in await self.history(words)]

    async def calls(self, words=""):
        return [json.loads(line) for line in await self.run(f"history --json {words}")]


@pytest.fixture
def short_log(monkeypatch):
    """Request this before `shell`."""
    small = partial(create.create_log_store, segment_bytes=1 << 14)
    monkeypatch.setattr(create, "create_log_store", small)
    monkeypatch.setattr(recover, "Archive", partial(recover.Archive, kept=0))


@pytest.fixture
def shell(request, tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with log_loopback(tmp_path, getattr(request, "param", "A")) as log:
        write_cluster_file(tmp_path / "cluster.toml", log.cluster)
        yield Shell(log, capsys)


@pytest.mark.parametrize("others", [2, 2000], ids=["small dict", "large dict"])
@with_threads
async def test_a_path_shows_only_the_calls_that_changed_it(shell, others):
    async with shell.serving() as cluster:
        await cluster.call(Shop.fill.call(others))
        await cluster.call(Shop.place.call(5042))
        await cluster.call(Shop.cancel.call(1))
        await cluster.call(Shop.cancel.call(5042))
        assert await shell.history("orders 5042") == [
            f'place  by {ME}  orders[5042] = {{"item": "tea", "status": "new"}}',
            f'cancel  by {ME}  orders[5042].status = "canceled"',
        ]
        assert "the start of the cluster" in shell.errors
        assert len(await shell.history("orders 5042 item")) == 1


@with_threads
async def test_json_has_each_field(shell):
    async with shell.serving() as cluster:
        await cluster.call(Shop.place.call(7))
        before = shell.server.replica.applied_below
        await cluster.call(Shop.cancel.call(7))
        slots = range(before, shell.server.replica.applied_below)
        (call,) = await shell.calls("--command cancel --since 1m")
        assert call["slot"] in slots  # the node also logs entries of its own
        assert call == {
            "slot": call["slot"],
            "index": call["index"],
            "time": call["time"],
            "command": "cancel",
            "caller": {"name": None, "host": socket.gethostname(), "pid": os.getpid()},
            "timer": None,
            "outcome": "succeeded",
            "changes": [{"op": "set", "path": ["orders", 7, "status"], "value": "canceled"}],
        }
        assert await shell.calls("--until 1m") == []
        assert await shell.calls(f"--command cancel --until {call['time']}") == [call]


@with_threads
async def test_only_all_shows_a_call_that_changed_nothing(shell):
    async with shell.serving() as cluster:
        with suppress(CommandError):
            await cluster.call(Shop.cancel.call(1))
        assert await shell.history() == []
        assert await shell.history("--all") == [f"cancel (failed)  by {ME}  no changes"]


@pytest.mark.parametrize(
    ("cls", "expected"),
    [
        (
            Shop,
            [
                f"reserve  by {ME}  set the timer timers[7] to cancel in 0 s",
                f'reserve  by {ME}  mail.put("reserved")',
                'cancel  by the timer timers[7]  orders[7].status = "canceled"',
            ],
        ),
        (
            ClassicShop,
            [
                f"reserve  by {ME}  reserve(7)",
                f'reserve  by {ME}  mail.put("reserved")',
                "cancel  by the timer timers[7]  cancel(7)",
            ],
        ),
    ],
)
@with_threads
async def test_a_timer_is_named_as_such(shell, cls, expected):
    async with shell.serving(cls) as cluster:
        await cluster.call(cls.place.call(7))
        await cluster.call(cls.reserve.call(7))
        async for status in cluster.client.watch(cls.status.call(7)):
            if status == "canceled":
                break
        assert await shell.history("--command reserve --command cancel") == expected


@with_threads
async def test_sql_is_found_by_its_table_and_a_value(shell):
    async with shell.serving(Tables) as cluster:
        for call in Tables.place.call(), Tables.place.call(), Tables.cancel.call(2):
            await cluster.call(call)
        await shell.run("""sql --write "update orders set status = 'paid' where id = 2" """)
        assert await shell.history("orders 2") == [
            f"place  by {ME}  insert into orders(status) values ('new')",
            f'cancel  by {ME}  update orders set status = ? where id = ?  ["canceled", 2]',
            f"paxos sql --write  by {ME}  update orders set status = 'paid' where id = 2",
        ]
        assert (await shell.history())[0].startswith("migration 1  by the cluster  ")


@with_threads
async def test_a_correction_is_shown(shell):
    async with shell.serving() as cluster:
        await cluster.call(Shop.place.call(7))
        await shell.run("state --set paid orders 7 status")
        await shell.run("state --delete orders 7")
        assert (await shell.history("orders 7"))[1:] == [
            f'paxos state --set  by {ME}  orders[7].status = "paid"',
            f"paxos state --delete  by {ME}  del orders[7]",
        ]


@with_threads
async def test_shared_objects_show_what_has_really_changed(shell):
    async with shell.serving() as cluster:
        prices = cluster.dict[str, int]("prices")
        await prices.set("tea", 1)
        assert not await prices.compare_and_set("tea", 2, 3)
        assert await prices.compare_and_set("tea", 1, 4)
        await cluster.counter("visits").add(5)
        await cluster.counter("visits").add(1)
        await cluster.set[str]("tags").add("new")
        await cluster.queue[str]("jobs").put("pack")
        await prices.set("milk", 2, ttl=0.05)
        stored = shell.server.replica.machine.objects.objects["prices"]
        await until(lambda: len(stored.entries) == 1)
        assert await shell.changes() == [
            'prices["tea"] = 1',
            'prices["tea"] = 4',
            "visits = 5",
            "visits = 6",
            'tags.add("new")',
            'jobs.put("pack")',
            'prices["milk"] = 2',
            'del prices["milk"]',
        ]
        assert (await shell.history("prices milk"))[-1].startswith("objects.tick  by the cluster")


@with_threads
async def test_more_changes_than_the_objects_remember_are_all_shown(shell):
    async with shell.serving() as cluster:
        await cluster.dict[int, int]("squares").update({n: n * n for n in range(6000)})
        assert await shell.changes() == [f"squares[{n}] = {n * n}" for n in range(6000)]


@pytest.mark.long
@in_real_time
async def test_the_caller_is_its_token_or_certificate_and_only_an_admin_reads(
    tmp_path, capsys, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    with log_loopback(tmp_path, "A", joining="B") as log:
        secured = Secured(log)
        writer = secured.token("writer")
        shell = Shell(secured.closed, capsys)
        cluster = secured.closed.cluster
        own_certificate = cluster.load_tls("B").connecting
        clients = (
            secured.client(writer),
            LogClient(cluster, tls=own_certificate),
            shell.log.client(),
        )
        async with shell.node(Shop):
            for number, client in enumerate(clients):
                async with client:
                    await client.call(Shop.place.call(number))
            capsys.readouterr()
            names = [call["caller"]["name"] for call in await shell.calls()]
            assert names == [writer.id, "B", None]
            monkeypatch.setenv("PAXOS_TOKEN", writer.secret)
            await shell.run("history", code=1)
            assert "reading the history needs the admin role" in shell.errors


@with_threads
async def test_the_guide_shows_what_the_command_prints(shell):
    guide = (ROOT / "docs/your-class/debug.md").read_text()
    ((words, expected),) = re.findall(r"\$ paxos history (orders.*)\n((?:    [^$].*\n)*)", guide)
    async with shell.serving() as cluster:
        for call in Shop.place.call(1041), Shop.place.call(1042), Shop.cancel.call(1042):
            await cluster.call(call)
        lines = expected.replace("web-2 (pid 311)", ME).strip().splitlines()
        assert await shell.history(words) == [line.strip().split("  ", 2)[2] for line in lines[1:]]
        assert shell.errors.strip() == lines[0]


@with_threads
async def test_values_stay_text(shell):
    async with shell.serving() as cluster:
        await cluster.call(Shop.note.call("a\n\x1b[2J\u202e"))
        assert (await shell.changes("notes"))[-1] == r'notes[0:0] = ["a\n\u001b[2J\u202e"]'


@with_threads
async def test_a_record_in_many_parts_is_whole_from_its_last_slot(shell):
    async with shell.serving() as cluster:
        await cluster.call(Shop.fill.call(60, 50_000))
        (call,) = await shell.calls("orders 59")
        assert await shell.calls(f"orders 59 --from-slot {call['slot']}") == [call]


@with_threads
async def test_an_outage_during_the_search_for_earlier_parts_skips_nothing(shell):
    class Interrupted(Pages):
        is_due = True

        async def between(self, slot, end):
            async for page in super().between(slot, end):
                yield page
                if self.is_due and page.end < end and any(map(has_part, page.slots)):
                    self.is_due = False
                    raise UnreachableError("no node answers")

    def has_part(slot):
        return any(len(each) > 10_000 for each in slot.commands)

    async with shell.serving() as cluster, LogClient(shell.log.cluster) as client:
        await cluster.call(Shop.fill.call(60, 50_000))
        (call,) = await shell.calls("orders 59")
        options = Namespace(path=["orders", "59"], from_slot=call["slot"], json=True, all=False)
        options.commands = options.since = options.until = None
        printer = history_command._Printer(Interrupted(client, shell.log.cluster, 5), options, 0)
        with pytest.raises(UnreachableError):
            await printer.print_until(call["slot"] + 1)
        await printer.print_until(call["slot"] + 1)
        assert printer.has_printed


@with_threads
async def test_a_restart_from_a_snapshot_changes_no_line(shell):
    shell.configure(snapshot_entries=5)
    async with shell.serving() as cluster:
        for number in range(12):
            await cluster.call(Shop.place.call(number))
        before = await shell.calls()
        assert shell.server.status().snapshot_below > 0
    async with shell.serving():
        assert await shell.calls() == before


@with_threads
async def test_without_its_trail_an_entry_is_marked(shell):
    shell.configure(snapshot_entries=5)
    async with shell.serving() as cluster:
        for number in range(8):
            await cluster.call(Shop.place.call(number))
    for file in (shell.log.data_dir("A") / "history").iterdir():
        file.write_bytes(file.read_bytes()[:-1])
    async with shell.serving():
        assert (await shell.history("orders 0"))[0].startswith("place (unconfirmed)  by an unknown")


@pytest.mark.usefixtures("short_log")
@pytest.mark.parametrize("history_bytes", [0, 1 << 20])
@with_threads
async def test_history_bytes_keeps_the_log_and_a_lost_slot_fails(shell, history_bytes):
    shell.configure(snapshot_entries=10, history_bytes=history_bytes)
    async with shell.node(Shop) as server, connect(shell.log.cluster) as cluster:
        for number in range(100):
            await cluster.call(Shop.place.call(number))
        shown = await shell.calls("orders")
        if history_bytes:
            assert len(shown) == 100
            return
        assert f"reaches back to slot {server.status().first_kept} " in shell.errors
        assert 0 < len(shown) < 100
        assert await shell.run("history --from-slot 1", code=1) == []
        assert "no longer has slot 1" in shell.errors
        assert len([*(shell.log.data_dir("A") / "history").iterdir()]) < 6


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [("--from-slot 999", 1, "another cluster"), ("--follow --until 1m", 1, "has no end")],
)
@with_threads
async def test_a_mistake_is_explained(shell, words, code, text):
    async with shell.serving():
        await shell.run(f"history {words}", code)
        assert text in shell.errors


@pytest.mark.parametrize("shell", ["ABC"], indirect=True)
@with_threads
async def test_following_outlasts_each_node_and_repeats_nothing(shell, monkeypatch):
    seen = []

    def write_line(text, keep):
        seen.extend(json.loads(line)["changes"][-1]["path"][1] for line in text.split(keep))
        return len(seen) < 9

    monkeypatch.setattr(history_command, "write_line", write_line)
    stops = {node_id: asyncio.Event() for node_id in "ABC"}
    servers = {}

    async def serve(node_id):
        async with shell.node(Shop, node_id) as servers[node_id]:
            await stops[node_id].wait()

    tasks = {node_id: asyncio.create_task(serve(node_id)) for node_id in "ABC"}
    await until(lambda: len(servers) == 3 and leader_of(servers))
    following = asyncio.create_task(shell.run("history --follow --json orders"))
    async with connect(shell.log.cluster) as cluster:
        for first, node_id in zip((0, 3, 6), "ABC", strict=True):
            stops[node_id].set()
            await tasks[node_id]
            for number in range(first, first + 3):
                await cluster.call(Shop.place.call(number))
            stops[node_id].clear()
            tasks[node_id] = asyncio.create_task(serve(node_id))
            await until(lambda first=first: len(seen) >= first + 3)
    await following
    for stop in stops.values():
        stop.set()
    await asyncio.gather(*tasks.values())
    assert seen == [*range(9)]
