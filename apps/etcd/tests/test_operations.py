"""What operators and their scripts rely on: probes, alarms, locks, snapshots and restarts."""

import hashlib
import json
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from prometheus_client.parser import text_string_to_metric_families

from etcd_cluster import RealCluster, RequestError, b64, eventually, run, text
from http2_client import Http2
from paxos_etcd import errors
from paxos_etcd.schema import messages

ETCDCTL = pytest.mark.skipif(shutil.which("etcdctl") is None, reason="needs etcdctl")
HEALTH = "/grpc.health.v1.Health/Check"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(RealCluster(tmp_path_factory.mktemp("operations"))) as cluster:
        yield cluster.start_all()


def etcdctl(node, *arguments):
    timeouts = "--dial-timeout=30s", "--command-timeout=30s"
    status, output = run("etcdctl", f"--endpoints={node.url}", *timeouts, *arguments)
    assert status == 0, output
    return output


def samples(node):
    families = text_string_to_metric_families(node.page("/metrics")[1])
    return [sample for family in families for sample in family.samples]


def test_metrics_have_the_names_of_etcd_and_current_values(cluster):
    revision = cluster["A"].put("metric", "1")
    assert cluster["A"].get("metric") == "1"
    found = samples(cluster["A"])
    values = {sample.name: sample.value for sample in found}
    assert values["etcd_debugging_mvcc_current_revision"] >= revision
    assert values["etcd_server_quota_backend_bytes"] == 256 << 20
    assert values["etcd_disk_wal_fsync_duration_seconds_count"] > 0
    put = {"grpc_method": "Put", "grpc_code": "OK"}.items()
    assert [it.value > 0 for it in found if put <= it.labels.items()] == [True]


def test_grpc_health_reports_a_ready_node_as_serving(cluster):
    request = messages.HealthCheckRequest()
    kind = messages.HealthCheckResponse
    with Http2(cluster["B"]) as client:
        eventually(lambda: client.call(HEALTH, request, kind) == kind(status="SERVING"))


def test_an_alarm_raised_by_an_operator_blocks_puts_on_all_nodes_until_cleared(cluster):
    cluster["A"]("maintenance/alarm", action="ACTIVATE", alarm="NOSPACE", memberID=7)
    cluster["B"].get("barrier")
    with pytest.raises(RequestError, match=errors.NO_SPACE):
        cluster["B"].put("key", "value")
    cluster["B"]("maintenance/alarm", action="DEACTIVATE", alarm="NOSPACE", memberID=7)
    assert cluster["B"].put("key", "value")


def lock(node, name, lease, **options):
    return node("lock/lock", name=b64(name), lease=lease, **options)["key"]


def contenders(node, name):
    return int(node("kv/range", key=b64(f"{name}/"), range_end=b64(f"{name}0")).get("count", 0))


def leases(node, count):
    return [node("lease/grant", TTL=600)["ID"] for _ in range(count)]


def test_a_lock_passes_to_its_waiters_in_order(cluster):
    first, second, third = leases(cluster["A"], 3)
    key = lock(cluster["A"], "order", first)
    assert text(key) == f"order/{int(first):x}"
    with ThreadPoolExecutor(2) as pool:
        waiting = pool.submit(lock, cluster["B"], "order", second)
        eventually(lambda: contenders(cluster["A"], "order") == 2)
        last = pool.submit(lock, cluster["C"], "order", third)
        eventually(lambda: contenders(cluster["A"], "order") == 3)
        assert not waiting.done()
        cluster["A"]("lock/unlock", key=key)
        waiting.result()
        assert not last.done()
        cluster["A"]("lease/revoke", ID=second)
        last.result()


def test_a_waiter_whose_lease_ends_does_not_get_the_lock(cluster):
    first, second = leases(cluster["A"], 2)
    lock(cluster["A"], "expired", first)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(lock, cluster["B"], "expired", second)
        eventually(lambda: contenders(cluster["A"], "expired") == 2)
        cluster["A"]("lease/revoke", ID=second)
        with pytest.raises(RequestError, match=errors.SESSION_EXPIRED):
            waiting.result()


def test_a_waiter_that_disconnects_leaves_the_queue(cluster):
    first, second = leases(cluster["A"], 2)
    lock(cluster["A"], "left", first)
    with closing(cluster["B"].connect()) as connection:
        request = {"name": b64("left"), "lease": second}
        connection.request("POST", "/v3/lock/lock", json.dumps(request))
        eventually(lambda: contenders(cluster["A"], "left") == 2)
    eventually(lambda: contenders(cluster["A"], "left") == 1)


def test_a_restarted_follower_reports_the_same_lease_ttl_as_the_leader(cluster):
    (lease,) = leases(cluster["A"], 1)

    def left(name):
        return int(cluster[name]("lease/timetolive", ID=lease)["TTL"])

    eventually(lambda: left(cluster.leader()) <= 596)
    follower = min({*"ABC"} - {cluster.leader()})
    cluster.kill(follower)
    cluster.start(follower)
    # The follower's own countdown is over 3 seconds behind. It uses that if the leader is slow.
    eventually(lambda: left(cluster.leader()) >= left(follower) > 0)


