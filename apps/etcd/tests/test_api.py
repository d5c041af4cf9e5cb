"""The API and its limits, through the JSON gateway and through etcdctl."""

import json
import os
import selectors
import shutil
import signal
import socket
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing, suppress

import pytest

from etcd_cluster import BROKEN, Endpoint, RealCluster, RequestError, b64, eventually, text
from paxos_etcd import errors
from runtime.loopback import free_addresses

KEY = b64("key")
PUT = {"request_put": {"key": KEY}}
ETCDCTL = pytest.mark.skipif(shutil.which("etcdctl") is None, reason="needs etcdctl")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(RealCluster(tmp_path_factory.mktemp("etcd"), tls=True)) as cluster:
        yield cluster.start_all()


@pytest.fixture
def follower(cluster):
    return cluster[min({*"ABC"} - {cluster.leader()})]


@pytest.fixture(scope="module")
def plain_follower(tmp_path_factory):
    """Without TLS, whose handshake and shutdown would hide races."""
    with closing(RealCluster(tmp_path_factory.mktemp("plain"))) as cluster:
        yield cluster[min({*"ABC"} - {cluster.start_all().leader()})]


def etcdctl_command(cluster, *arguments):
    files = "--cacert=ca.pem", "--cert=client.pem", "--key=client.key"
    endpoints = ",".join(cluster[name].url for name in cluster.members)
    options = ["--dial-timeout=30s", "--command-timeout=30s", *files * cluster.has_tls]
    command = ["etcdctl", f"--endpoints={endpoints}", *options, *arguments]
    return {"args": command, "cwd": cluster.root, "env": {"PATH": os.environ["PATH"]}, "text": True}


def etcdctl(cluster, *arguments, stdin=""):
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    command = etcdctl_command(cluster, *arguments)
    return subprocess.run(**command, **output, input=stdin, check=False, timeout=60).stdout


