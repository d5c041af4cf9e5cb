"""The `transfer` command, which moves the leadership to a given member."""

import argparse
import asyncio

from paxos.cli._cluster.requests import read_log_cluster, run_request
from paxos.cli._shell.output import OK, Answer, InconclusiveError, Output
from paxos.runtime import Cluster, LogClient


def transfer(options: argparse.Namespace, out: Output) -> Answer:
    """Transfer the leadership, and wait until the member has taken over."""
    node_id: str = options.id
    run_request(transfer_and_wait(read_log_cluster(options), node_id, options.timeout))
    out.print(f"{node_id} is the leader")
    return OK, {"leader": node_id}


async def transfer_and_wait(cluster: Cluster, node_id: str, timeout: float) -> None:
    """Make this member the leader within `timeout` seconds.

    The leader's message to the member may be lost, so the request is repeated after each election
    timeout.

    Raises:
        RefusedError: The node is not a member.
        UnreachableError: The cluster has no leader.
        InconclusiveError: The member has not taken over yet.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + timeout
    timing = cluster.timing
    election_timeout = timing.window
    async with LogClient(cluster) as client:
        await client.transfer_leadership(node_id, timeout=timeout)
        try:
            async with asyncio.timeout_at(deadline):
                asked_at = now()
                while (await client.status(timeout=timeout)).leader != node_id:
                    await asyncio.sleep(timing.interval)
                    if now() >= asked_at + election_timeout:
                        await client.transfer_leadership(node_id, timeout=timeout)
                        asked_at = now()
        except TimeoutError:
            raise InconclusiveError(
                f"{node_id} did not become the leader within {timeout:g} seconds, but still may. "
                "Check with `paxos status` that it is running and has caught up"
            ) from None
