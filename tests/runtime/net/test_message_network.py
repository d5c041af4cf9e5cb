"""The whole runtime on a `MessageNetwork`. All waits are in virtual time."""

import asyncio
import errno
import os
import re
import socket
import ssl
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from paxos import MisuseError, blocking, cli
from paxos._engine.replication.streams import SILENCE_TIMEOUT, WINDOW_BYTES, Stall
from paxos.cli._client.commands import change_members
from paxos.objects import ObjectCluster, connect, join
from paxos.runtime import (
    AddressTakenError,
    LogClient,
    Member,
    MessageNetwork,
    RefusedError,
    TLSFiles,
    UnreachableError,
    log_status,
    read_cluster_file,
    serve_log,
    write_cluster_file,
)
from paxos.runtime._config.network import SENDER
from paxos.runtime._config.tokens import Access
from paxos.runtime._message_network.network import endpoint_of
from paxos.runtime._message_network.send_failures import SMALL_PACKETS_PERIOD, SendFailures
from paxos.runtime._message_network.transport import MAX_QUEUED_PACKETS, Mailbox
from paxos.store import open_log_store
from runtime.event_loop import connection, in_event_loop, until
from runtime.faulty_network import Faults, FaultyBroker, FaultyCluster
from runtime.log_loopback import Ledger
from variants import first_quick

SEED = int(os.environ.get("PAXOS_SEED", "0"))
FILES = TLSFiles(Path("ca"), Path("certificate"), Path("key"))


def settings_in(directory, nodes="ABC", more=""):
    sections = "".join(f"[nodes.{node}]\n" for node in nodes)
    (directory / "cluster.toml").write_text(f'cluster = "shop"\nmode = "log"\n{sections}{more}')
    return read_cluster_file(directory / "cluster.toml")


def unplugged(name="A"):
    return MessageNetwork(name, lambda recipient, data: None)


def new_broker(**faults):
    return FaultyBroker(Random(SEED), Faults(**faults))


@asynccontextmanager
async def joined(settings, network_of, nodes="ABC"):
    opened = {}
    must_stop = asyncio.Event()

    async def run(node):
        async with join(settings.source, node, network=network_of(node)) as opened[node]:
            await must_stop.wait()

    async with asyncio.TaskGroup() as tasks:
        for node in nodes:
            tasks.create_task(run(node))
        await until(lambda: len(opened) == len(nodes))
        yield opened
        must_stop.set()


@in_event_loop
async def test_a_cluster_bootstraps_and_serves_without_a_socket(tmp_path, monkeypatch):
    monkeypatch.setattr(socket, "socket", None)
    async with joined(settings_in(tmp_path), new_broker().network) as nodes:
        assert [await node.counter("n").add() for node in nodes.values()] == [1, 2, 3]
        assert not asyncio.get_running_loop().network.listeners


@pytest.mark.parametrize("seed", [SEED, SEED + 1])
@in_event_loop
async def test_each_write_counts_once_while_leaders_crash_on_a_faulty_network(seed):
    async with FaultyCluster(seed=seed, faults=Faults(0.03, 0.03, 0.03, 0.03, 200)) as cluster:
        counter = cluster.counter("n")
        for _ in range(2):
            leader = await cluster.leader()
            writes = asyncio.gather(*[counter.add() for _ in range(20)])
            await cluster.crash(leader)
            await writes
            await cluster.start(leader)
        assert await counter.get() == 40


@pytest.mark.long
@pytest.mark.parametrize("loss", [0, 0.001])
@in_event_loop
async def test_a_new_member_gets_a_snapshot_of_20_mb_in_messages_of_1200_bytes(tmp_path, loss):
    broker = new_broker(drop=loss, max_message_bytes=1200)
    rng = Random(SEED)
    values = {key: rng.randbytes(256 << 10) for key in range(80)}
    limits = "[limits]\nsnapshot_entries = 100\n"
    async with joined(settings_in(tmp_path, more=limits), new_broker().network) as nodes:
        for key, value in values.items():
            await nodes["A"].dict[int, bytes]("values").set(key, value)
        stored_below = nodes["A"].server.status().chosen_below + 1
        filler = nodes["A"].dict[int, bytes]("filler")
        while any(node.server._store.first_kept <= stored_below for node in nodes.values()):
            await filler.set(0, values[0])  # until only snapshots have the values
    async with joined(settings_in(tmp_path, more=limits), broker.network) as nodes:
        values[0] = rng.randbytes(256 << 10)
        async with connect(tmp_path / "cluster.toml", network=broker.network("client")) as client:
            await client.dict[int, bytes]("values").set(0, values[0])
        settings = settings_in(tmp_path, "ABCD", f"joins = true\n{limits}")
        async with joined(settings, broker.network, "D") as new:
            await change_members(broker.settings(settings, "operator"), 60, add=["D"], remove=[])
            await new["D"].server.read_barrier()
            assert new["D"].server._store.first_kept > stored_below
            async with new["D"].server.client(pinned=True) as local:
                copy = ObjectCluster(settings, local).dict[int, bytes]("values")
                assert {key: await copy.get(key, stale=True) for key in values} == values
    assert broker.bytes_to["D"] > 20e6
    assert broker.counts["oversized"] == 0
    assert bool(broker.counts["drop"]) == bool(loss)


