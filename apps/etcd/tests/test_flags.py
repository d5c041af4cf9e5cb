"""Starting the way etcd does."""

import json
import re
import shlex
import shutil
import ssl
import sys
from contextlib import suppress
from itertools import permutations
from pathlib import Path

import pytest

from etcd_cluster import PAXOS_ETCD, Endpoint, RealCluster, RequestError, eventually, run
from paxos import MisuseError
from paxos.runtime import create_store
from paxos_etcd import flags
from paxos_etcd.cli import LIMIT_HELP, _client_tls, parser
from paxos_etcd.limits import OFF_AT_ZERO, Limits
from paxos_etcd.saved_cluster import CLUSTER_FILE, load_cluster, save_cluster
from paxos_etcd.settings import settings_from
from runtime.loopback import free_addresses

CERTIFICATES = "--cert-file=A.pem --key-file=A.key"
PEER_CERTIFICATES = "--peer-cert-file=A.pem --peer-key-file=A.key --peer-trusted-ca-file=ca.pem"


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    root = tmp_path_factory.mktemp("certificates")
    RealCluster(root, "A", tls=True).close()
    return root


@pytest.fixture(autouse=True)
def directory(tmp_path, certificates, monkeypatch):
    shutil.copytree(certificates, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)


def settings(line="", **environment):
    found, others = flags.read_flags(shlex.split(line), environment)
    return settings_from(parser().parse_args(others), found)


def variable(name):
    return f"ETCD_{name.upper().replace('-', '_')}"


@pytest.mark.parametrize("name", flags.REFUSED)
def test_an_unsupported_security_setting_prevents_startup(name):
    with pytest.raises(MisuseError, match=f"--{name} is not supported"):
        settings(f"--{name}=true")
    with pytest.raises(MisuseError, match=f"{variable(name)} is not supported"):
        settings("--cluster=cluster.toml", **{variable(name): "true"})


@pytest.mark.parametrize("name", [*sorted(flags.IGNORED), "experimental-anything"])
def test_any_other_unsupported_setting_gets_a_warning(name, caplog):
    settings(f"--{name}=1")
    settings(**{variable(name): "1"})
    assert [message.split()[1] for message in caplog.messages] == [
        f"--{name},",
        f"{variable(name)},",
    ]


@pytest.mark.skipif(shutil.which("etcd") is None, reason="needs etcd")
def test_every_flag_in_the_help_of_etcd_is_known():
    names = re.findall(r"^  --([\w-]+)", run("etcd", "--help")[1], re.MULTILINE)
    _, others = flags.read_flags([f"--{name}=1" for name in names], {})
    assert len(names) > 50
    assert sorted(others) == sorted(f"--{name}=1" for name in flags.SHARED)


def test_a_cluster_file_with_roles_warns_that_etcd_clients_have_none(tmp_path, caplog):
    with (tmp_path / "cluster.toml").open("a") as file:
        file.write('[access]\nauthority = "tokens.pem"\nrevoked = "revoked.txt"\n')
    settings("--cluster=cluster.toml")
    assert "every etcd client has all rights" in caplog.text


def test_a_misspelled_flag_prevents_startup():
    with pytest.raises(SystemExit):
        settings("--client-cert-aut")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("--client-cert-auth", "needs --trusted-ca-file"),
        (f"--client-cert-auth=1 {CERTIFICATES}", "needs --trusted-ca-file"),
        ("--client-cert-auth=yes", "true or false"),
        ("--trusted-ca-file=ca.pem", "needs both"),
        ("--listen-client-urls=https://127.0.0.1:1", "needs --cert-file"),
        ("--listen-metrics-urls=https://127.0.0.1:1", "needs --cert-file"),
        (f"--listen-client-urls=http://127.0.0.1:1 {CERTIFICATES}", "write https"),
        ("--listen-client-urls=unix://socket:0", "not a URL"),
        ("--listen-client-urls=http://0.0.0.0:1", "--advertise"),
        ("--advertise=ftp://host:1", "not a URL"),
        ("--peer-client-cert-auth", "add --peer-trusted-ca-file"),
        (f"--name=A {PEER_CERTIFICATES}", "write https"),
        ("--initial-advertise-peer-urls=https://127.0.0.1:1", "needs --peer-cert-file"),
        ("--name=A --listen-peer-urls=https://127.0.0.1:1", "same scheme"),
        ("--name=a --initial-cluster=b=http://127.0.0.1:1", "lists b"),
        ("--initial-cluster=http://127.0.0.1:1", "is not like"),
        ("--initial-cluster-state=existing", "list its members"),
        ("--name=a/b", "not a valid --name"),
        ("--name", "needs a value"),
        ("--name=A --cluster=cluster.toml", "conflicts"),
        ("--election-timeout=50", "several intervals"),
        ("--quota-backend-bytes=2GB", "whole number"),
        ("--auto-compaction-retention=soon", "duration"),
    ],
)
def test_a_mistake_is_refused_with_its_remedy_and_creates_nothing(line, message, tmp_path):
    before = set(tmp_path.iterdir())
    with pytest.raises(MisuseError, match=message):
        settings(line)
    assert set(tmp_path.iterdir()) == before


