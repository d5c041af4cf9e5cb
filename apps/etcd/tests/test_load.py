"""The memory and the files that many clients take in a real process."""

import json
import resource
import socket
from contextlib import ExitStack, closing

import psutil

from etcd_cluster import b64, eventually
from http2_client import Http2
from paxos_etcd.schema import messages

RANGE = "/etcdserverpb.KV/Range"
EVERYTHING = messages.RangeRequest(key=b"k", range_end=b"l")


def test_unread_ranges_hold_no_copy_of_the_store_and_block_no_other_client(new_cluster):
    cluster = new_cluster("A")
    node = cluster["A"]
    process = psutil.Process(cluster.processes["A"].pid)
    node.fill(2000, "v" * 10_000)
    before = process.memory_info().rss
    with Http2(node) as client, ExitStack() as stack:
        client.reads = False
        streams = [client.start(RANGE, EVERYTHING) for _ in range(20)]
        client.wait(lambda: all(client.headers[stream] for stream in streams))
        for _ in range(20):
            connection = stack.enter_context(closing(node.connect()))
            request = {"key": b64("k"), "range_end": b64("l")}
            connection.request("POST", "/v3/kv/range", json.dumps(request))
            stack.enter_context(connection.getresponse())
        assert len(node("kv/range", **request)["kvs"]) == 2000
        assert process.memory_info().rss - before < 60 << 20  # 40 copies would take 800 MB


def test_1000_clients_leave_descriptors_for_snapshots_under_a_limit_of_1024(new_cluster):
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    cluster = new_cluster("A", files=1024)
    with Http2(cluster["A"]) as first, ExitStack() as stack:
        first.call("/etcdserverpb.KV/Put", messages.PutRequest(key=b"a"), messages.PutResponse)
        for _ in range(1000):
            client = socket.create_connection(("127.0.0.1", cluster["A"].port), 60)
            stack.enter_context(client).sendall(b"GET /livez HTTP/1.1\r\n")
        eventually(lambda: "refusing clients" in cluster.log("A"))
        snapshot = first.start("/etcdserverpb.Maintenance/Snapshot", messages.Empty())
        assert first.status(snapshot) == 0
        cluster.paxos("backup", "etcd.backup")
    assert "Too many open files" not in cluster.log("A")
