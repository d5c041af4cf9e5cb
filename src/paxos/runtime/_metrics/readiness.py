"""Tells another process whether a node is ready, through the answer to `NODE_METRICS`."""

import ssl
from collections.abc import Callable
from typing import Final

from paxos.engine._timeouts import NetworkTimeout
from paxos.engine.stats import NODE_METRICS
from paxos.errors import PaxosError
from paxos.runtime.cluster_file import Cluster
from paxos.runtime.errors import UnreachableError
from paxos.runtime.log_client import LogClient
from paxos.state_machine.errors import words

NOT_READY: Final = "not_ready:"
"""The prefix of a metric's name. The rest is the reason, which is empty if the node is ready."""

CODE_ID: Final = "code_id"
"""The name of the metric that has `code_id_of` the node's machine."""

MAX_REASON: Final = 1000
"""How many characters of the reason are sent."""

TIMEOUT: Final = NetworkTimeout(2.0)
"""Seconds that the node has for each answer."""


def reason_from(not_ready_reason: Callable[[], str]) -> str:
    """Call `LogServer.not_ready_reason`, which raises if the node or one of its checks fails."""
    try:
        return not_ready_reason()
    except Exception as error:  # noqa: BLE001 - it becomes the reason
        return f"the node has failed: {words(error)}"


def readiness_as_metrics(not_ready_reason: Callable[[], str], code_id: int) -> dict[str, float]:
    """Return the entries that `ask_why_not_ready` reads."""
    reason = reason_from(not_ready_reason)
    printable = reason[:MAX_REASON].encode(errors="replace").decode()
    return {NOT_READY + printable: float(bool(reason)), CODE_ID: float(code_id)}


async def ask_why_not_ready(
    cluster: Cluster, node_id: str, tls: ssl.SSLContext | None, code_id: int | None
) -> str:
    """Return why a node is not ready, or an empty string. Raises `UnreachableError`.

    With `code_id`, a node that runs other code is not ready: it has not checked the caller's.
    """
    try:
        async with LogClient(cluster, node_id=node_id, pinned=True, tls=tls) as client:
            await client.status(timeout=TIMEOUT)  # a bootstrapping node answers only this
            metrics = await client.ask(NODE_METRICS, stale=True, timeout=TIMEOUT)
    except UnreachableError:
        raise
    except PaxosError as error:
        return str(error)
    if code_id is not None and metrics.get(CODE_ID, code_id) != code_id:
        return (
            f"node {node_id} runs another edit of the class than this worker: stop the old workers"
        )
    for name in metrics:
        if name.startswith(NOT_READY):
            return name.removeprefix(NOT_READY)
    return "the node runs an earlier release, which does not report whether it is ready"