@pytest.mark.parametrize(
    ("line", "field", "value"),
    [
        ("--quota-backend-bytes 1000", "quota_bytes", 1000),
        ("--quota-backend-bytes 0", "quota_bytes", 256 << 20),
        ("--quota 1000", "quota_bytes", 1000),
        ("-max-request-bytes=1000", "max_request_bytes", 1000),
        ("--max-request-bytes=0", "max_request_bytes", 1536 << 10),
        ("--max-txn-ops=1000", "max_txn_ops", 1000),
        ("--auto-compaction-retention=2", "keep_seconds", 7200),
        ("--auto-compaction-retention=1h30m", "keep_seconds", 5400),
        ("--auto-compaction-retention=0", "compacts", False),
        ("--auto-compaction-mode=revision --auto-compaction-retention=7", "keep_revisions", 7),
    ],
)
def test_a_flag_sets_its_limit(line, field, value):
    assert getattr(settings(line).limits, field) == value


@pytest.mark.parametrize("field", sorted(LIMIT_HELP.keys() - OFF_AT_ZERO))
def test_a_limit_of_zero_selects_the_default(field):
    assert settings(f"--{field.replace('_', '-')}=0").limits == Limits()


@pytest.mark.parametrize(
    ("typed", "urls"),
    [
        ("host:1", ("http://host:1",)),
        ("http://a:1/,https://b", ("http://a:1", "https://b")),
    ],
)
def test_advertise_takes_addresses_and_lists_of_urls(typed, urls):
    assert settings(f"--advertise={typed}").urls == urls


def test_environment_variables_can_require_client_certificates_on_https_urls():
    found = settings(
        ETCD_LISTEN_CLIENT_URLS="http://127.0.0.1:1,https://127.0.0.1:2",
        ETCD_CERT_FILE="A.pem",
        ETCD_KEY_FILE="A.key",
        ETCD_TRUSTED_CA_FILE="ca.pem",
        ETCD_CLIENT_CERT_AUTH="true",
        ETCD_AUTO_TLS="false",
    )
    plain, protected = found.endpoints
    assert (plain.tls, protected.tls.verify_mode.name) == (None, "CERT_REQUIRED")


@pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl")
@pytest.mark.parametrize("issuer", ["root", "intermediate"])
def test_the_importer_and_the_client_port_trust_a_plain_ca_from_openssl(issuer):
    new_key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for name, signer in ("root", ""), ("intermediate", "root"), ("leaf", issuer):
        line = f"req -x509 {new_key} -keyout {name}.key -out {name}.pem -subj /CN={name}"
        if signer:
            line += f" -CA {signer}.pem -CAkey {signer}.key -addext subjectAltName=DNS:{name}"
        assert run("openssl", *line.split())[0] == 0
    node = settings(f"--cert-file=leaf.pem --key-file=leaf.key --trusted-ca-file={issuer}.pem")
    importer = _client_tls(f"{issuer}.pem", "leaf.pem", "leaf.key")
    requests, replies = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = importer.wrap_bio(replies, requests, server_hostname="leaf")
    server = node.endpoints[0].tls.wrap_bio(requests, replies, server_side=True)
    for side in [client, server] * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert client.getpeercert() == server.getpeercert()


def test_leftover_environment_variables_do_not_override_a_cluster_file():
    found = settings("--cluster=cluster.toml", ETCD_NAME="old", ETCD_DATA_DIR="old.etcd")
    assert (found.node_id, str(found.data_dir)) == ("A", "etcd-A")


def test_leftover_variables_do_not_hide_the_data_of_a_node_without_options():
    before = settings()
    after = settings(ETCD_NAME="old", ETCD_DATA_DIR="old.etcd")
    assert (after.cluster, after.data_dir) == (before.cluster, before.data_dir)


def test_the_variable_for_the_data_directory_applies_to_every_start():
    assert [str(settings(ETCD_DATA_DIR="data").data_dir) for _ in range(2)] == ["data", "data"]


