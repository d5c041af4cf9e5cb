"""Every route over every transport, and the rules of HTTP/2."""

import json
import struct
from contextlib import closing

import pytest
from h2 import events
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from etcd_cluster import RealCluster, b64, eventually
from http2_client import Http2
from paxos_etcd.schema import messages

KEY = {"key": b64("key")}
PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"

# Frame types.
DATA = 0
SETTINGS = 4
GOAWAY = 7

ROUTES = {
    "/version": (None, 200, "etcdserver"),
    "/health?serializable=true": (None, 200, '"true"'),
    "/livez": (None, 200, "ok"),
    "/readyz": (None, 200, "ok"),
    "/metrics": (None, 200, "etcd_server_has_leader"),
    "/nothing": (None, 404, "not found"),
    "/v3/kv/put": (KEY, 200, "revision"),
    "/v3beta/kv/range": (KEY, 200, "revision"),
    "/v3alpha/kv/deleterange": (KEY, 200, "revision"),
    "/v3/kv/txn": ({}, 200, "succeeded"),
    "/v3/kv/compaction": ({"revision": 1 << 40}, 400, "future revision"),
    "/v3/watch": ({"create_request": KEY}, 200, "created"),
    "/v3/lease/grant": ({"TTL": 60}, 200, '"TTL":"60"'),
    "/v3/lease/keepalive": ({"ID": 404}, 200, '"ID":"404"'),
    "/v3/lease/revoke": ({"ID": 404}, 404, "lease not found"),
    "/v3/kv/lease/revoke": ({"ID": 404}, 404, "lease not found"),
    "/v3/lease/timetolive": ({"ID": 404}, 200, '"TTL":"-1"'),
    "/v3/kv/lease/timetolive": ({"ID": 404}, 200, '"TTL":"-1"'),
    "/v3/lease/leases": ({}, 200, "revision"),
    "/v3/kv/lease/leases": ({}, 200, "revision"),
    "/v3/lock/lock": ({"name": b64("lock"), "lease": 404}, 404, "lease not found"),
    "/v3/lock/unlock": (KEY, 200, "revision"),
    "/v3/cluster/member/list": ({}, 200, "clientURLs"),
    "/v3/maintenance/hash": ({}, 501, "does not implement"),
    "/v3/maintenance/status": ({}, 200, "version"),
    "/v3/maintenance/alarm": ({}, 200, "revision"),
    "/v3/maintenance/defragment": ({}, 200, "revision"),
    "/v3/maintenance/snapshot": ({}, 200, "blob"),
    "/v3/auth/authenticate": ({}, 400, "not enabled"),
    "/v3/auth/status": ({}, 200, "authRevision"),
    "/v3/paxos/import": ({"is_first": True}, 400, "has been written to"),
}
"""For each route: the body of a POST or None for a GET, the status, and a part of the response."""


@pytest.fixture(scope="module", params=["plain", "tls"])
def cluster(request, tmp_path_factory):
    root = tmp_path_factory.mktemp(request.param)
    with closing(RealCluster(root, "A", tls=request.param == "tls")) as cluster:
        cluster.start_all()["A"].fill(1000, "v" * 200)
        eventually(lambda: cluster["A"].page("/readyz")[0] == 200)
        yield cluster


@pytest.fixture
def client(cluster):
    with Http2(cluster["A"]) as client:
        yield client


def over_http1(node, method, path, body):
    with closing(node.connect()) as connection:
        connection.request(method, path, body)
        with connection.getresponse() as response:
            content = response.readline() if path == "/v3/watch" else response.read()
            return response.status, content.decode()


def over_http2(node, method, path, body):
    with Http2(node) as client:
        stream = client.open(path, "application/x-www-form-urlencoded", method)  # as curl does
        client.h2.send_data(stream, (body or "").encode(), end_stream=True)
        client.wait(lambda: client.data[stream] if path == "/v3/watch" else stream in client.ended)
        return int(client.headers[stream][b":status"]), client.data[stream].decode()


TRANSPORTS = pytest.mark.parametrize("fetch", [over_http1, over_http2])


@TRANSPORTS
@pytest.mark.parametrize("path", ROUTES)
def test_every_route_answers_over_both_versions_of_http(cluster, fetch, path):
    request, expected_status, expected_text = ROUTES[path]
    if request is None:
        status, text = fetch(cluster["A"], "GET", path, None)
    else:
        status, text = fetch(cluster["A"], "POST", path, json.dumps(request))
    assert status == expected_status, text
    assert expected_text in text


@TRANSPORTS
def test_a_head_request_gets_no_body(cluster, fetch):
    assert fetch(cluster["A"], "HEAD", "/livez", None) == (200, "")


