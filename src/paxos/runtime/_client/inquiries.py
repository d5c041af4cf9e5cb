"""The requests with which the library asks a node about itself. None changes anything."""

from collections.abc import Awaitable
from typing import Final, Protocol

from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT
from paxos._engine.pacing.timeouts import IdleTimeout
from paxos._wire import rpc
from paxos._wire.reports import NodeMetrics
from paxos.runtime._client.client_driver import UNNUMBERED
from paxos.runtime._sockets import protocol

ONE_TRY_TIMEOUT: Final = IdleTimeout(1.0)
"""Seconds of silence after which a call with a timeout of 0 gives up."""


class Reader(Protocol):
    """What these functions need of a `LogClient`."""

    def _read(self, call: rpc.LogCall, timeout: float | None) -> Awaitable[rpc.LogReply]: ...


async def inquire[R](client: Reader, call: rpc.LogCall, kind: type[R], timeout: float) -> R:
    """Send a request, and return its reply, which must be of this kind."""
    reply = await client._read(call, timeout)  # pyright: ignore[reportPrivateUsage] - not for users
    return protocol.expected(kind, reply)


async def ask_metrics(client: Reader, *, timeout: float = DEFAULT_TIMEOUT) -> NodeMetrics:
    """Return the counters, load and health of the node that a client is using."""
    reply = await inquire(client, rpc.AskForMetrics(UNNUMBERED), rpc.MetricsReport, timeout)
    return reply.metrics


async def ask_applied_below(client: Reader, *, timeout: float = DEFAULT_TIMEOUT) -> int:
    """Wait until a node has applied all acknowledged commands, and return its next slot."""
    call = rpc.AskAppliedBelow(UNNUMBERED)
    reply = await inquire(client, call, rpc.AppliedBelow, allowing_one_try(timeout))
    return reply.slot


def allowing_one_try(timeout: float) -> float:
    """Return a timeout that leaves time for one attempt, even if the caller will not wait."""
    return ONE_TRY_TIMEOUT if timeout == 0 else timeout
