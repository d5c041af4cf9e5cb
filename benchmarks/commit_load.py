"""A closed-loop load generator. Each client has one connection and one request in flight.

Usage: python benchmarks/commit_load.py node|join|raw|bare|etcd HOST PORT CLIENTS

It prints `ready` once all clients are connected. Each line on standard input is then a job: `write`
or `read`, and a number of requests. After each job, it prints a line of JSON with the elapsed
seconds, its own CPU seconds, and the latency of each request in microseconds. All systems get
their load from the same code. Only the wire format differs.
"""

import asyncio
import sys
import time
from typing import cast

import msgspec
import uvloop

from paxos._wire import rpc as calls
from paxos._wire.handshakes import LogClientHandshake
from paxos.objects import connect
from paxos.objects._node.combined import MARK
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets import protocol
from paxos.runtime._sockets.protocol import frame
from paxos.state_machine._calls.sessions import (
    REQUEST_VERSION,
    ClientRequest,
    OpenSession,
    SessionID,
    Verdict,
    encode_request,
)

CLUSTER = "commits"
DICT = "values"
DICT_TYPE = "dict[bytes, bytes]"
VALUE = b"x" * 100
ANSWERED = Verdict.ANSWERED
_encode = msgspec.msgpack.Encoder().encode


class Load:
    """The state of the current job, which all clients share."""

    def __init__(self) -> None:
        self.left = 0
        self.reads = False
        self.times: list[int] = []
        self.done = asyncio.Event()

    async def run(self, clients: list[Client], job: str, count: int) -> float:
        """Send `count` requests through the clients, and return the elapsed seconds."""
        self.reads, self.left, self.missing = job == "read", count, count
        self.times, self.done = [], asyncio.Event()
        began = time.perf_counter()
        for client in clients:
            client.go()
        await self.done.wait()
        return time.perf_counter() - began


class Client(asyncio.Protocol):
    """The base class of clients. Subclasses implement the wire format."""

    def __init__(self, load: Load) -> None:
        self.load = load
        self.rest = b""
        self.opened = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.opened.set()

    def connection_lost(self, exc: Exception | None) -> None:
        sys.exit(f"a connection was lost: {exc}")

    def go(self) -> None:
        """Send the next request, if any are left. In each job, the keys count down to 1."""
        load = self.load
        if load.left:
            key = b"%016d" % load.left
            load.left -= 1
            self.began = time.perf_counter()
            self.transport.write(self.read(key) if load.reads else self.write(key, VALUE))

    def answered(self, answer: bytes) -> None:
        load = self.load
        load.times.append(int((time.perf_counter() - self.began) * 1e6))
        if load.reads and VALUE not in answer:
            sys.exit(f"read something else: {answer!r}")
        load.missing -= 1
        if not load.missing:
            load.done.set()
        self.go()

    def write(self, key: bytes, value: bytes) -> bytes:
        raise NotImplementedError

    def read(self, key: bytes) -> bytes:
        raise NotImplementedError


class BareClient(Client):
    """A client of the baseline in `bare.py`, which does not support reads."""

    def write(self, key: bytes, value: bytes) -> bytes:
        return (len(key) + len(value)).to_bytes(4) + key + value

    def data_received(self, data: bytes) -> None:
        self.rest += data
        if len(self.rest) >= 5:
            self.rest = b""
            self.answered(data)


class RawClient(Client):
    """A client of the machine in `commit_node.py`. It opens a session before its first request."""

    session: SessionID | None = None
    sequence = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        request = encode_request(OpenSession(time.time_ns()))
        self.transport.write(
            protocol.encode(LogClientHandshake(CLUSTER)) + protocol.encode(calls.Submit(0, request))
        )

    def write(self, key: bytes, value: bytes) -> bytes:
        sequence = self.sequence
        self.sequence += 1
        request = ClientRequest(self.session, sequence, sequence, self.command(key, value))
        return frame(_encode(calls.Submit(sequence, REQUEST_VERSION + _encode(request))))

    def read(self, key: bytes) -> bytes:
        return frame(_encode(calls.Ask(1, self.query(key), stale=False)))

    def command(self, key: bytes, value: bytes) -> bytes:
        return key + value

    def query(self, key: bytes) -> bytes:
        return key

    def data_received(self, data: bytes) -> None:
        self.rest += data
        if len(self.rest) >= 5 and len(self.rest) >= 5 + int.from_bytes(self.rest[:4]):
            reply = wire.decode_reply(self.rest[5:])
            self.rest = b""
            if not isinstance(reply, calls.Answered):
                sys.exit(f"not answered: {reply}")
            if self.session is None:
                self.session = reply.outcome.session
                self.opened.set()
            elif reply.outcome.verdict is ANSWERED:
                self.answered(reply.outcome.answer)
            else:
                sys.exit(f"rejected: {reply}")