def test_a_restarted_node_without_a_quorum_serves_no_stale_state(new_cluster):
    cluster = new_cluster("AB")
    cluster["A"].put("key", "old")
    cluster.kill("A")
    cluster.kill("B")
    cluster.start("A")
    node = cluster["A"]
    eventually(lambda: node.page("/livez")[0] == 200)
    assert {node.page(path)[0] for path in ("/readyz", "/health?serializable=true")} == {503}
    read = {"key": b64("key"), "serializable": True}
    requests = {
        "kv/range": read,
        "kv/txn": {"success": [{"request_range": read}]},
        "watch": {"create_request": read},
        "cluster/member/list": {},
        "maintenance/alarm": {},
    }
    with ThreadPoolExecutor(len(requests)) as pool:
        calls = [pool.submit(node, path, **request) for path, request in requests.items()]
    assert {str(call.exception()) for call in calls} == {errors.TIMED_OUT}


def test_a_pause_of_the_only_node_ends_neither_watches_nor_leases(new_cluster):
    cluster = new_cluster("A")
    node = cluster["A"]
    process = cluster.processes["A"]
    ttl = 8  # a busy machine has this long for the steps around the pause
    headers = {"Grpc-Metadata-hasleader": "true"}
    with closing(node.watch(headers=headers, key=b64("key"))) as watch:
        next(watch)
        lease = node("lease/grant", TTL=ttl)["ID"]
        eventually(lambda: int(node("lease/timetolive", ID=lease).get("TTL", 0)) < ttl)
        process.send_signal(signal.SIGSTOP)
        time.sleep(ttl)  # the pause is the input of this test
        process.send_signal(signal.SIGCONT)
        node.put("key", "value", lease=lease)
        assert "events" in next(watch)["result"]


def test_one_large_key_never_fills_the_quota_with_its_history(new_cluster):
    node = new_cluster("A", options=["--quota-bytes=2000000"])["A"]
    for _ in range(25):
        node.put("routes", "x" * 200_000)
    assert int(node("maintenance/status")["dbSize"]) < 2_300_000


def test_a_full_store_shows_its_alarm_until_keys_are_deleted(new_cluster):
    cluster = new_cluster("A", options=["--quota-bytes=10000"])
    node = cluster["A"]
    node.put("key", "x" * 10_000)
    eventually(lambda: "ALARM NOSPACE" in node.page("/health")[1])
    assert [node.page(path)[0] for path in ("/health", "/health?exclude=NOSPACE")] == [503, 200]
    assert "alarm:NOSPACE" in node("maintenance/status")["errors"][0]
    eventually(lambda: "alarm NOSPACE: the store has" in cluster.log("A"))
    node("kv/deleterange", key=b64("key"))
    node.put("key", "y")
    node.put("key", "z")
    assert node.page("/health")[0] == 200


@ETCDCTL
def test_the_recovery_steps_of_etcd_work_without_automatic_compaction(new_cluster):
    node = new_cluster("A", options=["--quota-bytes=10000", "--keep-revisions=0"])["A"]
    node.fill(50, "")
    revision = node("kv/deleterange", key=b64("k"), range_end=b64("l"))["header"]["revision"]
    assert "NOSPACE" in etcdctl(node, "alarm", "list")
    etcdctl(node, "compact", revision)
    etcdctl(node, "defrag")
    etcdctl(node, "alarm", "disarm")
    assert etcdctl(node, "put", "key", "value") == "OK\n"


@ETCDCTL
def test_a_snapshot_needs_no_link_that_led_to_the_data_directory(new_cluster, tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "release").symlink_to("data")
    cluster = new_cluster("A", options=["--data-dir=release/A"])
    (tmp_path / "release").unlink()
    etcdctl(cluster["A"], "snapshot", "save", tmp_path / "snapshot.db")
    assert (tmp_path / "snapshot.db").stat().st_size


@ETCDCTL
def test_paxos_restore_reads_a_snapshot_that_etcdctl_saved(new_cluster):
    cluster = new_cluster("A")
    cluster["A"].fill(1000, "v" * 200)
    file = cluster.root / "snapshot.db"
    etcdctl(cluster["A"], "snapshot", "save", file)
    data = file.read_bytes()
    assert (len(data) % 512, data[-32:]) == (32, hashlib.sha256(data[:-32]).digest())
    cluster.kill("A")
    cluster.name = "restored"
    cluster.write_file()
    cluster.paxos("restore", file, "--node=A", "restored-A")
    assert cluster.start_all()["A"].get("k000999") == "v" * 200


def test_paxos_backup_finds_the_state_machine_of_a_data_directory(new_cluster):
    cluster = new_cluster("A")
    cluster["A"].put("key", "value")
    cluster.kill("A")
    cluster.paxos("backup", "--data-dir=etcd-A", "rescue.backup")
    assert b"value" in (cluster.root / "rescue.backup").read_bytes()
