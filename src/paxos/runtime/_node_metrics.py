"""A node's answer to the `NODE_METRICS` query, which `paxos status` sends."""

from __future__ import annotations

from typing import TYPE_CHECKING

from paxos.engine import rpc
from paxos.runtime.tls import first_expiry

if TYPE_CHECKING:  # avoids an import cycle
    from paxos.runtime.log_server import LogServer


def figures_of(server: LogServer) -> dict[str, float]:
    """Return a node's counters, load, round trips and certificate expiry."""
    tls = server.world.tls
    ends = {} if tls is None else {"certificate_end": float(first_expiry(tls))}
    load = {
        "queue_delay": server.queue_delay,
        "refusals": server.world.replies[rpc.Overloaded],
        "election_timeout": server.node.heartbeats.timeout,
    }
    round_trips = {f"round_trip:{peer}": seconds for peer, seconds in server.round_trips.items()}
    return server.stats.figures() | ends | load | round_trips
