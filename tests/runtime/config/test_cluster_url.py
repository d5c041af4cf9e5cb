"""`find_cluster`: URLs, files and `$PAXOS_CLUSTER`."""

from pathlib import Path

import pytest

from paxos.errors import MisuseError
from paxos.objects import connect, join
from paxos.runtime import LogClient, TLSFiles, find_cluster
from runtime.event_loop import in_event_loop
from runtime.log_loopback import Ledger, log_loopback

FILE = 'cluster = "{}"\nmode = "log"\nnodes.A.address = "127.0.0.1:7000"\n'


@pytest.mark.parametrize(
    ("url", "addresses"),
    [
        ("paxos://b:7000,a:7001/shop", ["a:7001", "b:7000"]),
        ("paxos://[::1]:7000,[fe80::1%25eth0]:7000/shop", ["[::1]:7000", "[fe80::1%eth0]:7000"]),
        ("paxos://a:7000,a:7000/shop/", ["a:7000"]),
        (" PAXOS://a.example.com.:7000/shop?\n", ["a.example.com.:7000"]),
    ],
)
def test_a_url_has_addresses_and_a_name(url, addresses):
    cluster = find_cluster(url)
    assert [str(address) for address in cluster.addresses.values()] == addresses
    assert (cluster.name, cluster.is_log, cluster.tls) == ("shop", True, None)


def test_the_query_names_tls_files_relative_to_the_working_directory():
    cluster = find_cluster("paxos://a:1/shop?key=/k+%26.key&cacert=ca.pem&cert=/c=.pem")
    assert cluster.tls == TLSFiles(Path.cwd() / "ca.pem", Path("/c=.pem"), Path("/k+&.key"))


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("paxos://", "write paxos://HOST:PORT"),
        ("paxos://a:7000", "write paxos://HOST:PORT"),
        ("paxos://a:7000/", "write paxos://HOST:PORT"),
        ("paxos:///shop", "write paxos://HOST:PORT"),
        ("paxos://a:7000/shop/0", "write paxos://HOST:PORT"),
        ("paxos://a:7000/shop#x", "write paxos://HOST:PORT"),
        ("redis://a:6379/0", "write paxos://HOST:PORT"),
        ("paxos://a/shop", "'a' is not an address"),
        ("paxos://a:7000,/shop", "'' is not an address"),
        ("paxos://a:70000/shop", "is not an address"),
        ("paxos://::1:7000/shop", r"such as .* \[::1\]:7000"),
        ("paxos://me@a:7000/shop", "does not belong in a URL"),
        ("paxos://a:7000/my shop", "is not a valid name"),
        ("paxos://a:7000/shop?timeout=3", "or .cacert=FILE&cert=FILE&key=FILE"),
        ("paxos://a:7000/shop?cacert=a", "or .cacert=FILE&cert=FILE&key=FILE"),
        ("paxos://a:7000/shop?cacert=a&cert=b&key=", "or .cacert=FILE&cert=FILE&key=FILE"),
        ("paxos://a:7000/shop?cacert=a&cert=b&key=c&key=d", "is not a valid query"),
        ("a:7000", "or a URL: paxos://HOST:PORT/NAME"),
        (Path("a:7000,b:7000/shop"), "or a URL: paxos://HOST:PORT/NAME"),
        (7000, "a paxos:// URL or the path of a file, not 7000"),
        (["a:7000"], "a paxos:// URL or the path of a file"),
    ],
)
def test_an_invalid_url_is_explained(given, message):
    with pytest.raises(MisuseError, match=message):
        find_cluster(given)


def test_an_argument_overrides_the_environment_which_overrides_the_default(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("cluster", "other"):
        Path(f"{name}.toml").write_text(FILE.format(name))
    for variable, name in (("", "cluster"), ("other.toml", "other"), ("paxos://a:1/url", "url")):
        monkeypatch.setenv("PAXOS_CLUSTER", variable)
        assert find_cluster().name == name
        assert find_cluster("paxos://a:1/given").name == "given"


def test_an_error_in_the_default_names_the_variable(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PAXOS_CLUSTER", raising=False)
    with pytest.raises(MisuseError, match=r"cannot read cluster\.toml.*PAXOS_CLUSTER is not set"):
        find_cluster()
    monkeypatch.setenv("PAXOS_CLUSTER", "a:7000")
    with pytest.raises(MisuseError, match="PAXOS_CLUSTER is a:7000"):
        find_cluster()


@in_event_loop
async def test_a_node_cannot_run_from_a_url():
    with pytest.raises(MisuseError, match="only clients can use a URL"):
        async with join("paxos://127.0.0.1:7000/shop", "A"):
            pass


@in_event_loop
async def test_any_one_member_is_enough_to_connect_and_may_then_stop(tmp_path):
    with log_loopback(tmp_path, "ABC") as shop:
        by_a = find_cluster(f"paxos://{shop.cluster.addresses['A']}/shop")
        async with shop.serving("BC"), LogClient(by_a) as client:
            async with shop.serve("A"):
                assert await client.call(Ledger.add.call("tea")) == 1
            assert await client.call(Ledger.add.call("tea")) == 2


@in_event_loop
async def test_connect_uses_the_environment(tmp_path, monkeypatch):
    with log_loopback(tmp_path, "A") as shop:
        monkeypatch.setenv("PAXOS_CLUSTER", f"paxos://{shop.cluster.addresses['A']}/shop")
        async with join(shop.cluster, "A", data_dir=shop.data_dir("A")), connect() as cluster:
            assert await cluster.counter("hits").add() == 1


@in_event_loop
async def test_the_nodes_check_the_size_of_a_command(tmp_path):
    with log_loopback(tmp_path, "A") as made:
        shop = made.with_cluster(value_bytes=5000)
        url = f"paxos://{shop.cluster.addresses['A']}/shop"
        async with shop.serving("A"), LogClient(find_cluster(url)) as client:
            assert await client.call(Ledger.add.call("x" * 4000)) == 1
            with pytest.raises(MisuseError, match="5000"):
                await client.call(Ledger.add.call("x" * 200_000))
            assert await client.call(Ledger.add.call("tea")) == 1
