"""`paxos members`: how a command line becomes a membership change."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from paxos import FaultError, MisuseError, Quorums
from paxos._wire.rpc import AskForMembers, Declined, Done, LogCall, LogReply
from paxos.cli import main
from paxos.cli._client.commands import change_members, wanted_members
from paxos.log.entries import Member
from paxos.runtime import (
    Address,
    Cluster,
    create_store,
    read_cluster_file,
    write_cluster_file,
)
from paxos.runtime._sockets.listen import free_addresses
from paxos.runtime._sockets.protocol import ConnectionClosedError
from runtime import loopback
from runtime.client.test_log_client import cluster_at, node_that
from runtime.event_loop import in_event_loop, until, with_threads
from runtime.log_loopback import Ledger, log_loopback
from support.command_line import Capture, told, told_error
from support.hosts import ADMIN, Hosts, poll

CLUSTER = Cluster(
    "shop",
    {name: Address("10.0.0.1", 7000 + at) for at, name in enumerate("ABCD")},
    Quorums.majority("ABC"),
    is_log=True,
    joining=frozenset("D"),
)
PRESENT = tuple(
    Member(name, f"of {name}", f"10.0.0.1:{7000 + at}") for at, name in enumerate("ABC")
)
A, B, C = PRESENT


def wanted(
    add: tuple[str, ...] = (), remove: tuple[str, ...] = (), move: tuple[str, ...] = ()
) -> tuple[Member, ...]:
    return wanted_members(PRESENT, CLUSTER, add, remove, move)


def test_members_stay_the_same_if_no_change_is_given() -> None:
    assert wanted() == PRESENT


def test_a_new_member_takes_its_address_from_the_cluster_file() -> None:
    assert wanted(add=("D",)) == (*PRESENT, Member("D", "", "10.0.0.1:7003"))


def test_a_new_member_need_not_be_in_the_cluster_file() -> None:
    assert wanted(add=("E=10.0.0.9:1",)) == (*PRESENT, Member("E", "", "10.0.0.9:1"))


def test_a_moved_member_keeps_its_incarnation() -> None:
    assert wanted(move=("B=10.0.0.9:1",)) == (A, Member("B", "of B", "10.0.0.9:1"), C)


def test_several_changes_go_in_one_step() -> None:
    assert [each.node_id for each in wanted(add=("D", "E=h:1"), remove=("A", "B"))] == [*"CDE"]


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"remove": ("D",)}, "D is not a member"),
        ({"move": ("D",)}, "D is not a member"),
        ({"add": ("A",)}, "a new disk needs a new node ID"),
        ({"add": ("A",), "remove": ("A",)}, "a new disk needs a new node ID"),
        ({"add": ("E",)}, "no address for E"),
        ({"move": ("A=nowhere",)}, "is not an address"),
        ({"remove": ("A", "B", "C")}, "the last member"),
    ],
)
def test_an_invalid_change_is_refused(change: dict[str, tuple[str, ...]], why: str) -> None:
    with pytest.raises(MisuseError, match=why):
        wanted(**change)


@pytest.mark.parametrize("option", ["add", "move"])
@pytest.mark.parametrize("text", ["", "=h:1", "10.0.0.4:7000", "D:h:1", "h:1=D"])
def test_a_member_without_a_node_id_is_refused(option: str, text: str) -> None:
    with pytest.raises(MisuseError, match="write ID or ID=HOST:PORT"):
        wanted(**{option: (text,)})


def test_an_invisible_typo_in_a_node_id_is_pointed_out() -> None:
    with pytest.raises(MisuseError, match="carriage return"):
        wanted(remove=("C\r",))


@in_event_loop
async def test_a_change_is_retried_if_its_reply_is_lost() -> None:
    """The next leader refuses it until the newcomer has caught up."""
    asked = 0

    def says(call: LogCall) -> LogReply:
        nonlocal asked
        if not isinstance(call, AskForMembers):
            return Declined(call.number, "an unknown query")
        asked += 1
        if asked == 1:
            raise ConnectionClosedError
        return Done(call.number) if asked >= 3 else Declined(call.number, "D has not caught up")

    async with node_that(says, Address("127.0.0.1", 2)) as address:
        members = await change_members(cluster_at(address), 300, add=["D=127.0.0.1:1"], remove=[])
    assert [each.node_id for each in members] == ["D", "new 0"]


def test_a_single_decision_cluster_refuses_membership_changes(
    tmp_path: Path, capsys: Capture
) -> None:
    path = tmp_path / "cluster.toml"
    write_cluster_file(path, Cluster("one", {"A": Address("h", 1)}, Quorums.majority("A")))
    assert main(["members", "--cluster", str(path), "--json"]) == 1
    assert "not a log" in told_error(capsys)


def test_members_fails_if_no_node_replies(tmp_path: Path, capsys: Capture) -> None:
    cluster = log_of(tmp_path, "A")
    assert main(["members", "--cluster", str(cluster), "--json"]) == 1
    assert "no node answers" in told_error(capsys)


def log_of(directory: Path, names: str) -> Path:
    """A log's cluster file, and a data directory for each of its nodes."""
    addresses = dict(zip(names, free_addresses(len(names)), strict=True))
    path = directory / "cluster.toml"
    cluster = Cluster("shop", addresses, Quorums.majority(names), is_log=True)
    write_cluster_file(path, cluster)
    for name in names:
        create_store(read_cluster_file(path), name, directory / name)
    return path


