"""`paxos put`, `get` and `watch`, with the key-value state machine and with another one."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from paxos.cli import main
from paxos.cli._cluster.key_values import all_keys
from paxos.runtime import serve_log, write_cluster_file
from paxos.state_machine import Call
from paxos.state_machine._classes import key_values
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import with_threads
from runtime.log_loopback import LogLoopback, log_loopback
from support.command_line import Capture, told, told_error


@pytest.fixture
def shop(tmp_path: Path) -> Generator[LogLoopback]:
    """A log of one node, and its cluster file."""
    with log_loopback(tmp_path, "A") as made:
        write_cluster_file(tmp_path / "cluster.toml", made.cluster)
        yield made


async def paxos(shop: LogLoopback, *arguments: str, json: bool = True) -> int:
    """Run this command line beside the node."""
    file = str(shop.root / "cluster.toml")
    if json:
        arguments = (*arguments, "--json")
    return await asyncio.to_thread(main, [*arguments, "--cluster", file])


@with_threads
async def test_get_prints_exactly_what_was_put(shop: LogLoopback, capsys: Capture) -> None:
    async with serve_log(shop.cluster, shop.data_dir("A"), KeyValues):
        for value in ("2001:db8:a:b::1", "[bold]x[/bold]\tb\rc\x07 é ", "\n"):
            assert await paxos(shop, "put", "key", value) == 0
            capsys.readouterr()
            assert await paxos(shop, "get", "key", json=False) == 0
            assert capsys.readouterr().out == f"{value}\n"


@with_threads
async def test_get_without_a_key_lists_all_keys(
    shop: LogLoopback, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds for any page size."""
    async with serve_log(shop.cluster, shop.data_dir("A"), KeyValues):
        assert await paxos(shop, "get", json=False) == 0
        assert not capsys.readouterr().out
        for key in ("tea", "milk", "sugar"):
            assert await paxos(shop, "put", key, "1") == 0
        capsys.readouterr()
        monkeypatch.setattr(key_values, "PAGE_KEYS", 2)
        assert await paxos(shop, "get", "--stale", json=False) == 0
        assert capsys.readouterr().out == "tea\nmilk\nsugar\n"
        monkeypatch.setattr(key_values, "PAGE_BYTES", 3)
        assert await paxos(shop, "get") == 0
        assert told(capsys)["keys"] == ["tea", "milk", "sugar"]


@with_threads
async def test_without_a_quorum_a_stale_value_can_be_read(tmp_path: Path, capsys: Capture) -> None:
    with log_loopback(tmp_path, "ABC") as shop:
        write_cluster_file(tmp_path / "cluster.toml", shop.cluster)
        async with (
            serve_log(shop.cluster, shop.data_dir("A"), KeyValues),
            serve_log(shop.cluster, shop.data_dir("B"), KeyValues),
        ):
            for key in (
                "tea",
                "milk",
                "sugar",
            ):  # each vote tells A that the earlier ones are chosen
                assert await paxos(shop, "put", key, "hot") == 0
        async with serve_log(shop.cluster, shop.data_dir("A"), KeyValues):
            assert await paxos(shop, "get", "tea", "--timeout", "0.1") == 1
            capsys.readouterr()
            assert await paxos(shop, "get", "tea", "--stale") == 0
            assert told(capsys)["value"] == "hot"


def test_a_value_that_is_not_utf_8_is_refused(shop: LogLoopback, capsys: Capture) -> None:
    file = str(shop.root / "cluster.toml")
    assert main(["put", "key", "\udcff", "--cluster", file]) == 1
    assert "VALUE is not UTF-8" in capsys.readouterr().err


@with_threads
async def test_a_missing_key_differs_from_every_value(shop: LogLoopback, capsys: Capture) -> None:
    async with serve_log(shop.cluster, shop.data_dir("A"), KeyValues):
        assert await paxos(shop, "put", "tea", "nothing") == 0
        capsys.readouterr()
        assert await paxos(shop, "get", "tea") == 0
        assert told(capsys)["value"] == "nothing"
        assert await paxos(shop, "get", "milk") == 1
        assert told_error(capsys) == "there is no key 'milk'"


@pytest.mark.long
@with_threads
async def test_a_log_of_another_machine_has_no_keys_and_values(
    shop: LogLoopback, capsys: Capture
) -> None:
    async with shop.serve("A"):
        for command in (("put", "tea", "hot"), ("get", "tea")):
            assert await paxos(shop, *command) == 1
            said = told_error(capsys)
            assert "this cluster does not run the key-value state machine of `paxos node`" in said


@pytest.mark.parametrize("removed", ["0", "4", "9"])
def test_removing_a_key_during_a_listing_hides_no_other_key(
    monkeypatch: pytest.MonkeyPatch, removed: str
) -> None:
    monkeypatch.setattr(key_values, "PAGE_KEYS", 3)
    machine = KeyValues()
    names = [str(number) for number in range(10)]
    for name in names:
        machine.put(name, "")

    async def ask(call: Call[object]) -> object:
        answer = call.decode(machine.query(call.payload))
        if call.name == "keys_before" and removed in machine.values:
            machine.remove(removed)
            machine.put("late", "")
        return answer

    found = asyncio.run(all_keys(ask))
    assert [name for name in found if name != removed] == [
        name for name in names if name != removed
    ]


@asynccontextmanager
async def watching(shop: LogLoopback, *options: str) -> AsyncGenerator[asyncio.subprocess.Process]:
    """`paxos watch tea` as a process, until it is interrupted."""
    file = str(shop.root / "cluster.toml")
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "paxos", "watch", "tea", "--cluster", file, *options),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    yield process
    process.send_signal(signal.SIGINT)
    assert await process.wait() == 0


@pytest.mark.long
@with_threads
async def test_watch_prints_each_new_value(shop: LogLoopback) -> None:
    async with (
        serve_log(shop.cluster, shop.data_dir("A"), KeyValues),
        shop.client() as client,
        watching(shop) as process,
    ):
        assert await process.stderr.readline() == b"there is no key 'tea'\n"
        for value in ("hot", "cold"):
            await client.call(KeyValues.put.call("tea", value))
            assert await process.stdout.readline() == f"{value}\n".encode()


@pytest.mark.long
@with_threads
async def test_watch_reports_a_removed_key_in_json(shop: LogLoopback) -> None:
    async with serve_log(shop.cluster, shop.data_dir("A"), KeyValues), shop.client() as client:
        await client.call(KeyValues.put.call("tea", "cold"))
        async with watching(shop, "--json") as process:
            assert await process.stdout.readline() == b'{"value":"cold"}\n'
            await client.call(KeyValues.remove.call("tea"))
            assert await process.stdout.readline() == b'{"value":null}\n'
