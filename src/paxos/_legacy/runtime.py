"""Functions that the runtime had in 0.5.0."""

from paxos.runtime._bootstrap.first_start import discover_members
from paxos.runtime.cluster_file import Cluster


async def require_unknown(cluster: Cluster, node_id: str) -> bool:
    """Return whether the cluster was bootstrapped without this node."""
    return bool(await discover_members(cluster, node_id))
