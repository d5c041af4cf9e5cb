"""The cluster for tests: the real server, client and formats in one process, in virtual time."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from docs.pages import ROOT
from paxos import MisuseError
from paxos.errors import FaultError
from paxos.objects import LockLostError
from paxos.testing import AsyncLocalCluster, LocalCluster, run_in_virtual_time
from paxos.testing import _virtual_threads as virtual_threads
from runtime.event_loop import other_tasks
from runtime.log_loopback import Ledger


def test_the_stock_outlives_the_leader(paxos_cluster):
    stock = paxos_cluster.dict[str, int]("stock")
    stock.set("bolt", 3)
    paxos_cluster.stop(paxos_cluster.leader)
    assert stock.get("bolt") == 3


@pytest.mark.paxos_cluster(Ledger, nodes="ABCDE")
def test_a_test_may_bring_its_own_machine_and_nodes(paxos_cluster: LocalCluster) -> None:
    assert paxos_cluster.counter("hits").add() == 1
    paxos_cluster.stop("A", "C")
    assert paxos_cluster.running == ("B", "D", "E")
    assert paxos_cluster.call(Ledger.add.call("tea")) == 1


def test_acknowledged_writes_survive_a_power_cut_of_all_nodes(paxos_cluster: LocalCluster) -> None:
    hits = paxos_cluster.counter("hits")
    for number in range(1, 4):
        assert hits.add() == number
        paxos_cluster.crash(*"ABC")
        paxos_cluster.start(*"ABC")
    assert hits.get() == 3


@pytest.mark.long
@pytest.mark.paxos_cluster(snapshot_entries=10)
def test_a_node_that_missed_much_catches_up_from_a_snapshot(paxos_cluster: LocalCluster) -> None:
    paxos_cluster.stop("C")
    for number in range(1, 60):
        assert paxos_cluster.counter("hits").add() == number
    paxos_cluster.start("C")
    paxos_cluster.sleep(1)
    assert paxos_cluster.program("C").counter("hits").get(stale=True) == 59


@pytest.mark.long
def test_a_leader_that_is_cut_off_is_replaced(paxos_cluster: LocalCluster) -> None:
    first = paxos_cluster.leader
    paxos_cluster.cut(first)
    assert paxos_cluster.leader != first
    assert paxos_cluster.counter("hits").add() == 1
    paxos_cluster.heal()
    paxos_cluster.stop(paxos_cluster.leader)
    assert paxos_cluster.counter("hits").get() == 1


def test_the_cluster_survives_a_cut_link_between_two_nodes(paxos_cluster: LocalCluster) -> None:
    paxos_cluster.cut("A", "B")
    assert paxos_cluster.counter("hits").add() == 1


@pytest.mark.long
def test_a_client_that_is_cut_off_loses_its_lock_to_another(paxos_cluster: LocalCluster) -> None:
    other = paxos_cluster.connect("other")

    def hold() -> None:
        with other.lock("invoices") as held:
            paxos_cluster.cut("other")
            began = paxos_cluster.now
            with paxos_cluster.lock("invoices") as mine:
                assert mine.fencing_token > held.fencing_token
            assert 10 < paxos_cluster.now - began < 20
            with pytest.raises(FaultError):
                other.counter("hits").add()

    with pytest.raises(LockLostError):
        hold()
    paxos_cluster.heal()
    assert other.counter("hits").add() == 1


@pytest.mark.paxos_cluster(nodes="A")
def test_values_may_be_large(paxos_cluster: LocalCluster) -> None:
    pictures = paxos_cluster.dict[str, bytes]("pictures")
    pictures.set("bolt", bytes(256 << 10))
    paxos_cluster.crash("A")
    paxos_cluster.start("A")
    assert pictures.get("bolt") == bytes(256 << 10)


def test_a_number_instead_of_names_is_refused() -> None:
    with pytest.raises(MisuseError, match="nodes="):
        LocalCluster(nodes=3)


def test_misuse_raises_a_clear_error(paxos_cluster: LocalCluster) -> None:
    paxos_cluster.stop("A")
    with pytest.raises(MisuseError, match=r"A is not running \(running: B, C\)"):
        paxos_cluster.stop("A")
    with pytest.raises(MisuseError, match="B is already running"):
        paxos_cluster.start("B")
    with pytest.raises(MisuseError, match="there is no node or client D, only A, B, C, test"):
        paxos_cluster.cut("D")
    paxos_cluster.stop("B", "C")
    with pytest.raises(FaultError, match=r"no leader was elected \(running: none\)"):
        _ = paxos_cluster.leader


@pytest.mark.long
def test_a_test_that_deadlocks_gets_an_error(
    paxos_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(virtual_threads, "CALL_TIMEOUT", 2.0)
    with (
        paxos_cluster.lock("invoices"),
        pytest.raises(FaultError, match="after 2 seconds"),
        paxos_cluster.lock("invoices"),
    ):
        pass


# Time.


def test_time_is_paused_while_the_test_works(paxos_cluster: LocalCluster) -> None:
    paxos_cluster.counter("hits").add()
    before = paxos_cluster.now
    time.sleep(0.01)
    assert paxos_cluster.now == before
    paxos_cluster.sleep(3)
    assert paxos_cluster.now == pytest.approx(before + 3, abs=0.01)


def test_time_is_not_skipped_while_a_thread_works() -> None:
    async def main() -> None:
        async with asyncio.timeout(20):
            await asyncio.to_thread(time.sleep, 0.01)
        await asyncio.sleep(1e6)

    run_in_virtual_time(main())


def test_time_is_not_skipped_while_a_real_socket_is_open() -> None:
    def answer(listener: socket.socket) -> None:
        connection, _ = listener.accept()
        time.sleep(0.01)
        connection.sendall(b"hello")
        connection.close()

    async def main(port: int) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        async with asyncio.timeout(20):
            assert await reader.read() == b"hello"
        writer.close()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=answer, args=[listener])
        thread.start()
        run_in_virtual_time(main(listener.getsockname()[1]))
        thread.join()


# Asynchronous tests.


def test_asynchronous_tests_have_the_same_cluster() -> None:
    async def main() -> None:
        async with AsyncLocalCluster() as cluster:
            stock = cluster.dict[str, int]("stock")
            await stock.set("bolt", 3)
            await cluster.crash(await cluster.leader())
            assert await stock.get("bolt") == 3
        assert other_tasks() == set()

    run_in_virtual_time(main())


@pytest.mark.long
def test_clusters_can_follow_each_other_on_an_ordinary_event_loop() -> None:
    async def main() -> None:
        for _ in range(2):
            async with AsyncLocalCluster(nodes="A") as cluster:
                assert await cluster.counter("hits").add() == 1

    asyncio.run(main())


def test_using_a_cluster_that_was_not_entered_raises() -> None:
    async def main() -> None:
        cluster = AsyncLocalCluster()
        with pytest.raises(AttributeError, match=r"write `async with AsyncLocalCluster\(\)"):
            await cluster.counter("hits").add()
        with pytest.raises(AttributeError, match=r"write `async with AsyncLocalCluster\(\)"):
            cluster.lock("invoices")

    run_in_virtual_time(main())


FORGOTTEN_KEYWORD = """
import pytest
from paxos.state_machine._classes.key_values import KeyValues