def member_a(ports, names="ABC"):
    urls = [f"{name}=http://127.0.0.1:{port}" for name, port in zip(names, ports, strict=True)]
    return f"--name=A --initial-cluster={','.join(urls)}"


def create_directory(line):
    cluster = settings(line).cluster
    create_store(cluster, "A", "A.etcd")
    save_cluster(cluster, Path("A.etcd"))
    return cluster


def test_the_flags_can_move_members_to_any_addresses():
    create_directory(member_a([1, 2, 3]))
    for ports in permutations([1, 2, 3, 4], 3):
        addresses = settings(member_a(ports)).cluster.addresses
        assert tuple(address.port for address in addresses.values()) == ports


@pytest.mark.parametrize("urls", ["http://127.0.0.1:9,http://127.0.0.1:1", "https://127.0.0.1:1"])
def test_an_advertised_url_that_was_never_used_does_not_move_a_member(urls):
    cluster = create_directory(member_a([1, 2, 3]))
    assert settings(f"--name=A --initial-advertise-peer-urls={urls}").cluster == cluster


def test_a_joining_node_whose_log_has_only_former_members_keeps_its_contacts():
    create_directory(f"{member_a([1, 2, 3])} --initial-cluster-state=existing")
    assert {*settings(member_a([1, 2, 5], "ADE")).cluster.addresses} >= {*"ADE"}


def test_a_first_start_replaces_a_damaged_cluster_file(tmp_path):
    (tmp_path / CLUSTER_FILE).write_text("[")
    cluster = settings(member_a([1, 2, 3])).cluster
    save_cluster(cluster, tmp_path)
    assert load_cluster(tmp_path) == cluster


def test_a_data_directory_of_etcd_is_left_alone(tmp_path):
    (tmp_path / "default.etcd/member").mkdir(parents=True)
    with pytest.raises(MisuseError, match="paxos-etcd import"):
        settings("--name=default")


@pytest.mark.parametrize("use_variables", [False, True])
def test_three_nodes_start_as_in_etcds_clustering_guide(static_cluster, use_variables):
    cluster = static_cluster("guide", PAXOS_ETCD, use_variables=use_variables)
    cluster["infra0"].put("key", "value")
    members = cluster["infra1"]("cluster/member/list", linearizable=True)["members"]
    assert [(it["name"], it["peerURLs"], it["clientURLs"]) for it in members] == [
        (name, [cluster.peer_url(name)], [cluster[name].url]) for name in cluster.members
    ]
    cluster.kill("infra2")
    cluster.start("infra2", "existing")
    assert eventually(lambda: cluster["infra2"].get("key")) == "value"


def test_peers_can_share_a_certificate_that_names_none_of_them(static_cluster, certificates):
    options = PEER_CERTIFICATES.replace("=", f"={certificates}/").split()
    cluster = static_cluster("tls", [*PAXOS_ETCD, *options], 2, peer_scheme="https")
    cluster["infra0"].put("key", "value")
    assert cluster["infra1"].get("key") == "value"


def test_the_metrics_urls_serve_no_data(new_cluster):
    with free_addresses(1) as (address,):
        new_cluster("A", options=[f"--listen-metrics-urls=http://{address}"])
        monitor = Endpoint(address.port)
        assert "etcd_server_has_leader" in monitor.page("/metrics")[1]
        with pytest.raises(RequestError, match="not found"):
            monitor.get("key")


def test_a_node_joins_with_initial_cluster_state_existing(static_cluster):
    cluster = static_cluster("join", PAXOS_ETCD, 2)
    cluster["infra0"].put("key", "value")
    cluster.members.append("infra2")
    cluster.start("infra2", "existing")
    eventually(lambda: cluster["infra2"].page("/livez"))
    paxos = sys.executable, "-m", "paxos"
    file = f"--cluster={cluster.root}/infra2.etcd/.cluster.toml"
    status, output = run(*paxos, "members", file, "--add=infra2", "--timeout=60")
    assert status == 0, output
    assert eventually(lambda: cluster["infra2"].get("key")) == "value"
    assert "infra2" in json.dumps(cluster["infra0"]("cluster/member/list", linearizable=True))


def test_a_peer_port_beyond_loopback_needs_a_secret_or_a_flag(monkeypatch):
    line = "--name=A --listen-peer-urls=http://0.0.0.0:2380"
    with pytest.raises(MisuseError, match="`paxos secret FILE`"):
        settings(line)
    assert settings(f"{line} --peer-insecure").cluster.insecure
    monkeypatch.setenv("PAXOS_SECRET", "0123" * 8)
    assert settings(line).cluster.load_tls("A") is not None
