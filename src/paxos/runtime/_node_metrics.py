"""A node's answer to the `NODE_METRICS` query, which `paxos status` sends."""

from __future__ import annotations

from typing import TYPE_CHECKING

from paxos.engine import rpc
from paxos.runtime.tls import first_expiry

if TYPE_CHECKING:  # avoids an import cycle
    from paxos.runtime.log_server import LogServer


def metrics_of(server: LogServer) -> dict[str, float]:
    """Return a node's counters, load, round trips and certificate expiry."""
    metrics = dict(server.stats.figures())
    if server.world.tls is not None:
        metrics["certificate_end"] = float(first_expiry(server.world.tls))
    metrics["queue_delay"] = server.queue_delay
    metrics["refusals"] = server.world.replies[rpc.Overloaded]
    metrics["election_timeout"] = server.node.heartbeats.timeout
    for peer, seconds in server.round_trips.items():
        metrics[f"round_trip:{peer}"] = seconds
    return metrics
