"""Finding a running cluster, for a node that has no data directory yet."""

import asyncio
import ssl

from paxos._engine.pacing.timeouts import stretched
from paxos._wire.handshakes import LogClientHandshake, LogPeerHandshake
from paxos._wire.protocol import ProtocolMismatchError, RefusalKind, Refused
from paxos._wire.rpc import AskLogStatus
from paxos.errors import FaultError, MisuseError
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._errors import UnreachableError
from paxos.runtime._net.outbound import LAST_RETRY
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets.dial import CONNECT_TIMEOUT, abort, close, open_streams, reason_of
from paxos.runtime._sockets.listen import listen, stop_listening
from paxos.runtime._sockets.protocol import HANDSHAKE_BYTES, encode, read_frame

REDIAL_TIME = 2 * LAST_RETRY
"""Seconds in which a node tries each address of a lost member twice."""


async def cluster_name_at(
    address: Address, guess: str, *, tls: ssl.SSLContext | None = None
) -> str:
    """Return the name of the cluster that the log node at this address belongs to.

    Args:
        address: The node's address.
        guess: The likely name. If it is wrong, the node logs a refused connection.
        tls: A client context, if the cluster uses TLS.

    Raises:
        UnreachableError: The node did not answer, or refused for another reason.
    """
    request = encode(LogClientHandshake(guess)) + encode(AskLogStatus(number=1))
    try:
        reader, writer = await open_streams(address, tls)
        try:
            writer.write(request)
            async with asyncio.timeout(CONNECT_TIMEOUT):
                reply = wire.decode_reply(await read_frame(reader, wire.MEMBERS_BYTES))
        finally:
            await close(writer)
    except OSError as error:
        raise UnreachableError(f"cannot reach {address}: {reason_of(error)}") from error
    except FaultError as error:
        raise UnreachableError(f"cannot reach {address}: {error}") from error
    if not isinstance(reply, Refused):
        return guess
    if reply.kind is not RefusalKind.OTHER_NAME:
        raise UnreachableError(f"{address} refused the connection: {reply.reason}")
    return reply.cluster


async def cluster_expecting(
    cluster: Cluster, node_id: str, *, tls: ssl.SSLContext | None = None
) -> str | None:
    """Listen at a node's address for two seconds, to see whether a cluster has it as a member.

    Call this before bootstrapping a single node, which has no peer that it could ask. It listens
    longer if `window` was raised.

    Args:
        cluster: The configuration with the node's address. Its name does not matter.
        node_id: The node, which must not be running.
        tls: A server context, if the cluster uses TLS.

    Returns:
        The name of a cluster whose member has tried to reach this node, or None.

    Raises:
        MisuseError: The address cannot be used, or another release has tried to reach it.
    """
    found: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    writers = set[asyncio.StreamWriter]()

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.add(writer)
        try:
            handshake = wire.decode_handshake(await read_frame(reader, HANDSHAKE_BYTES))
            recipient = handshake.recipient if isinstance(handshake, LogPeerHandshake) else ""
            if recipient == node_id and not found.done():
                found.set_result(handshake.cluster)
        except ProtocolMismatchError as error:  # it may be a member of this node's cluster
            if not found.done():
                found.set_exception(MisuseError(f"{node_id} was dialed, and {error}"))
        except OSError, FaultError:
            pass
        abort(writer.transport)
        writers.remove(writer)

    def protocol() -> asyncio.StreamReaderProtocol:
        return asyncio.StreamReaderProtocol(asyncio.StreamReader(), connected)

    listener = await listen(cluster, node_id, protocol, tls)
    try:
        await asyncio.wait([found], timeout=stretched(REDIAL_TIME, cluster.timing))
    finally:
        await stop_listening(listener)
        for writer in writers:
            abort(writer.transport)
    return found.result() if found.done() else None
