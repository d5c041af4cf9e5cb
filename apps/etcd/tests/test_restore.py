"""What a restore checks, and what flags can do to the directory that it creates."""

import shutil
import tarfile
from contextlib import closing
from dataclasses import replace
from itertools import combinations
from pathlib import Path

import pytest

from etcd_cluster import PAXOS_ETCD, RealCluster, run
from etcd_operator import needs_etcdctl, run_patiently
from paxos import MisuseError
from paxos.runtime import create_store, rename_restored
from paxos_etcd.cli import main, parser
from paxos_etcd.flags import read_flags
from paxos_etcd.saved_cluster import save_cluster
from paxos_etcd.settings import settings_from

RESTORED = Path(__file__).parent / "fixtures" / "restored-0.6.0.tar.xz"
RESTORED_NAME = "etcd-cluster-restored-2f58fdf06abb"


def initial_cluster(names, scheme="http"):
    return "--initial-cluster=" + ",".join(f"{it}={scheme}://127.0.0.1:{ord(it)}" for it in names)


def restore(*flags):
    return main(["snapshot", "restore", "snapshot.db", "--name=A", *flags])


def cluster_with(*arguments):
    flags, others = read_flags(["--data-dir=A.etcd", *arguments], {})
    return settings_from(parser().parse_args(others), flags).cluster


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    with closing(RealCluster(tmp_path_factory.mktemp("restore"), "A")) as cluster:
        cluster.start_all()["A"].put("key", "value")
        cluster.paxos("backup", "snapshot.db")
    return cluster.root / "snapshot.db"