@in_event_loop
async def test_a_replay_of_everything_after_a_restart_opens_no_connection(tmp_path):
    settings = settings_in(tmp_path, "A")
    broker = new_broker()
    async with (
        joined(settings, broker.network, "A"),
        connect(settings, network=broker.network("client")) as client,
    ):
        await client.counter("n").add()
        history = broker.history["A"][:]
    network = broker.network("A")
    async with join(settings.source, "A", network=network) as node:
        broker.replay("A", history)
        assert await node.counter("n").get() == 1
        assert not endpoint_of(network)._transports


@in_event_loop
async def test_an_idle_client_keeps_its_connection_and_a_vanished_one_loses_it(tmp_path):
    settings = settings_in(tmp_path, "A")
    broker = new_broker()
    async with (
        joined(settings, broker.network, "A") as nodes,
        LogClient(settings, network=broker.network("client")) as client,
    ):
        await nodes["A"].counter("n").add()
        connections = nodes["A"].server.world._connections._open
        await client.status()
        (idle,) = [it for it in connections if it.transport.get_extra_info(SENDER)]
        await asyncio.sleep(2 * SILENCE_TIMEOUT)
        assert idle.is_open
        broker.faults = Faults(drop=1)
        await until(lambda: idle not in connections, SILENCE_TIMEOUT + 1)


@pytest.mark.long
@in_event_loop
async def test_a_node_that_is_silent_for_a_minute_is_sent_little_more_than_a_window():
    async with FaultyCluster(faults=Faults()) as cluster:
        values = cluster.dict[int, bytes]("values")
        await values.set(0, b"")
        silent = min({*"ABC"} - {await cluster.leader()})
        cluster.cut(silent)
        cluster.broker.bytes_to.clear()
        for second in range(60):
            await values.set(0, second.to_bytes(200_000))
            await asyncio.sleep(1)
        assert cluster.broker.bytes_to[silent] < WINDOW_BYTES + 50_000


@in_event_loop
async def test_a_client_soon_passes_over_a_dead_node(tmp_path):
    broker = new_broker()
    async with joined(settings_in(tmp_path, "A"), broker.network, "A"):
        both = settings_in(tmp_path, "AB")
        async with LogClient(both, node_id="B", network=broker.network("client")) as client:
            assert (await client.status(timeout=0.5)).node_id == "A"


@in_event_loop
async def test_a_client_reaches_a_node_whose_round_trip_takes_a_second(tmp_path):
    settings = settings_in(tmp_path, "A")
    broker = new_broker(latency=0.5)
    async with (
        joined(settings, broker.network, "A"),
        connect(settings, network=broker.network("client")) as client,
    ):
        assert await client.counter("n").add() == 1


@in_event_loop
async def test_a_node_is_refused_if_the_network_names_another_sender(tmp_path, caplog):
    settings = settings_in(tmp_path, "AB")
    async with joined(settings, new_broker().network, "AB"):
        pass
    networks = {
        "A": MessageNetwork("A", lambda _, data: networks["B"].deliver("A", data)),
        "B": MessageNetwork("B", lambda _, data: networks["A"].deliver("web", data)),
    }
    async with joined(settings, networks.get, "AB"):
        await until(lambda: "A refuses B: its messages come from 'web'" in caplog.text)


@in_event_loop
async def test_a_member_cannot_get_an_address_that_the_network_does_not_reach(tmp_path):
    async with joined(settings_in(tmp_path, "A"), new_broker().network, "A") as nodes:
        for address in "127.0.0.1:1", "@B", "":
            with pytest.raises(RefusedError, match="must be @A"):
                await nodes["A"].client.change_members([Member("A", "", address)])


