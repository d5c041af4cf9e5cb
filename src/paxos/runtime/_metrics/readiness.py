"""Tells another process whether a node is ready."""

import ssl
from collections.abc import Callable
from typing import Final, NamedTuple

from paxos._engine.pacing.timeouts import NetworkTimeout
from paxos.runtime._client.inquiries import ask_metrics
from paxos.runtime._client.log_client import LogClient
from paxos.runtime._config.cluster_file import Cluster
from paxos.state_machine._errors import words
from paxos.state_machine._privacy import for_log

MAX_REASON: Final = 1000
"""How many characters of the reason are sent."""

TIMEOUT: Final = NetworkTimeout(2.0)
"""Seconds that the node has for each answer."""


def reason_from(not_ready_reason: Callable[[], str]) -> str:
    """Call `LogServer.not_ready_reason`, which raises if the node or one of its checks fails."""
    try:
        return not_ready_reason()
    except Exception as error:  # noqa: BLE001 - it becomes the reason
        return f"the node has failed: {for_log(words(error), error)}"


def reason_to_report(not_ready_reason: Callable[[], str]) -> str:
    """Return the reason in a form that can be sent."""
    return reason_from(not_ready_reason)[:MAX_REASON].encode(errors="replace").decode()


class NodeReport(NamedTuple):
    """What a node says about itself."""

    cluster_id: str
    """Empty if the node has yet to learn it."""

    not_ready_reason: str
    ids: dict[str, float]


async def ask_for_report(cluster: Cluster, node_id: str, tls: ssl.SSLContext | None) -> NodeReport:
    """Ask the node at this node's address. Raises `UnreachableError`, or the node's refusal."""
    async with LogClient(cluster, node_id=node_id, pinned=True, tls=tls) as client:
        await client.status(timeout=TIMEOUT)  # a bootstrapping node answers only this
        metrics = await ask_metrics(client, timeout=TIMEOUT)
        return NodeReport(client.cluster_id, metrics.not_ready_reason, metrics.ids)
