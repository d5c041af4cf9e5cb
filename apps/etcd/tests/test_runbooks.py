"""etcd's runbooks, and the commands of this package's pages, with the real etcdctl."""

import os
import re
import shlex
import shutil
import ssl
import sys
from collections import defaultdict
from contextlib import closing
from pathlib import Path
from secrets import token_hex

import pytest

from docs.manual import blocks_of, commands_in
from etcd_cluster import BROKEN, RealCluster, eventually
from etcd_operator import ETCDCTL, NAMES, Operator, Writer, needs_etcdctl, run_patiently
from paxos_etcd.saved_cluster import load_cluster

pytestmark = needs_etcdctl

PAGES = Path(__file__).parent.parent
THREE = NAMES[:3]


class Reader:
    """Runs commands as written, but with a free loopback port for each address."""

    def __init__(self, operator):
        self.operator = operator
        self.addresses = defaultdict(operator.new_address)
        for number, name in enumerate(NAMES):
            self.addresses[f"10.0.1.1{number}:2379"] = operator[name].url.removeprefix("http://")
            self.addresses[f"10.0.1.1{number}:2380"] = operator.peer_urls[name].removeprefix(
                "http://"
            )

    def localized(self, text):
        return re.sub(r"(\d+\.){3}\d+:\d+", lambda it: str(self.addresses[it[0]]), text)

    def run(self, block, *, wait=True):
        operator = self.operator
        for command in commands_in(self.localized(block)):
            if command.startswith("paxos-etcd --name"):
                _, *arguments = shlex.split(command)
                operator.spawn(arguments[1], arguments)
                if wait:
                    operator.wait_for(arguments[1], serializable=True)
                    # The `member list` of etcdctl 3.4 shows what one endpoint has applied so far.
                    operator.wait_for(*{*THREE} - {arguments[1]})
                continue
            environment = {
                "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
                "ETCDCTL_ENDPOINTS": ",".join(operator[name].url for name in THREE),
            }
            script = f'etcdctl() {{ command {shlex.join(ETCDCTL)} "$@"; }}; {command}'
            run_patiently("sh", "-c", script, cwd=operator.root, env=environment)

    def run_on_each_host(self, block):
        """The block is that of infra0. Only the list of members is the same on all hosts."""
        for number, name in enumerate(THREE):
            own = re.sub(r"infra0(?!=)", name, block)
            own = re.sub(r"(?<!=)http://10\.0\.1\.10", f"http://10.0.1.1{number}", own)
            self.addresses.pop("127.0.0.1:2379", None)
            self.run(own, wait=False)
        self.operator.wait_for(*THREE)


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    """A cluster that grew, was lost and was restored under load, and the keys that it must have."""
    root = tmp_path_factory.mktemp("history")
    with closing(Operator(root)) as operator, closing(Writer(operator)) as writer:
        operator.bootstrap(["infra0"])
        operator.add("infra1")
        operator.add("infra2")
        operator.replace("infra0")
        before_snapshot = writer.so_far()
        operator.etcdctl("snapshot", "save", "snapshot.db")
        operator.wipe(*THREE)
        operator.restore(THREE)
        writer.acknowledged = before_snapshot
        operator.replace("infra1")
        yield operator, writer


def test_no_write_is_lost_through_growth_replacements_and_a_restore(history):
    operator, writer = history
    operator.check(writer.so_far())


def test_only_its_owner_can_read_a_file_with_data(history):
    operator, _ = history
    paths = [*operator.root.glob("*.etcd"), *operator.root.glob("*.etcd/**/[!.]*")]
    assert len(paths) > len(THREE)
    assert [it for it in paths if it.stat().st_size and it.stat().st_mode & 0o077] == []


@pytest.mark.parametrize("state", ["new", "existing", "no peers"])
def test_a_member_with_an_empty_directory_is_refused_whatever_its_flags(history, state):
    operator, _ = history
    flags = ["--data-dir=empty", "--initial-cluster-token=etcd-cluster-1"]
    if state != "no peers":
        flags += [operator.initial_cluster(THREE), f"--initial-cluster-state={state}"]
    flags += [f"--listen-client-urls={operator['infra2'].url}", "--name=infra2"]
    operator.spawn("infra2", [*flags, f"--listen-peer-urls={operator.peer_urls['infra2']}"])
    message = operator.last_words("infra2")
    operator.start("infra2")
    operator.wait_for(*THREE)
    assert "run `etcdctl member remove`" in message
    assert not (operator.root / "empty").exists()


