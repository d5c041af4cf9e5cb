"""Finding the name of a cluster, for a program that knows only the address of a node."""

import asyncio
import ssl

from paxos.codec.compatibility import cluster_named_in
from paxos.engine.rpc import AskLogStatus
from paxos.errors import FaultError
from paxos.runtime._net import log_protocol as wire
from paxos.runtime._net.dial import CONNECT_TIMEOUT, close, open_streams, reason_of
from paxos.runtime.address import Address
from paxos.runtime.errors import UnreachableError
from paxos.runtime.protocol import Refused, encode, read_frame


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
    request = encode(wire.LogClientHandshake(guess)) + encode(AskLogStatus(number=1))
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT):
            reader, writer = await open_streams(address, tls)
            try:
                writer.write(request)
                reply = wire.decode_reply(await read_frame(reader, wire.MEMBERS_BYTES))
            finally:
                await close(writer)
    except OSError as error:
        raise UnreachableError(f"cannot reach {address}: {reason_of(error)}") from error
    except FaultError as error:
        raise UnreachableError(f"cannot reach {address}: {error}") from error
    if not isinstance(reply, Refused):
        return guess
    name = cluster_named_in(reply.reason)
    if name is None:
        raise UnreachableError(f"{address} refused the connection: {reply.reason}")
    return name
