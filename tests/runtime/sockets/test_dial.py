"""Connections to names: several addresses, and name servers that hang."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from collections import OrderedDict, deque
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, suppress
from unittest.mock import Mock

import pytest
import uvloop

from paxos.runtime import Address
from paxos.runtime._config.secret import node_tls
from paxos.runtime._sockets import dial
from paxos.runtime._sockets.dial import (
    READ_BYTES,
    AddressRotation,
    close,
    connect,
    limit_reads,
    look_up,
    open_streams,
)
from paxos.runtime._sockets.listen import listen
from runtime.event_loop import (
    TOO_LONG,
    no_files_left_open,
    turns,
    until,
    with_threads,
)
from runtime.log_loopback import Ledger, LogLoopback
from runtime.loopback import HOST, Loopback

NAME = Address("two", 7000)

Found = list[tuple[int, int, int, str, tuple[str, int]]]


def names(monkeypatch: pytest.MonkeyPatch, answer: Callable[[str], Found]) -> None:
    """Answer look-ups of names in place of the system."""
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *_, **__: answer(host))
    monkeypatch.setattr(dial, "_answers", OrderedDict())


def found(*where: tuple[str, int]) -> Found:
    return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", each) for each in where]


@contextmanager
def silent() -> Generator[tuple[str, int]]:
    """An address at which nobody answers: its queue is full, so Linux drops what comes."""
    with ExitStack() as stack:
        deaf, *fillers = (stack.enter_context(socket.socket()) for _ in range(4))
        deaf.bind((HOST, 0))
        deaf.listen(0)
        for filler in fillers:
            filler.setblocking(False)
            filler.connect_ex(deaf.getsockname())
        yield deaf.getsockname()


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_second_address_is_tried_while_the_first_is_silent(
    run: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with asyncio.timeout(TOO_LONG):
            _, writer = await open_streams(NAME, None)
        assert writer.get_extra_info("peername") == listener.getsockname()
        writer.close()

    with silent() as nobody, socket.create_server((HOST, 0)) as listener:
        names(monkeypatch, lambda _: found(nobody, listener.getsockname()))
        run(main())


@with_threads
async def test_attempts_that_were_not_needed_leave_no_socket(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with silent() as nobody, socket.create_server((HOST, 0)) as listener, no_files_left_open():
        names(monkeypatch, lambda _: found(nobody, listener.getsockname()))
        transport, _ = await connect(asyncio.Protocol, NAME, None)
        transport.close()
        await turns(3)


@with_threads
async def test_the_error_names_all_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as first, socket.socket() as second:
        first.bind((HOST, 0))
        second.bind((HOST, 0))  # neither listens
        names(monkeypatch, lambda _: found(first.getsockname(), second.getsockname()))
        with pytest.raises(ConnectionRefusedError) as refused:
            await open_streams(NAME, None)
        assert all(str(each.getsockname()[1]) in str(refused.value) for each in (first, second))


def test_a_hung_dns_lookup_does_not_block_the_program(monkeypatch: pytest.MonkeyPatch) -> None:
    answered = threading.Event()

    def hang(_: str) -> Found:
        answered.wait(TOO_LONG)
        return found((HOST, 1))

    async def main() -> None:
        looking = [asyncio.create_task(look_up(NAME)) for _ in range(3)]
        await until(look_ups)
        for each in looking:
            each.cancel()
        await asyncio.wait(looking)

    def look_ups() -> list[threading.Thread]:
        return [each for each in threading.enumerate() if each.name == "paxos look-up"]

    for earlier in look_ups():  # another test's thread could be mistaken for this one's
        earlier.join(TOO_LONG)
    names(monkeypatch, hang)
    asyncio.run(main())
    (thread,) = look_ups()  # all three shared it, and it is still in progress
    assert thread.daemon
    answered.set()
    thread.join()


@with_threads
async def test_a_failed_lookup_is_not_cached(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked: list[str] = []

    def unknown(host: str) -> Found:
        asked.append(host)
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    names(monkeypatch, unknown)
    for _ in range(2):
        with suppress(socket.gaierror):
            await look_up(NAME)
    assert asked == ["two", "two"]


@with_threads
async def test_a_dns_lookup_succeeds_after_a_thread_shortage(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    names(monkeypatch, lambda _: found((HOST, 1)))
    with monkeypatch.context() as short:
        short.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("no new thread")))
        with pytest.raises(OSError, match="no new thread"):
            await look_up(NAME)
    assert await look_up(NAME) == found((HOST, 1))


@with_threads
async def test_a_node_binds_only_the_local_addresses_of_its_hostname(
    alone: Loopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In many containers, `localhost` has an IPv6 address, and the machine has none."""
    names(monkeypatch, lambda _: found((HOST, 1), ("192.0.2.1", 1)))
    bind = {"A": Address("localhost", alone.address("A").port)}
    listener = await listen(alone.with_cluster(binds=bind).cluster, "A", asyncio.Protocol)
    assert [each.getsockname()[0] for each in listener.sockets] == [HOST]
    listener.close()
    await listener.wait_closed()


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
@with_threads
async def test_a_wildcard_bind_listens_on_ipv4_and_ipv6(
    alone: Loopback,
) -> None:
    bind = {"A": Address("::", alone.address("A").port)}
    listener = await listen(alone.with_cluster(binds=bind).cluster, "A", asyncio.Protocol)
    assert {each.family for each in listener.sockets} == {socket.AF_INET, socket.AF_INET6}
    listener.close()
    await listener.wait_closed()


