"""The network protocol with which nodes exchange bootstrap state.

A bootstrapping node listens on its regular address. It replies to other initial members with its
`BootstrapRecord`, and to clients with what it is waiting for. A node that has finished replies with
its members, through the regular status request.
"""

import asyncio
import ssl
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Final, TypeAlias

from paxos._engine.access.authentication import require_cluster
from paxos._engine.cluster.bootstrap import Answer, Bootstrapper, BootstrapRecord, Voter
from paxos._engine.pacing.timeouts import stretched
from paxos._wire import rpc
from paxos._wire.handshakes import LogClientHandshake, LogPeerHandshake
from paxos._wire.protocol import MAX_REASON_LENGTH, ProtocolMismatchError, RefusalError, Refused
from paxos.codec._decision import Wire
from paxos.errors import FaultError, PaxosError
from paxos.log.entries import Member, is_joiner
from paxos.messages import Number
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._config.tls import TLS
from paxos.runtime._config.tokens import grant_of
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets.accept import AcceptLoop
from paxos.runtime._sockets.dial import abort, close, open_streams, reason_of
from paxos.runtime._sockets.http import refusal
from paxos.runtime._sockets.listen import (
    HANDSHAKE_TIMEOUT,
    Refusals,
    advice_for,
    connection_limit,
    listen,
    stop_listening,
    warn_if_open,
)
from paxos.runtime._sockets.protocol import (
    HANDSHAKE_BYTES,
    OtherProtocolError,
    decoder,
    encode,
    encode_refusal,
    read_frame,
)

ANSWER_TIMEOUT = 3.0
"""Seconds that a node may take for each reply."""

ANSWER_BYTES: Final = wire.MEMBERS_BYTES
"""The maximum size of a reply, which lists all members."""


class AskForRecord(Wire, tag="card", frozen=True):
    """Request: send the bootstrap record. Only a bootstrapping node understands it."""

    number: Number


class AskToInitialize(Wire, tag="initialize", frozen=True):
    """Request: start a new cluster, and send the record. Only for a bootstrapping node."""

    number: Number


Call: TypeAlias = rpc.LogCall | AskForRecord | AskToInitialize
RecordRequest: TypeAlias = type[AskForRecord] | type[AskToInitialize]

_decode_call: Callable[[bytes], Call] = decoder(Call)
decode_record: Callable[[bytes], BootstrapRecord] = decoder(BootstrapRecord)


class SilentError(FaultError):
    """A node did not reply, or its reply was invalid."""

    @property
    def is_running(self) -> bool:
        """Whether something did answer at the node's address."""
        return isinstance(self.__cause__, SilentError | ssl.SSLError | ProtocolMismatchError | None)


async def ask(
    cluster: Cluster,
    node: Member,
    tls: ssl.SSLContext | None,
    request: RecordRequest = AskForRecord,
) -> Answer:
    """Ask a node for its bootstrap record or, if it has finished, for its members.

    Raises `SilentError`.
    """
    try:
        address = Address.parse(node.address)
        reader, writer = await open_streams(address, tls, cluster.network, cluster.timing)
        try:
            answer = await _ask(cluster, reader, writer, request)
        finally:
            await close(writer)
    except OSError as error:
        raise SilentError(reason_of(error)) from error
    except PaxosError as error:  # including `MisuseError` for an invalid address or member list
        raise SilentError(str(error)) from error
    if answer.node_id != node.node_id:
        raise SilentError(f"the node at this address is {answer.node_id}")
    return answer


async def _ask(
    cluster: Cluster,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    request: RecordRequest,
) -> Answer:
    handshake = LogClientHandshake(cluster.name)
    writer.write(encode(handshake) + encode(rpc.AskLogStatus(number=1)))
    reply = wire.decode_reply(await _read_reply(cluster, reader))
    match reply:
        case rpc.LogStatus(node_id=node_id, members=members):
            incarnations = [(member_id, incarnation) for member_id, incarnation, _ in members]
            addresses = [(member_id, address) for member_id, _, address in members]
            return Voter(
                node_id,
                tuple(incarnations),
                tuple(addresses),
                reply.chosen_below,
                is_joiner(reply.incarnation),
            )
        case rpc.Declined():  # it is bootstrapping
            writer.write(encode(request(number=2)))
            return decode_record(await _read_reply(cluster, reader))
        case Refused(reason):
            raise SilentError(f"the peer rejected this node: {reason}")
        case _:
            raise SilentError("the peer sent an unexpected reply")


