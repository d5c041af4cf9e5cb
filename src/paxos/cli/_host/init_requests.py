"""What `paxos init` asks of the nodes that are running, with the credentials of its own node."""

import asyncio
import ssl
from contextlib import suppress
from typing import Final

from paxos._engine.cluster.bootstrap import Answer, Voter
from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.log.entries import Member
from paxos.runtime._bootstrap.protocol import AskToInitialize, SilentError, ask
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._decision.client import knows
from paxos.runtime._errors import UnreachableError

TIMEOUT: Final = 10.0
POLL_INTERVAL: Final = 0.1


async def find_running(cluster: Cluster, node_id: str) -> tuple[Member, Answer] | None:
    """Return where a node of a log answers, and its answer, or None if it does not run.

    Raises `MisuseError` if something else answers there.
    """
    for address in dict.fromkeys([cluster.addresses[node_id], _local(cluster.bind(node_id))]):
        node = Member(node_id, incarnation="", address=str(address))
        try:
            return node, await ask(cluster, node, _credentials(cluster, node_id))
        except SilentError as error:
            if error.is_running:
                raise MisuseError(f"cannot ask {node_id} at {address}: {error}") from error
    return None


async def initialize(cluster: Cluster, node: Member) -> None:
    """Tell a waiting node that its cluster is new, and wait until it has saved that."""
    tls = _credentials(cluster, node.node_id)
    with suppress(TimeoutError):
        async with asyncio.timeout(TIMEOUT):
            while True:
                with suppress(SilentError):  # it briefly stops listening after its bootstrap
                    answer = await ask(cluster, node, tls, AskToInitialize)
                    if isinstance(answer, Voter) or answer.is_initialized:
                        return
                await asyncio.sleep(POLL_INTERVAL)
    raise FaultError(f"{node.node_id} has not confirmed `paxos init`: check its log, and try again")


async def require_unknown(cluster: Cluster, node_id: str) -> None:
    """Raise `MisuseError` if a node of a single decision has met this one, or refuses to say."""

    async def knows_it(peer_id: str) -> bool:
        try:
            async with asyncio.timeout(TIMEOUT):
                return await knows(cluster, peer_id, node_id, _credentials(cluster, node_id))
        except (PaxosError, TimeoutError) as error:
            has_answered = isinstance(error.__cause__, ssl.SSLError)
            if isinstance(error, UnreachableError) and not has_answered:
                return False  # it has not started yet
            reason = str(error) or "it does not reply"
            raise MisuseError(
                f"cannot ask {peer_id} whether {node_id} has run before: {reason}"
            ) from error

    peers = [peer_id for peer_id in cluster.addresses if peer_id != node_id]
    answers = await asyncio.gather(*map(knows_it, peers))
    if any(answers):
        raise MisuseError(
            f"{peers[answers.index(True)]} knows {node_id}, which has run before. Without its "
            "promises, it could help to choose a second value. Start it from its original data "
            "directory, or leave it down"
        )


def _local(bind: Address) -> Address:
    """Return where this host reaches a listener. The node's own address may work only outside."""
    is_wildcard = bind.ip is not None and bind.ip.is_unspecified
    return Address("127.0.0.1", bind.port) if is_wildcard else bind


def _credentials(cluster: Cluster, node_id: str) -> ssl.SSLContext | None:
    with suppress(MisuseError):  # they may not exist yet, and then no node can be running
        if tls := cluster.load_tls(node_id):
            return tls.connecting
    return None
