"""`/livez`, `/readyz` and `/metrics`, including invalid HTTP requests."""

from __future__ import annotations

import asyncio
import select
import shutil
import socket
import sys
import time
from collections.abc import Generator
from contextlib import AsyncExitStack, ExitStack, suppress
from pathlib import Path

import pytest
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from docs.pages import code_in, tables
from paxos.durable.errors import DiskError
from paxos.errors import FaultError, MisuseError
from paxos.runtime import AddressTakenError, LogServer, create_store, serve_log
from paxos.runtime._config.cluster_file import HTTP
from paxos.runtime._metrics import health
from paxos.runtime._metrics.prometheus import Metrics
from runtime.event_loop import connection, in_event_loop, on_real_sockets, until
from runtime.log_loopback import Ledger, LogLoopback, leader_of, log_loopback, put_on_slow_disks

BESIDE = HTTP("127.0.0.2" if sys.platform == "linux" else "::1", 0)
"""Another host of this machine, where the ports of the nodes are free."""

NO_LEADER = "the node is not following a leader that receives its votes"


@pytest.fixture
def three(tmp_path: Path) -> Generator[LogLoopback]:
    """A log of A, B and C, with [http]."""
    with log_loopback(tmp_path, "ABC") as made:
        yield made.with_cluster(http=BESIDE)


@pytest.fixture
def one(log_of_one: LogLoopback) -> LogLoopback:
    """A log of A alone, with [http]."""
    return log_of_one.with_cluster(http=BESIDE)


def where(made: LogLoopback, node_id: str = "A") -> tuple[str, int]:
    address = BESIDE.at(made.cluster.addresses[node_id])
    return address.host, address.port


async def say(made: LogLoopback, said: bytes, node_id: str = "A") -> bytes:
    """Send this, and return all that comes back."""
    async with connection(*where(made, node_id)) as (reader, writer):
        writer.write(said)
        return await reader.read()


async def get(made: LogLoopback, path: str, node_id: str = "A") -> tuple[int, str]:
    """The status and the body of a page."""
    answer = await say(made, f"GET {path} HTTP/1.1\r\nHost: a\r\n\r\n".encode(), node_id)
    head, _, body = answer.decode().partition("\r\n\r\n")
    return int(head.split()[1]), body


async def figures(made: LogLoopback, node_id: str = "A") -> dict[str, float]:
    """All samples without labels, by name, as a parser of Prometheus reads them."""
    status, body = await get(made, "/metrics", node_id)
    assert status == 200
    families = text_string_to_metric_families(body)
    return {each.name: each.value for one in families for each in one.samples if not each.labels}


def is_ready(server: LogServer) -> bool:
    return not server.not_ready_reason()


# What the pages say.


@in_event_loop
async def test_all_nodes_of_a_cluster_that_works_are_ready(three: LogLoopback) -> None:
    async with three.serving("ABC") as servers:
        await until(lambda: all(map(is_ready, servers.values())))
        for node_id in "ABC":
            assert await get(three, "/livez", node_id) == (200, "ok\n")
            assert await get(three, "/readyz", node_id) == (200, "ok\n")


@in_event_loop
async def test_a_node_without_a_quorum_is_live_but_not_ready(three: LogLoopback) -> None:
    async with three.serve("A"):
        assert await get(three, "/livez") == (200, "ok\n")
        assert await get(three, "/readyz") == (503, f"{NO_LEADER}\n")


@in_event_loop
async def test_a_node_that_has_lost_its_quorum_is_live_but_not_ready(three: LogLoopback) -> None:
    async with three.serve("A") as left, AsyncExitStack() as others:
        for node_id in "BC":
            await others.enter_async_context(three.serve(node_id))
        await until(lambda: is_ready(left))
        await others.aclose()
        await until(lambda: not is_ready(left))
        assert await get(three, "/livez") == (200, "ok\n")
        assert (await get(three, "/readyz"))[0] == 503