async def _read_reply(cluster: Cluster, reader: asyncio.StreamReader) -> bytes:
    async with asyncio.timeout(stretched(ANSWER_TIMEOUT, cluster.timing)):
        return await read_frame(reader, ANSWER_BYTES)


async def _stay_closed(listener: asyncio.Server) -> None:
    """Keep a socket bound, without accepting connections."""
    if not listener.sockets:  # an in-memory network checks the address only now
        await listener.start_serving()


class BootstrapServer:
    """Answers requests at a node's address during bootstrap, until the log server starts."""

    def __init__(self, cluster: Cluster, bootstrapper: Bootstrapper) -> None:
        self._cluster = cluster
        self._bootstrapper = bootstrapper
        self._refusals = Refusals(cluster, bootstrapper.record.node_id)
        self._max_connections = connection_limit(cluster)
        self._open: dict[asyncio.StreamWriter, None] = {}  # ordered, so that seeded runs repeat

    @asynccontextmanager
    async def listening(self, node_id: str, tls: TLS | None) -> AsyncGenerator[None]:
        """Serve for the duration of the block. Raises the errors of `listen`."""

        def protocol() -> asyncio.StreamReaderProtocol:
            return asyncio.StreamReaderProtocol(asyncio.StreamReader(), self._connected)

        accepting = AcceptLoop(
            protocol,
            None if tls is None else tls.listening,
            room=lambda: self._max_connections,  # `_connected` closes those beyond the limit
            on_error=lambda error: self._refusals.log("a connection", reason_of(error)),
            on_refusal=partial(self._refusals.log, "a connection"),
            is_private=not self._cluster.insecure,
            timing=self._cluster.timing,
        )
        # A node that waits for nobody only checks its address. If it accepted connections for a
        # moment, a script that waits for the port would go on, and then be refused.
        is_asked = self._bootstrapper.others or self._bootstrapper.awaits_init
        start = accepting.start if is_asked else _stay_closed
        listener = await listen(self._cluster, node_id, protocol, start=start)
        warn_if_open(self._cluster, node_id, tls)
        async with AsyncExitStack() as stack:
            stack.callback(self._abort_connections)
            stack.push_async_callback(stop_listening, listener)
            stack.push_async_callback(accepting.close)
            yield

    def _abort_connections(self) -> None:
        for writer in self._open:
            abort(writer.transport)

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._open[writer] = None
        try:
            if len(self._open) <= self._max_connections:
                async with asyncio.timeout(stretched(HANDSHAKE_TIMEOUT, self._cluster.timing)):
                    await self._serve(reader, writer)
        except OtherProtocolError as fault:
            if fault.name == "HTTP":
                advice = advice_for(fault.name, self._cluster, self._bootstrapper.record.node_id)
                writer.write(refusal(advice))
        except (ProtocolMismatchError, RefusalError) as fault:
            if isinstance(fault, ProtocolMismatchError):  # its sender may be unable to explain it
                self._refusals.log("a connection", str(fault))
            writer.write(encode_refusal(fault))
        except OSError, PaxosError:
            pass  # the other side will retry
        finally:
            del self._open[writer]
            writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        handshake = wire.decode_handshake(await read_frame(reader, HANDSHAKE_BYTES))
        if isinstance(handshake, LogPeerHandshake):
            return  # that node has finished, and will reconnect
        require_cluster(self._cluster.name, handshake)
        if grant_of(writer.transport) is not None:
            writer.write(encode(Refused("tokens are accepted only once the cluster has started")))
            return
        while True:
            body = await read_frame(reader, self._cluster.value_bytes + wire.CALL_OVERHEAD)
            reply = self._reply_to(_decode_call(body))
            writer.write(encode(reply))
            await writer.drain()

    def _reply_to(self, call: Call) -> BootstrapRecord | rpc.LogReply:
        if isinstance(call, AskToInitialize):
            self._bootstrapper.initialize()
        if isinstance(call, AskForRecord | AskToInitialize):
            return self._bootstrapper.record
        if isinstance(call, rpc.AskLogStatus):
            return rpc.Declined(
                call.number, self._bootstrapper.not_ready_reason[:MAX_REASON_LENGTH]
            )
        return rpc.NotLeader(call.number, "", "")
