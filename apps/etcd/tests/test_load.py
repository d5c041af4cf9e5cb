"""Many requests at once, with the default election timeout."""

import json
import resource
import socket
from contextlib import ExitStack, closing

import psutil

from etcd_cluster import assert_no_election, b64, eventually
from http2_client import Http2
from paxos_etcd.schema import messages

RANGE = "/etcdserverpb.KV/Range"
EVERYTHING = messages.RangeRequest(key=b"k", range_end=b"l")


def term(node):
    node.get("barrier")
    return node("maintenance/status")["raftTerm"]


def test_200_clients_that_list_2000_keys_at_once_keep_the_leader(new_cluster):
    cluster = new_cluster()
    cluster["A"].fill(2000)
    leader = cluster[cluster.leader()]
    before = term(leader)
    with ExitStack() as stack:
        grpc = [stack.enter_context(Http2(leader)) for _ in range(100)]
        gateway = [stack.enter_context(closing(leader.connect())) for _ in range(100)]
        for client, connection in zip(grpc, gateway, strict=True):
            client.h2.increment_flow_control_window(1 << 20)
            client.start(RANGE, EVERYTHING)
            client.flush()
            request = {"key": b64("k"), "range_end": b64("l")}
            connection.request("POST", "/v3/kv/range", json.dumps(request))
        for client, connection in zip(grpc, gateway, strict=True):
            assert client.status(1) == 0
            assert len(client.messages(1, messages.RangeResponse)[0].kvs) == 2000
            assert connection.getresponse().read().count(b'"key"') == 2000
    assert_no_election(before, term(leader))


def test_1000_leases_on_one_stream_survive_with_the_nodes_50_ms_apart(new_cluster):
    """One renewal at a time would take 200 ms each, so most of the leases would expire."""
    ttl, leases = 30, range(1, 1001)
    cluster = new_cluster(proxied=True)
    follower = cluster[min({*"ABC"} - {cluster.leader()})]
    cluster.delay = 0.05
    with Http2(follower) as client:
        grant = "/etcdserverpb.Lease/LeaseGrant"
        grants = [client.start(grant, messages.LeaseGrantRequest(ID=id, TTL=ttl)) for id in leases]
        assert {client.status(stream) for stream in grants} == {0}
        stream = client.open("/etcdserverpb.Lease/LeaseKeepAlive")
        for _ in range(2):
            for id in leases:
                client.send(stream, messages.LeaseID(ID=id))
            client.wait(lambda: len(client.messages(stream, messages.Empty)) == len(leases))
            replies = client.messages(stream, messages.LeaseResponse)
            assert [(reply.ID, reply.TTL) for reply in replies] == [(id, ttl) for id in leases]
            client.data[stream].clear()


def test_unread_ranges_hold_no_copy_of_the_store_and_block_no_other_client(new_cluster):
    cluster = new_cluster("A")
    node, process = cluster["A"], psutil.Process(cluster.processes["A"].pid)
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


def test_1000_clients_leave_files_for_snapshots_with_a_limit_of_1024(new_cluster):
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    cluster = new_cluster("A", files=1024)
    with Http2(cluster["A"]) as first, ExitStack() as stack:
        first.call("/etcdserverpb.KV/Put", messages.PutRequest(key=b"a"), messages.PutResponse)
        for _ in range(1000):
            client = socket.create_connection(("127.0.0.1", cluster["A"].port), 60)
            stack.enter_context(client).sendall(b"GET /livez HTTP/1.1\r\n")
        eventually(lambda: "refusing clients" in cluster.log("A"))
        assert (
            first.status(first.start("/etcdserverpb.Maintenance/Snapshot", messages.Empty())) == 0
        )
        cluster.paxos("backup", "etcd.backup")
    assert "Too many open files" not in cluster.log("A")