@pytest.mark.parametrize(
    ("path", "body", "code", "message"),
    [
        ("kv/put", {}, 3, errors.EMPTY_KEY),
        ("kv/range", {}, 3, errors.EMPTY_KEY),
        ("kv/put", {"key": KEY, "lease": 404}, 5, errors.LEASE_NOT_FOUND),
        ("kv/put", {"key": KEY, "ignore_value": True}, 3, errors.KEY_NOT_FOUND),
        ("kv/put", {"key": KEY, "value": KEY, "ignore_value": True}, 3, errors.VALUE_PROVIDED),
        ("kv/put", {"key": KEY, "lease": 1, "ignore_lease": True}, 3, errors.LEASE_PROVIDED),
        ("kv/put", {"key": KEY, "value": b64(bytes(1600 << 10))}, 3, errors.REQUEST_TOO_LARGE),
        ("kv/put", {"key": KEY, "value": b64(bytes(4 << 20))}, 3, errors.REQUEST_TOO_LARGE),
        ("kv/put", {"key": 5}, 3, "malformed request"),
        ("kv/range", {"key": KEY, "revision": 1 << 40}, 11, errors.FUTURE_REVISION),
        ("kv/range", {"key": KEY, "sort_target": 9}, 3, errors.INVALID_SORT),
        ("kv/txn", {"success": [PUT, PUT]}, 3, errors.DUPLICATE_KEY),
        (
            "kv/txn",
            {"failure": [PUT, {"request_txn": {"success": [PUT]}}]},
            3,
            errors.DUPLICATE_KEY,
        ),
        ("kv/txn", {"success": [PUT] * 129}, 3, errors.TOO_MANY_OPS),
        (
            "kv/txn",
            {
                "success": [{"request_txn": {"success": [{"request_range": {"key": KEY}}] * 64}}]
                * 64
            },
            3,
            errors.TOO_MANY_OPS,
        ),
        ("kv/range", {"key": KEY, "sort_order": float("inf")}, 3, "malformed request"),
        ("kv/range", {"key": KEY, "sort_order": "\ud800"}, 3, "malformed request"),
        ("kv/range", {"key": KEY, "limit": "\ud800"}, 3, "malformed request"),
        ("kv/txn", {"compare": [{"key": KEY, "target": 9}]}, 3, "invalid comparison"),
        ("lease/grant", {"TTL": 10**10}, 11, errors.LEASE_TTL_TOO_LARGE),
        ("lease/revoke", {"ID": 404}, 5, errors.LEASE_NOT_FOUND),
        ("auth/authenticate", {}, 9, errors.AUTH_NOT_ENABLED),
        ("maintenance/hash", {}, 12, "does not implement"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_bad_request_gets_the_same_error_as_in_etcd(follower, path, body, code, message):
    with pytest.raises(RequestError, match=message) as raised:
        follower(path, **body)
    assert raised.value.code == code


@pytest.mark.parametrize("body", [b"{", b"[]", b"\xff", b"[" * 100_000])
def test_a_body_that_is_not_a_json_object_is_refused(follower, body):
    with closing(follower.connect()) as connection:
        connection.request("POST", "/v3/kv/put", body)
        assert connection.getresponse().status == 400


def test_a_body_of_a_million_requests_is_refused(follower):
    with closing(follower.connect()) as connection:
        connection.request("POST", "/v3/watch", b"{}" * 1_000_000)
        assert json.load(connection.getresponse())["message"] == errors.REQUEST_TOO_LARGE


def test_a_malformed_request_gets_its_error_while_the_client_is_still_sending(plain_follower):
    with closing(plain_follower.connect()) as connection:
        connection.request("POST", "/v3/kv/put", bytes(8 << 20), {"Content-Length": "many"})
        assert "malformed HTTP request" in json.load(connection.getresponse())["message"]


def test_a_serializable_read_sees_the_writes_through_the_same_node(plain_follower):
    for value in "12345":
        plain_follower.put("own", value)
        assert plain_follower.get("own", serializable=True) == value


def test_a_new_watch_starts_after_the_writes_through_the_same_node(plain_follower):
    for value in "12345":
        revision = plain_follower.put("own", value)
        with closing(plain_follower.watch(key=b64("own"))) as watch:
            assert int(next(watch)["result"]["header"]["revision"]) >= revision


def test_each_read_of_a_transaction_sees_the_writes_before_it(follower):
    key = b64("txn")
    follower.put("txn", "old")
    read, write = (
        {"request_range": {"key": key}},
        {"key": key, "value": b64("new"), "prev_kv": True},
    )
    before, put, after = follower("kv/txn", success=[read, {"request_put": write}, read])[
        "responses"
    ]
    assert text(before["response_range"]["kvs"][0]["value"]) == "old"
    assert text(put["response_put"]["prev_kv"]["value"]) == "old"
    assert text(after["response_range"]["kvs"][0]["value"]) == "new"


def test_a_value_larger_than_a_log_entry_is_stored_whole(cluster, follower):
    value = os.urandom(700_000).hex()
    follower.put("large", value)
    assert all(cluster[name].get("large") == value for name in "ABC")


def test_renewing_an_unknown_lease_returns_no_ttl(follower):
    assert "TTL" not in follower("lease/keepalive", ID=404)["result"]


def test_a_client_without_a_certificate_is_refused(cluster):
    anonymous = Endpoint(
        cluster["A"].port, ssl.create_default_context(cafile=cluster.root / "ca.pem")
    )
    with pytest.raises(BROKEN):
        anonymous.get("key")


def test_paxos_status_works(cluster):
    def status():
        with suppress(AssertionError):  # a busy host can cause an election at any time
            return json.loads(cluster.paxos("status", "--json"))

    eventually(lambda: all(cluster[name].page("/readyz")[0] == 200 for name in "ABC"))
    assert eventually(status)["ok"]


@ETCDCTL
@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("get ctl/ --prefix --order DESCEND --limit 1", "ctl/b\n2\n"),
        ("get ctl/ --prefix --keys-only", "ctl/a\n\nctl/b\n\n"),
        ("put ctl/a 3 --prev-kv", "OK\nctl/a\n1\n"),
        ("del ctl/ --prefix", "2\n"),
        ("lease grant 1", "granted with TTL(2s)"),
        ("lease timetolive 404", "already expired"),
        ("lease revoke 404", errors.LEASE_NOT_FOUND),
        ("lock ctl-lock echo locked", "locked\n"),
        ("member list", ", started, C, paxos://"),
        ("endpoint health", "is healthy"),
        ("endpoint status", "3.5.13"),
        ("user list", "does not implement /etcdserverpb.Auth/UserList"),
    ],
)
def test_etcdctl(cluster, follower, arguments, expected):
    follower.put("ctl/a", "1")
    follower.put("ctl/b", "2")
    assert expected in etcdctl(cluster, *arguments.split())


@ETCDCTL
def test_etcdctl_sends_and_receives_more_than_a_flow_control_window(cluster):
    value = os.urandom(700_000).hex()
    assert etcdctl(cluster, "put", "ctl-large", stdin=value) == "OK\n"
    assert etcdctl(cluster, "get", "ctl-large", "--print-value-only") == value + "\n"


@ETCDCTL
def test_etcdctl_gets_the_error_for_an_oversized_request(cluster):
    assert errors.REQUEST_TOO_LARGE in etcdctl(cluster, "put", "ctl-large", stdin="x" * 1_900_000)


@ETCDCTL
def test_etcdctl_watches_from_an_old_revision(cluster, follower):
    revision = follower.put("ctl-watch", "1")
    command = etcdctl_command(cluster, "watch", "ctl-watch", f"--rev={revision}")
    with subprocess.Popen(**command, stdout=subprocess.PIPE) as watcher:
        try:
            lines = [watcher.stdout.readline() for _ in range(3)]
            follower("kv/deleterange", key=b64("ctl-watch"))
            lines.append(watcher.stdout.readline())
        finally:
            watcher.kill()
    assert lines == ["PUT\n", "ctl-watch\n", "1\n", "DELETE\n"]


def test_a_full_store_accepts_puts_again_after_a_compaction(new_cluster):
    node = new_cluster("A", options=["--quota-bytes=10000"])["A"]
    node.put("key", "x" * 10_000)
    with pytest.raises(RequestError, match=errors.NO_SPACE):
        node.put("key", "y")
    assert node("maintenance/alarm")["alarms"][0]["alarm"] == "NOSPACE"
    revision = node("kv/deleterange", key=KEY)["header"]["revision"]
    node("kv/compaction", revision=revision)
    eventually(lambda: node.put("key", "y"))


def test_old_revisions_are_compacted_automatically(new_cluster):
    node = new_cluster("A", options=["--keep-revisions=5"])["A"]
    for number in range(20):
        node.put("key", str(number))
    eventually(lambda: int(node("maintenance/status")["dbSize"]) < 10 * 260)
    with pytest.raises(RequestError, match=errors.COMPACTED):
        node.get("key", revision=2)


def test_a_watcher_over_the_limit_is_canceled_with_the_reason(new_cluster):
    node = new_cluster("A", options=["--max-watchers=1"])["A"]
    with closing(node.watch(key=KEY)) as first, closing(node.watch(key=KEY)) as second:
        next(first)
        assert "--max-watchers" in next(second)["result"]["cancel_reason"]


@ETCDCTL
def test_a_stream_over_the_limit_fails_with_the_reason(new_cluster):
    assert "--max-streams" in etcdctl(
        new_cluster("A", options=["--max-streams=0"]), "put", "a", "1"
    )


def test_a_connection_over_the_limit_is_closed(new_cluster):
    node = new_cluster("A", options=["--max-connections=3"])["A"]
    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for _ in range(4):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", node.port), 60))
            selector.register(client, selectors.EVENT_READ)
        # It need not be the last one: the node may still have counted an earlier connection.
        (closed, _), *_ = selector.select(60)
        assert closed.fileobj.recv(1) == b""


def free_endpoint():
    while True:  # the peer port is the next one
        with free_addresses(1) as (address,), suppress(OSError):
            socket.create_server(("127.0.0.1", address.port + 1)).close()
            return Endpoint(address.port)


@pytest.mark.long
def test_a_node_serves_while_nothing_reads_its_log(tmp_path):
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    filled = os.write(writer, bytes(1 << 22))
    os.set_blocking(writer, True)
    node = free_endpoint()
    command = [sys.executable, "-m", "paxos_etcd", f"--listen=127.0.0.1:{node.port}"]
    process = subprocess.Popen(command, cwd=tmp_path, stdout=writer, stderr=writer)
    os.close(writer)
    with process, os.fdopen(reader, "rb") as log:
        try:
            eventually(lambda: [node.put("key", "value")])
        finally:
            process.terminate()
        assert b"INFO" in log.read()[filled:]
    assert process.returncode == 0


def test_a_node_outside_a_terminal_survives_sighup(tmp_path):
    node = free_endpoint()
    command = [sys.executable, "-m", "paxos_etcd", f"--listen=127.0.0.1:{node.port}"]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.DEVNULL) as process:
        try:
            eventually(lambda: [node.get("key")])
            process.send_signal(signal.SIGHUP)
            node.put("key", "served")
        finally:
            process.terminate()
    assert process.returncode == 0


def test_a_node_without_configuration_keeps_its_data_across_a_restart(tmp_path):
    node = free_endpoint()
    values = []
    for _ in range(2):
        command = [sys.executable, "-m", "paxos_etcd", f"--listen=127.0.0.1:{node.port}"]
        with subprocess.Popen(command, cwd=tmp_path) as process:
            try:
                values += eventually(lambda: [node.get("key")])
                node.put("key", "kept")
            finally:
                process.send_signal(signal.SIGTERM)
        assert process.returncode == 0
    assert values == [None, "kept"]