@in_event_loop
async def test_a_cluster_moves_from_tcp_with_its_data(tmp_path):
    nodes_on_tcp = '[nodes.A]\naddress = "127.0.0.1:1"\n[nodes.B]\naddress = "127.0.0.1:2"'
    settings = settings_in(tmp_path, "", nodes_on_tcp)
    async with joined(settings, lambda _: None, "AB") as nodes:
        await nodes["A"].counter("n").add()
    broker = new_broker()
    async with joined(settings, broker.network, "AB") as nodes:
        assert await nodes["B"].counter("n").add() == 2
        operator = broker.settings(settings, "operator")
        members = await change_members(operator, 10, add=[], remove=[], move=["A", "B"])
        assert [member.address for member in members] == ["@A", "@B"]


@in_event_loop
async def test_health_checks_are_served_at_an_offset_from_bind(tmp_path):
    settings = settings_in(tmp_path, "A", 'bind = "127.0.0.1:1"\n[http]')
    async with (
        joined(settings, new_broker().network, "A"),
        connection("127.0.0.1", 1001) as (reader, writer),
    ):
        writer.write(b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n")
        assert b" 200 " in await reader.readline()


@in_event_loop
async def test_the_error_of_an_unreachable_node_quotes_that_of_send(tmp_path):
    network = MessageNetwork("client", lambda recipient, _: {}[recipient])
    with pytest.raises(UnreachableError, match=r"`send` raised KeyError\('A'\)"):
        await log_status(settings_in(tmp_path), "A", network=network)
    assert network.failed_sends


def limited(broker, limit, *, raises):
    """Return networks that claim the default size, but carry only `limit` bytes."""

    def network_of(name):
        network = broker.network(name)
        send = endpoint_of(network).send

        def send_if_small(recipient, data):
            if len(data) <= limit:
                send(recipient, data)
            elif raises:
                raise OSError(errno.EMSGSIZE, "Message too long")

        endpoint_of(network).send = send_if_small
        return network

    return network_of


@pytest.mark.parametrize(
    ("limit", "raises"),
    [
        (8000, True),
        *[pytest.param(*each, marks=pytest.mark.long) for each in [(1400, False), (500, True)]],
    ],
)
@in_event_loop
async def test_large_values_pass_a_network_that_carries_less_than_it_claims(
    tmp_path, caplog, limit, raises
):
    settings = settings_in(tmp_path)
    network_of = limited(new_broker(), limit, raises=raises)
    value = Random(SEED).randbytes(50_000)
    async with (
        joined(settings, network_of) as nodes,
        connect(settings, network=network_of("client"), timeout=30) as client,
    ):
        await client.dict[int, bytes]("values").set(0, value)
        for node in nodes.values():
            await node.server.read_barrier(timeout=30)
            assert await node.dict[int, bytes]("values").get(0, stale=True) == value
    assert ("Message too long" if raises else "`send` raised nothing") in caplog.text
    assert "Set max_message_bytes" in caplog.text


@pytest.mark.parametrize("sender", ["client", "A"])
@pytest.mark.parametrize(
    "layout", first_quick([(0.6, 0.3), (0.45, 0.3), (1, 0.3), (3, 1), (0.001, 0.1)]), ids=str
)
@in_event_loop
async def test_packets_shrink_although_the_client_hangs_up_first(tmp_path, caplog, sender, layout):
    round_trip, window = layout
    settings = settings_in(tmp_path, "A", f"[timing]\nwindow = {window}")
    network_of = limited(new_broker(latency=round_trip / 2), 8000, raises=False)
    async with (
        joined(settings, network_of, "A") as nodes,
        connect(settings, network=network_of("client"), timeout=max(10, 30 * round_trip)) as client,
    ):
        writer, reader = (client, nodes["A"]) if sender == "client" else (nodes["A"], client)
        await writer.dict[int, bytes]("values").set(0, bytes(20_000))
        assert await reader.dict[int, bytes]("values").get(0) == bytes(20_000)
    assert f"{sender} cannot get a message" in caplog.text


@in_event_loop
async def test_the_metrics_name_the_error_that_stalls_a_connection(tmp_path):
    settings = settings_in(tmp_path, "A", 'bind = "127.0.0.1:1"\n[http]')
    network_of = limited(new_broker(), 8000, raises=True)
    async with (
        joined(settings, network_of, "A") as nodes,
        connect(settings, network=network_of("client")) as client,
    ):
        await nodes["A"].dict[int, bytes]("values").set(0, bytes(20_000))
        await client.dict[int, bytes]("values").get(0)
        async with connection("127.0.0.1", 1001) as (reader, writer):
            writer.write(b"GET /metrics HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
            page = (await reader.read()).decode()
    assert re.search(r'paxos_network_stalls_total\{error="OSError"\} [1-9]', page)
    assert "paxos_network_failed_sends_total 0.0" not in page


@in_event_loop
async def test_a_connection_whose_every_send_fails_is_reported(tmp_path, caplog):
    settings = settings_in(tmp_path, "A")
    broker = new_broker()
    network = broker.network("client")
    async with (
        joined(settings, broker.network, "A"),
        LogClient(settings, network=network) as client,
    ):
        await client.status()
        endpoint_of(network).send = lambda *_: 1 / 0
        await until(lambda: "through to A: `send` raised ZeroDivisionError" in caplog.text, 10)


def test_the_full_size_is_tried_again_later():
    failures = SendFailures("A", 65536)
    failures.stalled("B", Stall(9000, 1200), now=0)
    assert [failures.packet_bytes(now) for now in (1, SMALL_PACKETS_PERIOD)] == [1200, 65536]


@pytest.mark.parametrize("round_trip", first_quick([0.001, 0.01, 0.04]))
@in_event_loop
async def test_three_idle_nodes_send_at_most_70_messages_a_second(tmp_path, round_trip):
    broker = new_broker(latency=round_trip / 2)
    async with joined(settings_in(tmp_path), broker.network):
        await asyncio.sleep(4)
        broker.counts.clear()
        await asyncio.sleep(10)
        assert broker.counts["sent"] <= 700


@pytest.mark.parametrize("round_trip", first_quick([0.051, 0.04, 0.08]))
@in_event_loop
async def test_an_idle_leader_survives_a_lost_round_of_heartbeats(tmp_path, round_trip):
    """The repair takes two intervals and two round trips, which limits the idle interval."""
    broker = new_broker(latency=round_trip / 2)
    async with joined(settings_in(tmp_path), broker.network) as nodes:
        await asyncio.sleep(4)
        leader = next(name for name, node in nodes.items() if node.server.leads)
        server = nodes[leader].server
        elections = server.stats.leaders
        endpoint = server.world.peers.network
        send = endpoint.send
        unlucky = nodes.keys() - {leader}

        def lose_one_heartbeat(recipient, data):
            if recipient in unlucky and len(data) > 70:  # probes and reports are smaller
                unlucky.remove(recipient)
            else:
                send(recipient, data)

        endpoint.send = lose_one_heartbeat
        await asyncio.sleep(2)
        assert (unlucky, server.stats.leaders) == (set(), elections)


def test_garbage_is_counted_and_rarely_logged(caplog):
    network = unplugged()
    for garbage in [b"", "text", None, bytearray(100), bytes(1 << 17)] * 20:
        network.deliver("B", garbage)
    assert (network.malformed_messages, len(caplog.records)) == (100, 7)


@in_event_loop
async def test_the_messages_that_wait_for_a_busy_loop_are_bounded():
    handled = []
    mailbox = Mailbox(handled.extend)
    for number in range(2 * MAX_QUEUED_PACKETS):
        mailbox.put(number)
    await until(lambda: handled)
    assert handled == list(range(MAX_QUEUED_PACKETS))


def test_a_blocking_node_and_client_share_a_network_that_has_no_route_to_itself(tmp_path):
    file = settings_in(tmp_path, "A").source
    network = unplugged()
    with (
        blocking.join(file, "A", network=network) as node,
        blocking.connect(file, network=network) as client,
    ):
        assert [node.counter("n").add(), client.counter("n").add()] == [1, 2]


@in_event_loop
async def test_a_node_that_waits_for_new_members_sends_nothing_to_itself(tmp_path):
    broker = new_broker()
    async with joined(settings_in(tmp_path, "A"), broker.network, "A") as nodes:
        await nodes["A"].client.change_members([Member("A", "", "@A")], wait=True)
    assert broker.bytes_to["A"] == 0


def test_a_restore_on_a_network_ignores_the_addresses_in_the_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    file = settings_in(tmp_path, "A", 'address = "127.0.0.1:1"').source
    network = unplugged()
    with blocking.join(file, "A", network=network) as node:
        node.counter("n").add()
        assert cli.main(["backup", "shop.backup"], network=network) == 0
    file.write_text(file.read_text().replace("shop", "shop2"))
    assert cli.main(["restore", "shop.backup", "--node", "A", "new"], network=network) == 0
    with blocking.join(file, "A", data_dir="new", network=network):
        pass
    with open_log_store("new", cluster="shop2", node_id="A") as store:
        assert [member.address for member in store.state.configurations.members] == ["@A"]


def entry_points(settings, data_dir, **options):
    return [
        lambda: join(settings, "A", data_dir=data_dir, **options),
        lambda: connect(settings, **options),
        lambda: serve_log(settings, data_dir, Ledger, node_id="A", **options),
        lambda: LogClient(settings, **options),
    ]


async def assert_refused(openers, reason):
    for opener in openers:
        with pytest.raises(MisuseError, match=reason):
            async with opener():
                pass


@in_event_loop
async def test_a_missing_address_is_an_error_on_tcp(tmp_path):
    openers = entry_points(settings_in(tmp_path), tmp_path / "A")
    await assert_refused(openers, r"\[nodes.A\], `address` is missing")
    assert not (tmp_path / "A").exists()


@in_event_loop
async def test_tls_access_control_and_tokens_are_refused(tmp_path):
    plain = settings_in(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    openers = entry_points(plain, tmp_path, network=unplugged(), tls=context)[2:]
    for secured in (
        replace(plain, tls=FILES),
        replace(plain, tls=FILES, access=Access(Path("ca"), Path("revoked"))),
        replace(plain, token_context=context),
    ):
        openers += entry_points(secured, tmp_path, network=unplugged())
    await assert_refused(openers, "cannot check certificates or roles")


@in_event_loop
async def test_a_node_needs_an_unused_network_with_its_own_name(tmp_path):
    file = settings_in(tmp_path, "A").source
    await assert_refused([lambda: join(file, "A", network=unplugged("B"))], "network of 'B'")
    network = unplugged()
    async with join(file, "A", network=network):
        with pytest.raises(AddressTakenError, match="A already runs"):
            async with join(file, "A", data_dir=tmp_path / "other", network=network):
                pass


def test_a_network_that_another_process_has_used_is_refused(tmp_path, monkeypatch):
    inherited = LogClient(settings_in(tmp_path), network=unplugged())._cluster
    monkeypatch.setattr(os, "getpid", lambda: 0)
    with pytest.raises(MisuseError, match="after a fork"):
        LogClient(inherited)


def test_a_network_that_was_created_before_a_fork_gets_one_warning(tmp_path, monkeypatch, caplog):
    network = unplugged()
    monkeypatch.setattr(os, "getpid", lambda: 0)
    for _ in range(2):
        LogClient(settings_in(tmp_path), network=network)
    assert caplog.text.count("created before this process was forked") == 1


@pytest.mark.parametrize(
    ("mistake", "advice"),
    [
        (lambda: MessageNetwork(b"A", print), "node ID"),
        (lambda: MessageNetwork("A", asyncio.sleep), "plain function"),
        (lambda: MessageNetwork("A", print, max_message_bytes=127), "at least 128"),
        (lambda: unplugged().deliver(b"B", b""), "decode it"),
        (lambda: blocking.connect("paxos://127.0.0.1:1/a", network=unplugged()), "cluster file"),
        (lambda: blocking.connect("paxos://127.0.0.1:1/a", network=print), "a MessageNetwork"),
    ],
)
def test_a_mistaken_argument_gets_advice(mistake, advice):
    with pytest.raises(MisuseError, match=advice):
        mistake()


@pytest.mark.parametrize(
    ("more", "advice"),
    [
        ('address = "127.0.0.1:1"', "omit the addresses of all"),
        ('address = "@C"', "not an address"),
        ("[http]", "set bind"),
        ("[nodes.d.example]", "needs quotes"),
    ],
)
def test_a_mistake_in_a_file_without_addresses_gets_advice(tmp_path, more, advice):
    with pytest.raises(MisuseError, match=advice):
        settings_in(tmp_path, more=more)


def test_a_file_without_addresses_can_be_written(tmp_path):
    settings = settings_in(tmp_path)
    write_cluster_file(tmp_path / "copy.toml", settings)
    assert read_cluster_file(tmp_path / "copy.toml") == settings