@pytest.fixture(autouse=True)
def snapshot(tmp_path, backup, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Path(shutil.copy(backup, tmp_path))


@pytest.fixture
def released_snapshot(tmp_path):
    """Unpack the `A.etcd` that release 0.6.0 restored for A, B and C, and return its snapshot."""
    with tarfile.open(RESTORED) as packed:
        packed.extractall(tmp_path)  # noqa: S202 - our own fixture
    return tmp_path / "A.etcd/founding/backup"


def test_a_member_restored_now_has_the_cluster_of_one_from_0_6_0(released_snapshot, snapshot):
    released = cluster_with()
    assert released.name == RESTORED_NAME
    shutil.copy(released_snapshot, snapshot)
    shutil.rmtree("A.etcd")
    assert restore(initial_cluster("ABC")) == 0
    assert cluster_with() == released


def test_a_snapshot_of_0_6_0_keeps_its_keys(released_snapshot, tmp_path):
    with closing(RealCluster(tmp_path, "A")) as cluster:
        cluster.name = "etcd-2"
        cluster.write_file()
        cluster.paxos("restore", released_snapshot, "etcd-2-A", "--node=A")
        assert cluster.start_all()["A"].get("key") == "value"


@pytest.mark.parametrize("size", range(5))
def test_no_flag_changes_the_cluster_of_a_restored_directory(size, caplog):
    assert restore(initial_cluster("ABC")) == 0
    restored = cluster_with()
    assert [*restored.addresses] == [*"ABC"]
    for names in combinations("ABCD", size):
        caplog.clear()
        stale = "--initial-cluster-token=other", "--initial-cluster-state=existing"
        assert cluster_with(initial_cluster(names), *stale) == restored
        assert "ignoring --initial-cluster-token" in caplog.text
        is_contradicted = bool(names) and {*names, "A"} != {*"ABC"}
        assert ("ignoring the members in --initial-cluster" in caplog.text) == is_contradicted


def test_the_urls_from_before_a_restore_do_not_keep_its_members_apart(caplog):
    restore(initial_cluster("ABC"))
    assert cluster_with(initial_cluster("ABC").replace(".1:", ".1:1")) == cluster_with()
    assert "ignoring the URLs in --initial-cluster" in caplog.text


def test_a_directory_without_addresses_asks_for_the_flag_that_has_them():
    restore(initial_cluster("ABC"))
    Path("A.etcd/.cluster.toml").unlink()  # as after `paxos restore`
    with pytest.raises(MisuseError, match="needs --initial-cluster with the peer URLs of A, B, C"):
        cluster_with("--name=A")
    assert [*cluster_with(initial_cluster("ABC")).addresses] == [*"ABC"]


def test_a_member_that_was_restored_with_https_does_not_start_without_certificates():
    restore(initial_cluster("ABC", "https"))
    with pytest.raises(MisuseError, match="needs --peer-cert-file"):
        cluster_with()


def test_a_named_member_is_not_restored_as_a_cluster_of_one_by_default(capsys):
    assert restore() == 2
    assert "needs --initial-cluster" in capsys.readouterr().err


def test_a_restore_leaves_a_used_directory_alone():
    restore(initial_cluster("ABC"))
    before = cluster_with()
    assert restore(initial_cluster("A")) == 2
    assert cluster_with() == before


def test_only_its_owner_can_read_a_restored_directory():
    restore(initial_cluster("A"))
    paths = [Path("A.etcd"), Path("A.etcd/founding/backup")]
    assert [path.stat().st_mode & 0o777 for path in paths] == [0o700, 0o600]


def test_a_snapshot_that_is_cut_short_or_damaged_creates_nothing(snapshot):
    whole = snapshot.read_bytes()
    for data in b"", whole[:40], whole[:-1], whole.replace(b"value", b"VALUE"):
        snapshot.write_bytes(data)
        assert restore(initial_cluster("A"), "--skip-hash-check") != 0
        assert not Path("A.etcd").exists()


@needs_etcdctl
@pytest.mark.skipif(shutil.which("etcd") is None, reason="needs etcd")
def test_a_snapshot_of_etcd_is_refused_with_the_way_to_import_it(static_cluster, capsys):
    source = static_cluster("source", ["etcd"], 1)["infra0"]
    options = f"--endpoints={source.url}", "--dial-timeout=30s"
    run_patiently("etcdctl", *options, "snapshot", "save", "snapshot.db")
    assert restore(initial_cluster("A")) == 2
    assert "paxos-etcd import" in capsys.readouterr().err


def test_a_blank_directory_with_the_wrong_token_says_to_move_it_aside(new_cluster):
    running = new_cluster("B")
    urls = [f"{name}=http://127.0.0.1:{running.ports[name][1]}" for name in "AB"]
    flags = ["--name=A", f"--initial-cluster={','.join(urls)}", "--initial-cluster-state=existing"]
    cluster = cluster_with(*flags)
    create_store(cluster, "A", "A.etcd")  # as 0.5.0 did, without asking the peers
    save_cluster(cluster, Path("A.etcd"))
    status, output = run(*PAXOS_ETCD, *flags, f"--listen-client-urls={running['A'].url}")
    assert status == 2
    assert "move A.etcd aside" in output


def restore_without_a_name():
    url = "--initial-advertise-peer-urls=http://127.0.0.1:7"
    assert main(["snapshot", "restore", "snapshot.db", "--data-dir=A.etcd", url]) == 0


@pytest.mark.parametrize(("flags", "port"), [([], 7), ([initial_cluster("A")], ord("A"))])
def test_a_node_that_was_restored_without_a_name_takes_that_of_its_first_start(flags, port):
    restore_without_a_name()
    named = cluster_with("--name=A", *flags)
    assert {name: address.port for name, address in named.addresses.items()} == {"A": port}
    assert cluster_with() == named
    with pytest.raises(MisuseError, match="belongs to A, not B"):
        cluster_with("--name=B")


def test_members_that_were_each_restored_alone_are_told_to_restore_again():
    restore_without_a_name()
    with pytest.raises(MisuseError, match=r"Stop all nodes, and restore .* --initial-cluster"):
        cluster_with("--name=A", initial_cluster("ABC"))


def test_one_of_several_restored_members_cannot_be_renamed_into_a_cluster_of_one():
    alone = cluster_with("--name=D")
    restore(initial_cluster("ABC"))
    before = cluster_with()
    with pytest.raises(MisuseError, match="only for the single member"):
        rename_restored(replace(alone, name=before.name), "D", "A.etcd")
    assert cluster_with() == before