@TRANSPORTS
def test_a_large_json_response_arrives_whole(cluster, fetch):
    request = json.dumps({"key": b64("k0"), "range_end": b64("k1")})
    _, text = fetch(cluster["A"], "POST", "/v3/kv/range", request)
    assert len(json.loads(text)["kvs"]) == 1000


def test_grpc_over_http1_gets_an_http_error(cluster):
    with closing(cluster["A"].connect()) as connection:
        connection.request("POST", PUT, b"\0" * 5, {"Content-Type": "application/grpc"})
        response = connection.getresponse()
        assert response.status == 400
        assert b"HTTP/2" in response.read()


@pytest.mark.parametrize("content_type", ["application/grpc+proto", "Application/GRPC; x=y"])
def test_every_grpc_content_type_is_routed_to_grpc(client, content_type):
    stream = client.open(PUT, content_type)
    client.send(stream, messages.PutRequest(key=b"key"), end=True)
    assert client.status(stream) == 0


def frame(kind, payload=b"", stream=0):
    return len(payload).to_bytes(3) + struct.pack("!BBI", kind, 0, stream) + payload


@pytest.mark.parametrize("position", ["before the headers", "before the body", "after the body"])
def test_a_call_completes_after_a_graceful_goaway(client, position):
    parts = {"before the headers": client.h2.data_to_send()}
    stream = client.open(PUT)
    parts["before the body"] = client.h2.data_to_send()
    client.send(stream, messages.PutRequest(key=b"key"), end=True)
    parts["after the body"] = client.h2.data_to_send()
    parts[position] += frame(GOAWAY, bytes(8))
    client.socket.sendall(b"".join(parts.values()))
    assert client.status(stream) == 0


def test_many_streams_may_start_before_the_settings_arrive(client):
    streams = [client.start(RANGE, messages.RangeRequest(key=b"key")) for _ in range(300)]
    assert {client.status(stream) for stream in streams} == {0}


@pytest.mark.parametrize(
    "settings",
    [
        {SettingCodes.HEADER_TABLE_SIZE: 0},
        {SettingCodes.INITIAL_WINDOW_SIZE: 1000},
        {SettingCodes.MAX_FRAME_SIZE: 1 << 20},
        {SettingCodes.MAX_CONCURRENT_STREAMS: 0},
    ],
    ids=str,
)
def test_the_settings_of_a_client_are_followed(client, settings):
    client.h2.update_settings(settings)
    client.h2.ping(b"settings")
    client.wait(lambda: any(isinstance(it, events.PingAckReceived) for it in client.events))
    request = messages.RangeRequest(key=b"k0", range_end=b"k1")
    assert len(client.call(RANGE, request, messages.RangeResponse).kvs) == 1000


def test_a_response_continues_when_settings_open_a_closed_window(client):
    client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 0})
    stream = client.start(PUT, messages.PutRequest(key=b"key"))
    client.wait(lambda: client.headers[stream])
    client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 1000})
    assert client.status(stream) == 0


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (frame(SETTINGS, b"odd"), ErrorCodes.FRAME_SIZE_ERROR),
        (
            frame(SETTINGS, struct.pack("!HI", SettingCodes.ENABLE_PUSH, 2)),
            ErrorCodes.PROTOCOL_ERROR,
        ),
        (
            frame(SETTINGS, struct.pack("!HI", SettingCodes.INITIAL_WINDOW_SIZE, 1 << 31)),
            ErrorCodes.FLOW_CONTROL_ERROR,
        ),
        (frame(GOAWAY, bytes(8), stream=1), ErrorCodes.PROTOCOL_ERROR),
        (frame(DATA, bytes(20_000), stream=1)[:100], ErrorCodes.FRAME_SIZE_ERROR),
    ],
    ids=["length of settings", "push", "window", "goaway on a stream", "frame size"],
)
def test_an_invalid_frame_gets_a_goaway_with_its_error_code(client, data, code):
    client.flush()
    client.socket.sendall(data)
    received = b""
    while more := client.socket.recv(1 << 16):
        received += more
    # Section 5.4 allows PROTOCOL_ERROR in place of a more specific code.
    assert client.h2.receive_data(received)[-1].error_code in (code, ErrorCodes.PROTOCOL_ERROR)


def test_a_malformed_http1_request_gets_an_error(cluster):
    connection = cluster["A"].connect()
    connection.connect()
    with closing(connection):
        connection.sock.sendall(b"nonsense\r\n\r\n")
        assert connection.sock.recv(1 << 16).startswith(b"HTTP/1.1 400")
