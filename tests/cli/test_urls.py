"""Every client command works with a URL instead of a cluster file."""

import asyncio

import pytest

from paxos.cli import main
from paxos.runtime import read_cluster_file, serve, serve_log, write_cluster_file
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import with_threads
from runtime.log_loopback import log_loopback
from runtime.loopback import loopback
from support.command_line import told, told_error


@pytest.fixture
def paxos(capsys, tmp_path, monkeypatch):
    """Runs a command that must succeed, and returns its JSON result."""
    monkeypatch.chdir(tmp_path)

    async def run(*words):
        assert await asyncio.to_thread(main, [*words, "--json"]) == 0
        return told(capsys)

    return run


@with_threads
async def test_one_address_gives_access_to_all_members_by_id(paxos, tmp_path, monkeypatch):
    with log_loopback(tmp_path, "AB") as shop:
        monkeypatch.setenv("PAXOS_CLUSTER", f"paxos://{shop.cluster.addresses['A']}/shop")
        async with (
            serve_log(shop.cluster, shop.data_dir("A"), KeyValues),
            serve_log(shop.cluster, shop.data_dir("B"), KeyValues),
        ):
            await paxos("put", "tea", "hot")
            assert (await paxos("get", "tea"))["value"] == "hot"
            assert (await paxos("activate", "1"))["version"] == 1
            assert list((await paxos("status"))["nodes"]) == ["A", "B"]
            assert list((await paxos("status", "--node", "B"))["nodes"]) == ["B"]
            assert (await paxos("backup", "shop.backup", "--node", "B"))["node"] == "B"
            members = (await paxos("members", "--remove", "B"))["members"]
            assert [member["node"] for member in members] == ["A"]


@with_threads
async def test_a_url_can_name_tls_files(paxos, tmp_path):
    with log_loopback(tmp_path, "A") as shop:
        write_cluster_file("cluster.toml", shop.cluster)
        with (tmp_path / "cluster.toml").open("a") as file:
            file.write(
                '[tls]\nauthority = "ca.pem"\ncertificate = "{node}.pem"\nkey = "{node}.key"'
            )
        await paxos("certs")
        query = "cacert=ca.pem&cert=client.pem&key=client.key"
        url = f"paxos://{shop.cluster.addresses['A']}/shop?{query}"
        async with serve_log(read_cluster_file("cluster.toml"), shop.data_dir("A"), KeyValues):
            assert (await paxos("put", "tea", "hot", "--cluster", url))["writes"] == 1


@pytest.mark.long
@with_threads
async def test_a_url_can_point_to_a_single_decision_cluster(paxos, tmp_path):
    with loopback(tmp_path, "A") as made:
        address = str(made.cluster.addresses["A"])
        url = f"paxos://{address}/{made.cluster.name}"
        async with serve(made.cluster, tmp_path / "A"):
            assert (await paxos("decide", "tea", "--cluster", url))["chosen"] == "tea"
            assert (await paxos("status", "--cluster", url))["nodes"][address]["chosen"] == "tea"


@pytest.mark.long
@with_threads
async def test_a_wrong_cluster_name_is_reported_with_the_right_one(tmp_path, capsys):
    async def error_after(seconds):
        words = ["get", "tea", "--cluster", url, "--timeout", str(seconds), "--json"]
        assert await asyncio.to_thread(main, words) == 1
        return told_error(capsys)

    reason = "this is cluster shop, not shoe"
    with log_loopback(tmp_path, "A") as shop:
        url = f"paxos://{shop.cluster.addresses['A']}/shoe"
        async with shop.serving("A"):
            # The command uses up its timeout, so only a busy host gets the long one.
            assert reason in await error_after(0.5) or reason in await error_after(30)


def test_a_node_needs_a_cluster_file(capsys):
    assert main(["node", "--node", "A", "--cluster", "paxos://127.0.0.1:7000/shop", "--json"]) == 1
    assert "only clients can use a URL" in told_error(capsys)


@pytest.mark.parametrize(("variable", "name"), [("other.toml", "other"), ("paxos://a:1/x", "shop")])
def test_a_node_takes_only_a_path_from_the_environment(
    variable, name, tmp_path, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PAXOS_CLUSTER", variable)
    for file, cluster in (("cluster.toml", "shop"), ("other.toml", "other")):
        (tmp_path / file).write_text(f'cluster = "{cluster}"\nnodes.A.address = "127.0.0.1:7000"')
    assert main(["init", "a", "--node", "A"]) == 0
    assert f'"{name}"' in capsys.readouterr().out