@pytest.mark.paxos_cluster(KeyValues)
def test_put(paxos_cluster):
    raise AssertionError
"""


@pytest.mark.long
def test_a_test_that_pytest_would_leave_out_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "test_kv.py").write_text(FORGOTTEN_KEYWORD)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", tmp_path]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert run.returncode == pytest.ExitCode.INTERRUPTED
    assert "test_put would not run: write paxos_cluster(machine=KeyValues)" in run.stdout


# Seeds.


def story(seed: int, crashes: int = 1) -> list[tuple[str, int, int, float]]:
    """What happens while so many leaders crash."""
    told = []
    with LocalCluster(seed=seed) as cluster:
        for _ in range(crashes):
            leader = cluster.leader
            with cluster.lock("invoices") as held:
                told.append(
                    (leader, held.fencing_token, cluster.counter("hits").add(), cluster.now)
                )
            cluster.crash(leader)
            cluster.start(leader)
    return told


@pytest.mark.long
def test_a_seed_makes_a_run_reproducible() -> None:
    assert story(7) == story(7) != story(8)


@pytest.mark.long
def test_a_seed_reproduces_a_run_in_other_processes() -> None:
    """Other processes have different string hashes."""
    code = "from testing.test_local_cluster import story; print(story(7, 2))"
    for seed in "12":
        done = subprocess.run(
            [sys.executable, "-c", code],
            env={**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": str(ROOT / "tests")},
            stdout=subprocess.PIPE,
            text=True,
            check=True,
        )
        assert done.stdout.strip() == str(story(7, 2))


def test_an_error_names_the_seed() -> None:
    with pytest.raises(KeyError) as caught, LocalCluster(seed=7):
        raise KeyError
    assert caught.value.__notes__ == ["To reproduce this run, give the cluster the seed 7"]


@pytest.mark.long
def test_the_plugin_costs_nothing_unless_the_fixture_is_used() -> None:
    code = "import pytest_paxos, sys; sys.exit('paxos' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
