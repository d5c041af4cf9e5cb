"""The client of a single-decision cluster: `decide`, `status` and `watch`.

Each call opens its own connection.
"""

import asyncio
import ssl
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from paxos._engine.decision_service import (
    AskIfKnown,
    AskStatus,
    ChosenOutcome,
    Decide,
    Happened,
    Known,
    Status,
    Watch,
)
from paxos._wire.handshakes import ClientHandshake
from paxos._wire.protocol import ProtocolMismatchError, Refused
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._config.secret import secret_mismatch
from paxos.runtime._config.tls import client_certificate_hint
from paxos.runtime._errors import RefusedError, UnreachableError
from paxos.runtime._sockets import decision_protocol, protocol
from paxos.runtime._sockets.dial import close, open_streams, reason_of
from paxos.timing import NEVER


async def decide(
    cluster: Cluster, node_id: str, value: bytes, *, tls: ssl.SSLContext | None = None
) -> ChosenOutcome:
    """Ask a node to propose a value, and wait until a value is chosen.

    There is no timeout: use `asyncio.timeout` to set one. After a timeout, a cancellation or any
    error not listed below, the outcome is unknown, and the value may still be chosen.

    Returns:
        The chosen value, which may differ from the proposed one.

    Raises:
        MisuseError: The value is not bytes, or is too large.
        UnreachableError: The node cannot be reached. Nothing was proposed.
        RefusedError: The node refused the request. Nothing was proposed.
    """
    cluster.require_value(value)
    async with _call(cluster, node_id, Decide(value), tls) as reader:
        reply = await _reply(reader, cluster)
        return protocol.expected(ChosenOutcome, reply, node_id)


async def status(cluster: Cluster, node_id: str, *, tls: ssl.SSLContext | None = None) -> Status:
    """Return a node's status. Raises `UnreachableError` or another `FaultError`."""
    async with _call(cluster, node_id, AskStatus(), tls) as reader:
        reply = await _reply(reader, cluster)
    answer = protocol.expected(Status, reply, node_id)
    cluster.require_answer_from(node_id, answer.node_id)
    return answer


async def knows(cluster: Cluster, node_id: str, other_id: str, tls: ssl.SSLContext | None) -> bool:
    """Ask a node whether it has met the other one. Raises a `FaultError` if it does not answer."""
    async with _call(cluster, node_id, AskIfKnown(other_id), tls) as reader:
        reply = await _reply(reader, cluster)
    return protocol.expected(Known, reply, node_id).is_known


async def watch(
    cluster: Cluster, node_id: str, *, tls: ssl.SSLContext | None = None
) -> AsyncGenerator[Status | Happened]:
    """Yield a node's status, then its events, until the connection breaks (`FaultError`)."""
    async with _call(cluster, node_id, Watch(), tls) as reader:
        while True:
            reply = await _reply(reader, cluster)
            if isinstance(reply, Status):
                cluster.require_answer_from(node_id, reply.node_id)
            if isinstance(reply, Status | Happened):
                yield reply


@asynccontextmanager
async def _call(
    cluster: Cluster, node_id: str, call: decision_protocol.Call, tls: ssl.SSLContext | None
) -> AsyncGenerator[asyncio.StreamReader]:
    address = cluster.addresses[cluster.require(node_id)]
    tls = tls or cluster.load_client_tls()
    try:
        # A single decision has no cluster ID. A retry may need the late answer of an earlier call.
        reader, writer = await open_streams(
            address, tls, cluster.network, cluster.timing, answers_since=-NEVER
        )
    except OSError as error:
        if mismatch := secret_mismatch(error, tls):
            raise RefusedError(f"{node_id} at {address} refused this client: {mismatch}") from error
        detail = reason_of(error)
        message = f"{node_id} at {address} does not answer: {detail}"
        raise UnreachableError(message, detail=detail) from error
    try:
        handshake = protocol.encode(ClientHandshake(cluster.name))
        writer.write(handshake + protocol.encode(call))
        yield reader
    except protocol.ConnectionClosedError as error:
        raise protocol.ConnectionClosedError(f"{error}{client_certificate_hint(tls)}") from error
    finally:
        await close(writer)


async def _reply(reader: asyncio.StreamReader, cluster: Cluster) -> decision_protocol.Reply:
    try:
        body = await protocol.read_frame(reader, protocol.largest_frame(cluster.value_bytes))
    except ProtocolMismatchError as error:
        raise RefusedError(str(error)) from error
    reply = decision_protocol.decode_reply(body)
    if isinstance(reply, Refused):
        raise RefusedError(reply.reason)
    return reply
