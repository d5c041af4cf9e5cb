"""A name or an address never silently stands for another node or host."""

from dataclasses import replace

import pytest

from paxos.cli._client.commands import change_members
from paxos.cli._status.replies import survey
from paxos.runtime import LogClient, UnreachableError, create_backup, find_cluster, log_status
from paxos.runtime._decision import client
from runtime.event_loop import in_event_loop
from runtime.log_loopback import Ledger, log_loopback
from runtime.loopback import loopback

PATIENT = 120


@in_event_loop
async def test_no_request_about_a_log_node_is_answered_by_another(tmp_path):
    with log_loopback(tmp_path, "A") as log:
        outdated = replace(log.cluster, addresses={"B": log.cluster.addresses["A"]})
        async with log.serving("A"), LogClient(outdated, node_id="B", pinned=True) as pinned:
            for request in (
                lambda: log_status(outdated, "B", timeout=PATIENT),
                pinned.status,
                pinned.node_info,
                lambda: pinned.ask(Ledger.count.call("tea"), stale=True),
                lambda: create_backup(outdated, tmp_path / "backup", node_id="B"),
                lambda: change_members(outdated, PATIENT, add=["B"], remove=[]),
            ):
                with pytest.raises(UnreachableError, match="A has that address"):
                    await request()


@in_event_loop
async def test_a_file_that_names_only_a_predecessor_still_finds_the_members(tmp_path):
    with log_loopback(tmp_path, "A") as log:
        outdated = replace(log.cluster, addresses={"B": log.cluster.addresses["A"]})
        async with log.serving("A"):
            _, statuses = await survey(outdated, "B", all_members=True, seconds=PATIENT)
            (member,) = await change_members(outdated, PATIENT, add=[], remove=[])
    assert statuses["A"].node_id == member.node_id == "A"


@in_event_loop
async def test_no_request_about_a_single_decision_node_is_answered_by_another(tmp_path):
    with loopback(tmp_path, "A") as nodes:
        outdated = replace(nodes.cluster, addresses={"B": nodes.cluster.addresses["A"]})
        async with nodes.serve("A"):
            with pytest.raises(UnreachableError, match="A has that address"):
                await client.status(outdated, "B")
            with pytest.raises(UnreachableError, match="A has that address"):
                await anext(client.watch(outdated, "B"))


PLACES = [
    "paxos://{}:7000/shop",
    'nodes.A.address = "{}:7000"',
    'nodes.A.address = "a:7000"\nnodes.A.bind = "{}:7000"',
    'nodes.A.address = "a:7000"\nhttp.host = "{}"',
]


@pytest.mark.parametrize(
    ("written", "surprise"),
    [
        ("192.168.001.010", "192.168.1.8"),
        ("010.0.0.1", "8.0.0.1"),
        ("192.168.1", "192.168.0.1"),
        ("192.168.1010", "192.168.3.242"),
        ("0x10.0.0.1", "16.0.0.1"),
        ("1921681", "0.29.82.145"),
        ("192.168.001.007", None),
        ("10.0.0.100", None),
        ("010.example", None),
    ],
)
def test_a_host_that_the_resolver_reads_differently_gets_a_warning(
    tmp_path, caplog, written, surprise
):
    file = tmp_path / "cluster.toml"
    for place in PLACES:
        caplog.clear()
        text = place.format(written)
        file.write_text(f'cluster = "shop"\nmode = "log"\n{text}')
        find_cluster(text if text.startswith("paxos:") else file)
        assert f"means the host {surprise}:" in caplog.text if surprise else not caplog.text