@in_event_loop
async def test_a_node_with_a_hung_disk_is_live_but_not_ready(
    three: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    disks = put_on_slow_disks(monkeypatch)
    async with three.serving("ABC") as servers, three.client() as client:
        await until(lambda: all(map(is_ready, servers.values())))
        with disks["B"].hanging():
            await client.call(Ledger.add.call("tea"))
            await until(lambda: "disk" in servers["B"].not_ready_reason())
            assert await get(three, "/livez", "B") == (200, "ok\n")
            assert await get(three, "/readyz", "B") == (503, "the node's disk is hung\n")
            assert (await figures(three, "B"))["paxos_disk_hangs"] == 1
        await until(lambda: is_ready(servers["B"]))


@pytest.mark.long
@in_event_loop
async def test_a_node_refused_by_its_peers_is_live_but_not_ready(
    three: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    async with three.serving("ABC") as servers:
        await until(lambda: all(map(is_ready, servers.values())))
    shutil.rmtree(three.data_dir("C"))
    create_store(three.cluster, "C", three.data_dir("C"), new_incarnation=lambda: "another disk")
    async with three.serving("AB") as servers, three.serve("C") as refused:
        await until(lambda: all(map(is_ready, servers.values())))
        await until(lambda: "the peer rejected this node" in caplog.text)
        await until(lambda: "second cluster" in refused.not_ready_reason())
        assert await get(three, "/livez", "C") == (200, "ok\n")
        assert (await get(three, "/readyz", "C"))[0] == 503


@in_event_loop
async def test_a_stopped_node_reports_the_reason(
    one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    disks = put_on_slow_disks(monkeypatch)
    with suppress(FaultError):
        async with one.serving("A") as servers:
            disks["A"].error = DiskError(one.data_dir("A"), "sync failed")
            with suppress(asyncio.CancelledError):
                async with one.client() as client:
                    await client.call(Ledger.add.call("tea"))
            with pytest.raises(DiskError):
                servers["A"].not_ready_reason()
            for path in ("/livez", "/readyz", "/metrics"):
                status, why = await get(one, path)
                assert (status, "sync failed" in why) == (503, True)


@in_event_loop
async def test_a_recovering_node_is_live_but_not_ready(one: LogLoopback) -> None:
    async with health.serve_health(one.cluster, "A"):
        assert await get(one, "/livez") == (200, "ok\n")
        assert await get(one, "/readyz") == (503, "the node is starting\n")
        assert await get(one, "/metrics") == (503, "the node is starting\n")


@in_event_loop
async def test_a_bootstrapping_node_is_live_but_not_ready(
    three: LogLoopback,
) -> None:
    shutil.rmtree(three.data_dir("A"))

    async def wait_for_others() -> None:
        async with serve_log(three.cluster, three.data_dir("A"), Ledger, node_id="A"):
            pytest.fail("it began without the others")

    waiting = asyncio.create_task(wait_for_others())
    status = 0
    while status != 200:
        with suppress(ConnectionRefusedError):  # it does not listen yet
            status, _ = await get(three, "/metrics")
    exported = await figures(three, "A")
    assert exported["paxos_node_starting"] == 1
    assert exported["paxos_node_ready"] == 0
    assert await get(three, "/livez") == (200, "ok\n")
    assert await get(three, "/readyz") == (503, "the node is starting\n")
    waiting.cancel()
    with suppress(asyncio.CancelledError):
        await waiting


# Figures.


@in_event_loop
async def test_metrics_reflect_what_has_happened(three: LogLoopback) -> None:
    async with three.serving("ABC") as servers, three.client() as client:
        for _ in range(5):
            await client.call(Ledger.add.call("tea"))
        await until(lambda: all(map(is_ready, servers.values())))
        leader = str(leader_of(servers))
        told = await figures(three, leader)
        assert told["paxos_leads"] == told["paxos_has_leader"] == told["paxos_node_ready"] == 1
        assert told["paxos_members"] == 3
        assert told["paxos_commands_total"] >= 5
        assert told["paxos_commit_duration_seconds_count"] >= 5
        assert told["paxos_heartbeat_duration_seconds_count"] > 0
        assert told["paxos_disk_sync_duration_seconds_count"] >= 5
        assert 0 < told["paxos_disk_free_bytes"] <= told["paxos_disk_size_bytes"]
        assert told["paxos_lag_slots"] == 0
        assert told["paxos_node_starting"] == 0
        assert told["paxos_queue_delay_seconds"] == 0
        assert told["paxos_election_timeout_seconds"] >= three.cluster.timing.window
        follower = await figures(three, min(servers.keys() - {leader}))
        assert (follower["paxos_leads"], follower["paxos_has_leader"]) == (0, 1)
        assert follower["paxos_leader_changes_total"] == 1


@pytest.mark.parametrize(
    "header",
    [
        "Host: a",
        "Accept: text/plain;version=0.0.4",
        "Accept: */*",
        "X-Accept: application/openmetrics-text",
        "Accept: application/openmetrics-text;version=1.0.0\n.0",
    ],
)
@in_event_loop
async def test_the_classic_format_is_the_default(one: LogLoopback, header: str) -> None:
    async with one.serve("A"):
        answer = await say(one, f"GET /metrics HTTP/1.1\r\n{header}\r\n\r\n".encode())
    assert b"\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\n" in answer


@in_event_loop
async def test_a_scraper_that_asks_for_openmetrics_can_parse_them(three: LogLoopback) -> None:
    accept = b"accept: image/png\r\nACCEPT: application/openmetrics-text;version=1.0.0"
    async with three.serving("ABC") as servers:
        await until(lambda: all(map(is_ready, servers.values())))
        answer = await say(three, b"GET /metrics HTTP/1.1\r\n" + accept + b"\r\n\r\n")
    head, _, body = answer.decode().partition("\r\n\r\n")
    assert "Content-Type: application/openmetrics-text; version=1.0.0" in head
    families = openmetrics.text_string_to_metric_families(body)
    assert "paxos_commit_duration_seconds" in [family.name for family in families]


@in_event_loop
async def test_a_member_that_is_down_is_reported(three: LogLoopback) -> None:
    async with three.serving("AB") as servers:
        await until(lambda: all(map(is_ready, servers.values())))
        _, body = await get(three, "/metrics")
        assert 'paxos_peer_connected{peer="B"} 1.0' in body
        assert 'paxos_peer_connected{peer="C"} 0.0' in body


@in_event_loop
async def test_the_round_trip_is_reported_for_each_connected_peer(three: LogLoopback) -> None:
    async with three.serving("AB") as servers:
        await until(lambda: "B" in servers["A"].round_trips)
        _, body = await get(three, "/metrics")
    assert 'paxos_peer_round_trip_seconds{peer="B"} ' in body
    assert 'paxos_peer_round_trip_seconds{peer="C"}' not in body


@in_event_loop
async def test_the_documented_metrics_match_those_of_a_node(one: LogLoopback) -> None:
    async with one.serving("A"):
        _, body = await get(one, "/metrics")
    exported = {each.name: each.type for each in text_string_to_metric_families(body)}
    rows = tables("reference/metrics.md")["Metrics"]
    documented = {name.removesuffix("_total") for row in rows for name in code_in(row[0])}
    only_with_tls = {"paxos_certificate_end_timestamp_seconds"}
    own = {name for name in exported if name.startswith("paxos_")}
    not_on_tcp = {"paxos_network_failed_sends", "paxos_network_stalls"}
    assert own == documented - only_with_tls - not_on_tcp
    assert "process_cpu_seconds" in exported


@pytest.mark.long
@on_real_sockets
async def test_a_scrape_is_cheap_for_a_busy_leader(one: LogLoopback) -> None:
    """Less than a hundredth of its CPU time, if Prometheus asks every 15 seconds."""
    async with one.serving("A") as servers, one.client() as client:
        for _ in range(100):
            await client.call(Ledger.add.call("tea"))
        metrics = Metrics(servers["A"], servers["A"]._monitors, one.data_dir("A"))
        began = time.thread_time()
        for _ in range(20):
            await metrics.page(accept="")
        assert (time.thread_time() - began) / 20 < 15 / 100


# Others than a program that asks for a page.


@pytest.mark.parametrize(
    ("said", "status"),
    [
        (b"GET /other HTTP/1.1\r\n\r\n", 404),
        (b"GET /livez?verbose HTTP/1.0\r\n\r\n", 200),
        (b"POST /livez HTTP/1.1\r\nContent-Length: 2\r\n\r\nhi", 405),
        (b"OPTIONS /livez HTTP/1.0\r\n\r\n", 200),
        (b"OPTIONS /readyz HTTP/1.0\r\n\r\n", 503),
        (b"OPTIONS / HTTP/1.0\r\n\r\n", 503),
        (b"OPTIONS * HTTP/1.1\r\n\r\n", 200),
        (b"GET http://a:8000/livez?x=/y HTTP/1.1\r\n\r\n", 200),
        (b"GET HTTP://[::1]:8000/readyz HTTP/1.1\r\n\r\n", 503),
        (b"GET http://livez HTTP/1.1\r\n\r\n", 404),
        (b"\r\nGET /livez HTTP/1.1\r\n\r\n", 200),
        (b"GET livez HTTP/1.1\r\n\r\n", 400),
        (b"\0\xff\r\n\r\n", 400),
        (b"GET /livez HTTP/1.1\r\nX: " + b"x" * 20_000 + b"\r\n\r\n", 431),
    ],
)
@in_event_loop
async def test_each_request_gets_its_answer(one: LogLoopback, said: bytes, status: int) -> None:
    async with health.serve_health(one.cluster, "A"):
        assert (await say(one, said)).split()[1] == str(status).encode()


@in_event_loop
async def test_a_head_request_gets_no_body(one: LogLoopback) -> None:
    async with health.serve_health(one.cluster, "A"):
        answer = await say(one, b"HEAD /livez HTTP/1.1\r\n\r\n")
        assert answer.endswith(b"\r\n\r\n")
        assert b"Content-Length: 3\r\n" in answer


@on_real_sockets
async def test_an_idle_http_connection_is_closed(
    one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(health, "TIMEOUT", 0.01)
    async with health.serve_health(one.cluster, "A"), connection(*where(one)) as (reader, writer):
        writer.write(b"GET /livez")
        with suppress(ConnectionResetError):
            assert await reader.read() == b""


@on_real_sockets
async def test_idle_connections_do_not_block_other_clients(
    one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(health, "MAX_OPEN", 1)
    async with health.serve_health(one.cluster, "A"), connection(*where(one)) as (reader, _):
        assert await get(one, "/livez") == (200, "ok\n")
        with suppress(ConnectionResetError):
            assert await reader.read() == b""


@on_real_sockets
async def test_a_burst_of_idle_connections_stays_within_the_limit(
    one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(health, "MAX_OPEN", 2)
    monkeypatch.setattr(health, "TIMEOUT", 3600)
    async with health.serve_health(one.cluster, "A"):
        with ExitStack() as stack:  # all connect before the event loop accepts the first
            idle = [stack.enter_context(socket.create_connection(where(one))) for _ in range(20)]
            await until(lambda: len(select.select(idle, [], [], 0)[0]) == 18)


@in_event_loop
async def test_a_ready_node_passes_the_default_check_of_haproxy(one: LogLoopback) -> None:
    async with one.serve("A") as server:
        await until(lambda: is_ready(server))
        answer = await say(one, b"OPTIONS / HTTP/1.0\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 200 OK\r\n")
    assert b"Allow: GET, HEAD, OPTIONS\r\n" in answer


# Settings.


@in_event_loop
async def test_without_the_library_the_error_says_what_to_install(
    one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    with pytest.raises(MisuseError, match=r"install plain-paxos\[http\], or remove the section"):
        async with one.serve("A"):
            pass


@on_real_sockets
async def test_a_port_in_use_is_reported(one: LogLoopback) -> None:
    async with health.serve_health(one.cluster, "A"):
        with pytest.raises(AddressTakenError, match="serve HTTP: A is already running, or another"):
            async with one.serve("A"):
                pass