def test_init_explains_how_to_add_an_unlisted_node(tmp_path: Path, capsys: Capture) -> None:
    cluster = log_of(tmp_path, "A")
    assert main(["init", str(tmp_path / "D"), "--node", "D", "--cluster", str(cluster)]) == 1
    said = capsys.readouterr().err
    assert "add [nodes.D] with its address, and with joins = true" in said


@pytest.mark.long
def test_a_member_is_replaced_by_one_command_and_exits_cleanly(
    tmp_path: Path, capsys: Capture
) -> None:
    with loopback.free_addresses(1) as (spare,), Hosts.of(tmp_path, "ABC") as hosts:
        at = ["--cluster", str(hosts.path(ADMIN, "cluster.toml"))]
        hosts.start_all()
        hosts.configure(hosts.settings.with_joiner("D", spare))
        hosts.start("D")
        poll(lambda: "D is not a member of shop yet" in hosts.log_of("D"))
        assert main(["put", "tea", "hot", "--timeout", "300", *at]) == 0
        capsys.readouterr()
        swap = ["members", "--add", "D", "--remove", "B", "--timeout", "300", "--json"]
        assert main([*swap, *at]) == 0
        assert [each["node"] for each in told(capsys)["members"]] == ["A", "C", "D"]
        assert main(["put", "tea", "cold", "--timeout", "300", *at]) == 0
        assert hosts.wait_for_exit("B") == 0
        assert "B was removed from shop" in hosts.log_of("B")
        hosts.stop("A")
        capsys.readouterr()
        assert main(["get", "tea", "--timeout", "300", "--json", *at]) == 0  # C needs D for it
        assert told(capsys)["value"] == "cold"


@with_threads
async def test_a_completed_change_is_idempotent(tmp_path: Path) -> None:
    """The first reply was lost, for example because the operator interrupted the command."""
    with log_loopback(tmp_path, "ABC") as log:
        async with log.serving("ABC") as servers:
            await change_members(log.cluster, 60, add=[], remove=["C"])
            status = servers["A"].status
            await until(lambda: [each[1] for each in status().members] == ["of A", "of B"])
            again = await change_members(log.cluster, 60, add=["A", "B"], remove=["C"])
            assert [each.node_id for each in again] == ["A", "B"]
            with pytest.raises(MisuseError, match="C is not a member"):  # may be a typo
                await change_members(log.cluster, 60, add=[], remove=["C"])


@with_threads
async def test_adding_a_member_again_with_a_new_disk_requires_a_new_node_id() -> None:
    async with node_that(lambda _: None, Address("h", 2)) as address:
        with pytest.raises(MisuseError, match="a new disk needs a new node ID"):
            await change_members(cluster_at(address), 1, add=["new 0=h:2"], remove=[])


@in_event_loop
async def test_an_unforced_removal_returns_once_it_is_in_effect(tmp_path: Path) -> None:
    with log_loopback(tmp_path, "AB") as log:
        async with log.serving("AB") as servers:
            await change_members(log.cluster, 60, add=[], remove=["B"])
            assert servers["A"].node.log.voters == ("A",)


@pytest.mark.parametrize("listed_as", ["D", "another node", "not listed"])
@in_event_loop
async def test_a_node_of_another_cluster_is_reported_with_both_ids(
    tmp_path: Path, listed_as: str
) -> None:
    with log_loopback(tmp_path, "AB") as ours, log_loopback(tmp_path, "D") as theirs:
        async with ours.serving("AB") as servers, theirs.serving("D") as others:
            for log in ours, theirs:
                async with log.client() as client:
                    await client.call(Ledger.add.call("tea"))
            foreign = theirs.cluster.addresses["D"]
            listed = {"D": {"D": foreign}, "another node": {"E": foreign}}.get(listed_as, {})
            cluster = replace(ours.cluster, addresses=ours.cluster.addresses | listed)
            with pytest.raises(FaultError, match="the cluster IDs differ") as raised:
                await change_members(cluster, 60, [] if listed else [f"D={foreign}"], remove=[])
            assert servers["A"].cluster_id in str(raised.value)
            assert others["D"].cluster_id in str(raised.value)