class DictClient(RawClient):
    """Sends the requests of `set` and `get` on `cluster.dict[bytes, bytes]("values")`."""

    def command(self, key: bytes, value: bytes) -> bytes:
        return MARK + _encode(("put", DICT, DICT_TYPE, _encode(key), _encode(value)))

    def query(self, key: bytes) -> bytes:
        return MARK + _encode(("get", DICT, DICT_TYPE, _encode(key)))


class EtcdClient(Client):
    """A gRPC client of etcd, with just enough HTTP/2 for one request at a time.

    It ignores pings. Otherwise, etcd would send one with each request to estimate the bandwidth,
    which would slow it down.
    """

    DATA, HEADERS, SETTINGS, WINDOW_UPDATE = 0, 1, 4, 8
    END_STREAM, END_HEADERS = 1, 4
    stream = -1
    answer = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.transport.write(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + self.framed(self.SETTINGS, 0, 0, b"")
            + self.framed(self.WINDOW_UPDATE, 0, 0, (2**31 - 2**16).to_bytes(4))  # only once
        )

    def write(self, key: bytes, value: bytes) -> bytes:
        return self.call(PUT, b"\x0a%c%b\x12%c%b" % (len(key), key, len(value), value))

    def read(self, key: bytes) -> bytes:
        return self.call(RANGE, b"\x0a%c%b" % (len(key), key))

    def call(self, headers: bytes, message: bytes) -> bytes:
        self.stream += 2
        return self.framed(self.HEADERS, self.END_HEADERS, self.stream, headers) + self.framed(
            self.DATA, self.END_STREAM, self.stream, b"\0" + len(message).to_bytes(4) + message
        )

    @staticmethod
    def framed(kind: int, flags: int, stream: int, body: bytes) -> bytes:
        return len(body).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + body

    def data_received(self, data: bytes) -> None:
        data = self.rest + data
        at = 0
        while len(data) >= (start := at + 9) + (length := int.from_bytes(data[at : at + 3])):
            kind, flags, body = data[at + 3], data[at + 4], data[start : start + length]
            at = start + length
            if kind == self.DATA:
                self.answer += body
            elif kind == self.HEADERS and flags & self.END_STREAM:
                answer, self.answer = self.answer, b""
                if not answer:
                    sys.exit(f"not answered: {body!r}")
                self.answered(answer)
        self.rest = data[at:]


def _headers(method: bytes) -> bytes:
    """Encode the headers of a call as HPACK literals, without indexing."""
    headers = {
        b":method": b"POST",
        b":scheme": b"http",
        b":path": b"/etcdserverpb.KV/" + method,
        b":authority": b"etcd",
        b"content-type": b"application/grpc",
        b"te": b"trailers",
    }
    return b"".join(b"\0%c%b%c%b" % (len(k), k, len(v), v) for k, v in headers.items())


PUT, RANGE = _headers(b"Put"), _headers(b"Range")
KINDS = {
    "node": DictClient,
    "join": DictClient,
    "raw": RawClient,
    "bare": BareClient,
    "etcd": EtcdClient,
}


async def main(kind: str, host: str, port: int, count: int) -> None:
    """Connect the clients, and run the jobs from standard input."""
    loop, load = asyncio.get_running_loop(), Load()
    if KINDS[kind] is DictClient:  # the first write activates objects
        async with connect(f"paxos://{host}:{port}/{CLUSTER}", timeout=60) as cluster:
            await cluster.dict[bytes, bytes](DICT).set(b"first", VALUE)
    clients: list[Client] = []
    for _ in range(count):
        _, client = await loop.create_connection(lambda: KINDS[kind](load), host, port)
        await client.opened.wait()
        clients.append(client)
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    while line := await loop.run_in_executor(None, sys.stdin.readline):
        job, times = line.split()
        busy = -time.process_time()
        seconds = await load.run(clients, job, int(times))
        busy += time.process_time()
        told = {"seconds": seconds, "busy": busy, "times": load.times}
        sys.stdout.write(msgspec.json.encode(told).decode() + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    kind, host, port, count = sys.argv[1:]
    uvloop.run(main(kind, host, int(port), int(count)))
