"""How nodes ask each other for their disks, before and after their log has begun.

A node that founds a log listens at its address, as it will later. It answers other founders with
its card, and tells clients for whom it waits. A node of a log answers with its members, as it
answers `paxos status`: so nodes of earlier versions do, too.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Final, TypeAlias

from msgspec.msgpack import Decoder

from paxos.codec.decision import Number, Wire
from paxos.engine import rpc as calls
from paxos.engine.bootstrap import Answer, BootstrapRecord, Voter
from paxos.errors import FaultError, PaxosError
from paxos.log.entries import Member
from paxos.runtime._net import log_protocol as wire
from paxos.runtime._net.dial import close, open_streams, reason_of
from paxos.runtime._net.http import refusal
from paxos.runtime._net.listen import (
    HANDSHAKE_TIMEOUT,
    advice_for,
    connection_limit,
    listen,
    stop_listening,
    warn_if_open,
)
from paxos.runtime.cluster_file import Address, Cluster
from paxos.runtime.protocol import OtherProtocolError, Refused, decoded, encode, read_frame
from paxos.runtime.tls import TLS

ANSWER_TIMEOUT = 3.0
"""How many seconds a node may take to answer."""

ANSWER_BYTES: Final = wire.MEMBERS_BYTES
"""The size of the largest answer: it has all members."""


class AskForCard(Wire, tag="card", frozen=True):
    """Answer with the card of your disk. Only a node that founds a log understands this."""

    number: Number


Call: TypeAlias = calls.LogCall | AskForCard

_calls: Decoder[Call] = Decoder(Call)
_cards: Decoder[BootstrapRecord] = Decoder(BootstrapRecord)


class SilentError(FaultError):
    """A node does not answer, or not as it should."""


async def ask(cluster: Cluster, node: Member, tls: ssl.SSLContext | None) -> Answer:
    """Ask a node what its disk has joined, or who the members of its log are.

    Raises `SilentError`.
    """
    try:
        async with asyncio.timeout(ANSWER_TIMEOUT):
            reader, writer = await open_streams(Address.parse(node.address), tls)
            try:
                answer = await _ask(cluster, reader, writer)
            finally:
                await close(writer)
    except OSError as error:
        raise SilentError(reason_of(error)) from error
    except PaxosError as error:  # `MisuseError` for an address or a list that cannot be
        raise SilentError(str(error)) from error
    if answer.node_id != node.node_id:
        raise SilentError(f"{answer.node_id} answers there")
    return answer


async def _ask(
    cluster: Cluster, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> Answer:
    writer.write(encode(wire.LogClientGreeting(cluster.name)) + encode(calls.AskLogStatus(1)))
    reply = wire.decode_reply(await read_frame(reader, ANSWER_BYTES))
    match reply:
        case calls.LogStatus(node_id=node_id, members=members):
            return Voter(node_id, tuple((name, disk) for name, disk, _ in members))
        case calls.Declined():  # it founds a log
            writer.write(encode(AskForCard(2)))
            return decoded(_cards, await read_frame(reader, ANSWER_BYTES))
        case Refused(reason):
            raise SilentError(f"it refuses us: {reason}")
        case _:
            raise SilentError("it sends what a node does not send")


class BootstrapServer:
    """Answers at a node's address until its log runs there."""

    def __init__(
        self,
        cluster: Cluster,
        card: Callable[[], BootstrapRecord],
        not_ready_reason: Callable[[], str],
    ) -> None:
        """`card` returns what other founders may hear, and `not_ready_reason` what clients do."""
        self._cluster = cluster
        self._card = card
        self._not_ready_reason = not_ready_reason
        self._most = connection_limit(cluster)
        self._open = set[asyncio.StreamWriter]()

    @asynccontextmanager
    async def listening(self, node_id: str, tls: TLS | None) -> AsyncGenerator[None]:
        """Answer as long as the block lasts. Raises the errors of `listen`."""

        def protocol() -> asyncio.StreamReaderProtocol:
            return asyncio.StreamReaderProtocol(asyncio.StreamReader(), self._connected)

        context = None if tls is None else tls.listening
        listener = await listen(self._cluster, node_id, protocol, context)
        warn_if_open(self._cluster, node_id, tls)
        try:
            yield
        finally:
            try:
                await stop_listening(listener)
            finally:
                for writer in self._open:
                    writer.transport.abort()

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._open.add(writer)
        try:
            if len(self._open) <= self._most:
                async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                    await self._converse(reader, writer)
        except OtherProtocolError as fault:
            if fault.name == "HTTP":
                writer.write(refusal(advice_for(fault.name, self._cluster, self._card().node_id)))
        except (OSError, PaxosError):
            pass  # the other side asks again
        finally:
            self._open.discard(writer)
            writer.close()

    async def _converse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        greeting = wire.decode_greeting(await read_frame(reader, wire.GREETING_BYTES))
        if isinstance(greeting, wire.LogPeerGreeting):
            return  # that node votes already, and tries again when this one does
        if greeting.cluster != self._cluster.name:
            reason = f"this is cluster {self._cluster.name}, not {greeting.cluster}"
            writer.write(encode(Refused(reason)))
            return
        while True:
            body = await read_frame(reader, self._cluster.value_bytes + wire.CALL_OVERHEAD)
            writer.write(encode(self._reply_to(decoded(_calls, body))))
            await writer.drain()

    def _reply_to(self, call: Call) -> BootstrapRecord | calls.LogReply:
        if isinstance(call, AskForCard):
            return self._card()
        if isinstance(call, calls.AskLogStatus):
            return calls.Declined(call.number, self._not_ready_reason()[:1000])
        return calls.NotLeader(call.number, "", "")