def test_every_procedure_of_the_operations_page_works_as_written(history):
    operator, writer = history
    reader = Reader(operator)
    procedures = blocks_of(PAGES / "operations.md")
    (rescue,) = procedures.pop("Back up without a quorum")
    (restore,) = procedures.pop("Restore")
    eventually(lambda: all(operator[name].page("/readyz")[0] == 200 for name in THREE))
    for heading, (block,) in procedures.items():
        if heading == "Replace a member":
            assert "permanently removed" in operator.last_words("infra3")
            operator.kill("infra2")
        operator.wait_for(*operator.running)
        before_snapshot = writer.so_far()
        reader.run(block)
    operator.check(writer.so_far())
    operator.kill(*THREE)
    reader.run(rescue)
    reader.run_on_each_host(restore)
    operator.check(before_snapshot)


def test_members_change_over_tls_with_a_certificate_that_names_none_of_them(tmp_path):
    RealCluster(tmp_path, "A", tls=True).close()
    flags = "--peer-cert-file=A.pem", "--peer-key-file=A.key", "--peer-trusted-ca-file=ca.pem"
    with closing(Operator(tmp_path, *flags)) as operator:
        operator.bootstrap(["infra0"])
        operator.add("infra1")
        operator.add("infra2", learner=True, promote_through=["infra2"])
        operator.remove("infra0")
        operator.check([])


def test_the_cluster_file_keeps_an_address_that_only_the_flags_have_changed(tmp_path):
    def saved_urls():
        addresses = load_cluster(tmp_path / "infra0.etcd").addresses
        return {name: f"http://{address}" for name, address in addresses.items()}

    with closing(Operator(tmp_path)) as operator:
        operator.bootstrap(THREE)
        operator.kill(*THREE)
        urls = operator.peer_urls
        urls["infra0"], urls["infra1"] = urls["infra1"], urls["infra3"]
        for name in THREE:
            operator.start(name, operator.initial_cluster(THREE))
        operator.wait_for(*THREE)
        operator.remove("infra2")
        eventually(lambda: "infra2" not in saved_urls())
        assert saved_urls() == {name: urls[name] for name in operator.members}


def test_the_tls_flags_in_the_readme_require_a_client_certificate(tmp_path):
    (block,) = blocks_of(PAGES / "README.md")["TLS"]
    with closing(RealCluster(tmp_path, "A", tls=True)) as files, closing(Operator(tmp_path)) as it:
        node = files["A"]
        command = block.replace("...", f"--cluster=cluster.toml --listen=127.0.0.1:{node.port}")
        it.spawn("A", command.split()[1:])
        eventually(lambda: node.put("key", "value"))
        node.tls = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        with pytest.raises(BROKEN):
            node.get("key")


def test_the_flags_in_the_readme_start_a_cluster(tmp_path):
    (block,) = blocks_of(PAGES / "README.md")["Start it as you start etcd"]
    with closing(Operator(tmp_path)) as operator:
        Reader(operator).run_on_each_host(block)
        operator.members = THREE
        operator.check([])


@pytest.mark.skipif(shutil.which("etcd") is None, reason="needs etcd")
def test_the_cluster_file_in_the_readme_takes_the_import_of_the_guide(tmp_path, static_cluster):
    file, start = blocks_of(PAGES / "README.md")["Start it from a cluster file"]
    (command,) = blocks_of(PAGES / "moving-from-etcd.md")["Move from etcd"]
    source = static_cluster("source", ["etcd"], 1)["infra0"]
    source.put("key", "value")
    with closing(Operator(tmp_path)) as operator:
        reader = Reader(operator)
        (tmp_path / "cluster.toml").write_text(reader.localized(file))
        (tmp_path / "etcd.secret").write_text(token_hex())
        for node_id, name in zip("ABC", THREE, strict=True):
            reader.addresses["10.0.0.1:2379"] = f"127.0.0.1:{operator[name].port}"
            own = reader.localized(start.replace("--node A", f"--node {node_id}"))
            operator.spawn(name, own.split()[1:])
        operator.wait_for(*THREE)
        reader.addresses["10.0.0.1:12379"] = reader.addresses["10.0.0.1:2379"]
        reader.addresses["10.0.0.1:2379"] = f"127.0.0.1:{source.port}"
        reader.run(command)
        assert operator["infra0"].get("key") == "value"