@with_threads
async def test_a_limited_transport_reads_less_than_asyncio_would():
    sizes = []

    class Reader(asyncio.Protocol):
        def connection_made(self, transport):
            limit_reads(transport)

        def data_received(self, data):
            sizes.append(len(data))

    near, far = socket.socketpair()
    with far:
        far.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * READ_BYTES)
        far.sendall(bytes(READ_BYTES + 1))
        transport, _ = await asyncio.get_running_loop().create_connection(Reader, sock=near)
        await until(lambda: sum(sizes) > READ_BYTES)
        transport.abort()
    assert sizes == [READ_BYTES, 1]


@pytest.mark.parametrize("resolver_rotates", [False, True])
@with_threads
async def test_each_client_tries_all_addresses_of_a_name_in_turn(
    monkeypatch: pytest.MonkeyPatch, resolver_rotates: bool
) -> None:
    with ExitStack() as stack:
        frozen = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(3)]
        records = deque(server.getsockname() for server in frozen)
        names(monkeypatch, lambda _: found(*records))
        reached = {AddressRotation(): [] for _ in range(3)}
        for _ in range(6):
            for rotation, addresses in reached.items():
                transport, _ = await connect(asyncio.Protocol, NAME, None, rotation)
                addresses.append(transport.get_extra_info("peername"))
                transport.close()
                if resolver_rotates:
                    records.rotate()
        await turns(3)
    for addresses in reached.values():
        assert sorted(addresses[:3]) == sorted(records)
        assert addresses[3:] == addresses[:3]


