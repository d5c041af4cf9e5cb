"""`paxos status` on a log: how it interprets the nodes' replies."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from paxos import Quorums
from paxos._wire.rpc import LogStatus
from paxos.cli import main
from paxos.cli._status import command as status_command
from paxos.cli._status import replies as command
from paxos.runtime import Address, Cluster, RefusedError, UnreachableError, write_cluster_file
from paxos.testing._virtual_loop import VirtualLoop
from runtime.event_loop import in_event_loop, until, with_threads
from runtime.log_loopback import Ledger, log_loopback
from support.command_line import Capture
from support.ledger import corrupt

Ask = Callable[..., int]


@pytest.fixture
def ask(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Ask:
    """Run `paxos status` on A, B and C, of which these answer."""
    path = tmp_path / "cluster.toml"
    addresses = {name: Address("h", 1 + at) for at, name in enumerate("ABC")}
    write_cluster_file(path, Cluster("shop", addresses, Quorums.majority("ABC"), is_log=True))

    def run(*answering: LogStatus) -> int:
        async def log_status(_: Cluster, node_id: str, *, timeout: float) -> LogStatus:
            assert timeout > 0
            for status in answering:
                if status.node_id == node_id:
                    return status
            raise UnreachableError(f"nobody answers for {node_id}")

        async def no_details(*_: object) -> dict[str, object]:
            return {}

        monkeypatch.setattr(command, "log_status", log_status)
        monkeypatch.setattr(status_command, "details_of", no_details)
        monkeypatch.setattr(asyncio.events, "new_event_loop", VirtualLoop)  # skips retry delays
        return main(["status", "--cluster", str(path)])

    return run


def status(
    node_id: str, members: str = "ABC", below: int = 7, digest: bytes = b"same"
) -> LogStatus:
    """Return a status of this node."""
    listed = tuple((each, f"of {each}", "h:1") for each in members)
    return LogStatus(
        *(1, node_id, f"of {node_id}", False, "A", "1.A", below, below, 0, 0),
        *(listed, digest, 0, 1, 1),
    )


def test_an_unreachable_member_is_reported(ask: Ask, capsys: Capture) -> None:
    assert ask(status("A"), status("B")) == 1
    assert "no answer from C" in capsys.readouterr().err


def without_leader(node_id: str) -> LogStatus:
    return msgspec.structs.replace(status(node_id), leader="")


def test_a_node_whose_peers_are_down_is_not_reported_as_refused(ask: Ask, capsys: Capture) -> None:
    assert ask(without_leader("A")) == 1
    error = capsys.readouterr().err
    assert "no answer from B, C; there is no leader at the moment: start the missing nodes" in error


def test_no_node_is_reported_missing_during_a_leader_change(ask: Ask, capsys: Capture) -> None:
    assert ask(*map(without_leader, "ABC")) == 1
    assert (
        "there is no leader at the moment: if this persists, check the nodes' logs"
        in capsys.readouterr().err
    )


def test_only_a_node_that_the_leader_ignores_is_reported_as_nonvoting(
    ask: Ask, capsys: Capture
) -> None:
    leader = msgspec.structs.replace(status("A"), leads=True)
    assert ask(leader, status("B"), without_leader("C")) == 1
    assert "no leader for C: the leader does not receive its votes" in capsys.readouterr().err


def test_a_bootstrapping_node_is_not_reported_as_unreachable() -> None:
    statuses = {
        "A": command.NoStatus("A (h:1): A waits for B, which does not answer", is_silent=False),
        "B": command.NoStatus("B (h:2) does not answer: refused", is_silent=True),
    }
    assert command.problems_in(statuses, "AB", ()) == [
        "no answer from B",
        "no status from A: see the reply for the reason",
    ]


@pytest.mark.parametrize(
    ("fault", "line"),
    [
        (UnreachableError("any text", detail="refused"), "A (h:1) does not answer: refused"),
        (UnreachableError("any text"), "A (h:1) does not answer"),
        (RefusedError("B does not answer"), "A (h:1): B does not answer"),
    ],
)
def test_a_failure_is_described_by_its_type_and_detail(fault: Exception, line: str) -> None:
    cluster = Cluster("shop", {"A": Address("h", 1)}, Quorums.majority("A"))
    assert command.unreachable(cluster, "A", fault) == line


def test_an_unreachable_member_outside_the_cluster_file_is_reported(
    ask: Ask, capsys: Capture
) -> None:
    assert ask(status("A", "ABCD"), status("B", "ABCD"), status("C", "ABCD")) == 1
    assert "no answer from D" in capsys.readouterr().err


def test_a_removed_node_is_not_reported_as_missing(ask: Ask, capsys: Capture) -> None:
    """The most advanced node decides: B has not learned of the removal yet."""
    assert ask(status("A", members="AB", below=8), status("B")) == 0
    assert "C  is not a member, and does not answer" in capsys.readouterr().out


def test_status_reports_replicas_that_diverge_at_the_same_slot(ask: Ask, capsys: Capture) -> None:
    assert ask(status("A"), status("B"), status("C", digest=b"other")) == 1
    assert "the replicas on A and C, B and C have diverged: " in capsys.readouterr().err


def test_replicas_at_different_slots_may_differ(ask: Ask) -> None:
    assert ask(status("A"), status("B"), status("C", below=6, digest=b"other")) == 0


@pytest.mark.parametrize("node_ids", ["A", "ABC"])
@with_threads
async def test_status_waits_for_the_first_election(tmp_path: Path, node_ids: str) -> None:
    with log_loopback(tmp_path, node_ids) as log:
        path = tmp_path / "cluster.toml"
        write_cluster_file(path, log.cluster)
        async with AsyncExitStack() as running:  # `log.serving` would wait for the election
            for node_id in node_ids:
                await running.enter_async_context(log.serve(node_id))
            assert await asyncio.to_thread(main, ["status", "--cluster", str(path)]) == 0


@pytest.mark.parametrize(
    "others",
    [
        pytest.param({}, id="not asked"),
        pytest.param({"B": command.NoStatus("no answer", is_silent=True)}, id="down"),
    ],
)
@in_event_loop
async def test_status_does_not_wait_unless_all_members_have_answered(others) -> None:
    cluster = Cluster("shop", {}, Quorums.majority("ABC"), is_log=True)
    statuses = {"A": without_leader("A"), "C": without_leader("C"), **others}
    async with asyncio.timeout(0):  # fails if the call waits at all
        assert await command.wait_for_leader(cluster, statuses) == (cluster, statuses)


@with_threads
async def test_a_node_is_missing_if_another_one_answers_at_its_address(tmp_path: Path) -> None:
    with log_loopback(tmp_path, "AB") as log:
        address = log.cluster.addresses["A"]
        cluster = replace(log.cluster, addresses={"A": address, "B": address})
        async with log.serve("A"):
            _, statuses = await command.survey(cluster, "AB", all_members=True, seconds=30)
    assert isinstance(statuses["A"], LogStatus)
    assert str(statuses["B"]) == f"B ({address}) does not answer: A has that address"
    assert command.problems_in(statuses, "AB", ())[0] == "no answer from B"


@with_threads
async def test_each_node_reports_its_load(tmp_path: Path, capsys: Capture) -> None:
    with log_loopback(tmp_path, "AB") as log:
        write_cluster_file(tmp_path / "cluster.toml", log.cluster)
        asking = ["status", "--node", "A", "--cluster", str(tmp_path / "cluster.toml")]
        async with log.serving("AB") as servers:
            await until(lambda: "B" in servers["A"].round_trips)
            await asyncio.to_thread(main, asking)
            text = " ".join(capsys.readouterr().out.split())
            await asyncio.to_thread(main, [*asking, "--json"])
    node = json.loads(capsys.readouterr().out)["nodes"]["A"]
    assert "queue delay: 0.0 ms, refusals: 0, election timeout: " in text
    assert "round trips: B " in text
    assert node["queue_delay_seconds"] == node["refusals"] == 0
    assert node["election_timeout_seconds"] >= log.cluster.timing.window
    assert list(node["round_trip_seconds"]) == ["B"]


@with_threads
async def test_diverged_states_are_reported_even_if_all_results_matched(
    tmp_path: Path, capsys: Capture
) -> None:
    with log_loopback(tmp_path, "AB") as log:
        write_cluster_file(tmp_path / "cluster.toml", log.cluster)
        async with log.serving("AB") as servers, log.client() as client:
            await client.call(Ledger.add.call("tea"))
            # Only equal slots are compared, and the leader has yet to log the incarnations.
            await until(lambda: servers["A"].replica.configurations.newest.incarnation_of("B"))
            await until(lambda: servers["A"].replica.digest == servers["B"].replica.digest)
            asking = ["status", "--cluster", str(tmp_path / "cluster.toml")]
            assert await asyncio.to_thread(main, asking) == 0
            corrupt(servers["A"].replica.machine, {"tea": 2})
            assert await asyncio.to_thread(main, asking) == 1
    assert "the replicas on A and B have diverged: " in capsys.readouterr().err