@pytest.mark.long
@with_threads
async def test_a_client_gets_past_a_frozen_node_behind_a_shared_name(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with log_of_one.serving("A"):
        with socket.create_server((HOST, 0)) as frozen:
            healthy = log_of_one.cluster.addresses["A"]
            names(monkeypatch, lambda _: found(frozen.getsockname(), (HOST, healthy.port)))
            async with log_of_one.with_cluster(addresses={"A": NAME}).client() as client:
                assert await client.call(Ledger.add.call("tea"), timeout=TOO_LONG) == 1


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("remote_end", ["reads", "resets", "hangs"])
def test_a_connection_with_unsent_data_closes_without_an_error(
    run: Callable[..., None], remote_end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dial, "CLOSE_TIMEOUT", 0.01 if remote_end == "hangs" else TOO_LONG)

    async def main() -> None:
        loop = asyncio.get_running_loop()
        _, writer = await open_streams(Address(*listener.getsockname()), None)
        sock = writer.get_extra_info("socket")
        with listener.accept()[0] as remote:
            remote.setblocking(False)
            while not writer.transport.get_write_buffer_size():
                writer.write(bytes(1 << 20))
            closing = asyncio.create_task(close(writer))
            await asyncio.sleep(0)
            if remote_end == "resets":
                remote.close()
            while remote_end == "reads" and await loop.sock_recv(remote, 1 << 20):
                pass
            await closing
        await turns(3)
        assert sock.fileno() == -1

    with socket.create_server((HOST, 0)) as listener:
        run(main())


def test_uvloop_logs_nothing_if_a_connect_is_canceled_as_its_tls_handshake_ends(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    tls = node_tls(("0123456789abcdef" * 2,), "A")
    wrap_bio = tls.connecting.wrap_bio

    async def main() -> None:
        def answer_and_cancel(incoming, outgoing, **options) -> ssl.SSLObject:
            """The peer's answer arrives before the loop's next iteration, as on a busy host."""
            answer = ssl.MemoryBIO()
            ours = wrap_bio(incoming, outgoing, **options)
            for side in ours, tls.listening.wrap_bio(outgoing, answer, server_side=True):
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
            sockets.enter_context(listener.accept()[0]).sendall(answer.read())
            connecting.cancel()
            return ours

        monkeypatch.setattr(tls.connecting, "wrap_bio", answer_and_cancel)
        address = Address(*listener.getsockname())
        connecting = asyncio.create_task(connect(asyncio.Protocol, address, tls.connecting))
        with pytest.raises(asyncio.CancelledError):
            await connecting
        await turns(3)

    with socket.create_server((HOST, 0)) as listener, ExitStack() as sockets:
        uvloop.run(main())
    assert caplog.messages == []


def test_an_error_without_a_message_is_described_by_its_type() -> None:
    assert dial.reason_of(ConnectionResetError()) == "ConnectionResetError"


@contextmanager
def slow_names(monkeypatch, records):
    """Hold all lookups until the block ends. Yield the names that were asked for."""
    may_answer = threading.Event()
    asked = set()

    def answer(host, *_, **__):
        asked.add(host)
        may_answer.wait(TOO_LONG)
        return records

    monkeypatch.setattr(socket, "getaddrinfo", answer)
    try:
        yield asked
    finally:
        lookups = list(dial._lookups.values())
        may_answer.set()
        for lookup in lookups:
            lookup.result()


@pytest.mark.parametrize("code", [socket.EAI_AGAIN, socket.EAI_FAIL, socket.EAI_NONAME])
@with_threads
async def test_the_last_answer_replaces_a_failed_lookup(monkeypatch, code):
    answers = [found((HOST, 1)), found((HOST, 2)), socket.gaierror(code, "no answer")]
    names(monkeypatch, Mock(side_effect=answers))
    results = [await look_up(NAME, max_wait=None) for _ in answers]
    assert results == [found((HOST, port)) for port in (1, 2, 2)]


@with_threads
async def test_each_late_answer_serves_the_next_lookup(monkeypatch):
    names(monkeypatch, lambda _: found((HOST, 1)))
    await look_up(NAME)
    for port in (2, 3):
        with slow_names(monkeypatch, found((HOST, port))):
            assert await look_up(NAME) == found((HOST, port - 1))


@with_threads
async def test_a_client_resolves_all_nodes_at_once_if_a_lookup_is_slow(log_of_three, monkeypatch):
    names(monkeypatch, lambda _: [])
    addresses = {node: Address(f"{node.lower()}.test", 1) for node in "ABC"}
    with slow_names(monkeypatch, found((HOST, 1))) as asked:
        async with log_of_three.with_cluster(addresses=addresses).client() as client:
            calling = asyncio.create_task(client.status())
            await until(lambda: len(asked) == 3, timeout=dial.CONNECT_TIMEOUT)
            calling.cancel()
            await asyncio.wait([calling])


@with_threads
async def test_only_the_newest_answers_are_kept(monkeypatch):
    names(monkeypatch, lambda _: found((HOST, 1)))
    monkeypatch.setattr(dial, "MAX_ANSWERS", 2)
    for host in "abac":
        await look_up(Address(host, 1), max_wait=None)
    assert [address.host for address in dial._answers] == ["a", "c"]
