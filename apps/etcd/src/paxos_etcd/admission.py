"""A node's own membership: it claims its registration, asks for its vote, and leaves if removed.

A node without a vote follows no leader, so it has no linearizable reads. It acts on what its
replica shows, and confirms that with a `Register` command, which fails if the replica is behind.
"""

import asyncio
import logging
from dataclasses import replace

from msgspec import structs

from paxos import PaxosError
from paxos.runtime import Address, LogClient
from paxos.state_machine import CommandError
from paxos_etcd.commands import Register, Registration, Stage, decode_result, encode
from paxos_etcd.errors import EtcdError
from paxos_etcd.node import TICK, StoreNode
from paxos_etcd.roster import Roster, as_voter

MAX_RETRY_DELAY = 2.0

WARN_AFTER = 5.0
"""Seconds after which a new node says what it is waiting for. At first, it is merely behind."""

log = logging.getLogger("paxos_etcd")


async def follow_membership(node: StoreNode) -> None:
    """Complete `etcdctl member add` for this node. Return once it is removed, and not needed."""
    now = asyncio.get_running_loop().time
    quiet_until = now() + WARN_AFTER
    last_problem = ""
    delay = TICK
    has_voted = False
    while True:
        roster = node.roster
        own = roster.registration_of(node.node_id, node.incarnation)
        has_voted = has_voted or node.has_vote
        try:
            # For a voter, `LogServer.removed` decides when the others can do without it.
            if own in roster.removed and not has_voted:
                async with _client_of_peers(node, roster) as client:
                    await _confirm(client, roster)
                return
            problem = await _advance(node, roster, own)
            delay = TICK
        except (EtcdError, PaxosError) as error:
            problem = "it is catching up" if isinstance(error, CommandError) else str(error)
            delay = min(2 * delay, MAX_RETRY_DELAY)
        if problem not in ("", last_problem) and now() >= quiet_until and not has_voted:
            log.warning("%s has no vote: %s", node.node_id, problem)
            last_problem = problem
        await asyncio.sleep(delay)


async def _advance(node: StoreNode, roster: Roster, own: Registration | None) -> str:
    """Take the next step, if one is due. Return what the operator must do first, if anything."""
    votes = roster.votes(node.node_id, node.incarnation)
    if own is None:
        return "" if votes else await _claim(node, roster)
    if votes:
        if own.stage is not Stage.SETTLED:
            await node.write(roster.settle(own))
    elif own.stage is Stage.JOINING:
        await _ask_for_vote(node, roster, own)
    elif own.stage is Stage.LEARNER and not node.has_caught_up:
        async with _client_of_peers(node, roster) as client:
            revision = await _confirm(client, roster)
        if await node.until(lambda: node.store.state.revision >= revision):
            node.mark_caught_up()
    return ""


async def _claim(node: StoreNode, roster: Roster) -> str:
    """Take the registration for this node's peer address. An earlier claimant has never voted."""
    address = str(node.server.cluster.addresses[node.node_id])
    member = next((member for member in roster.pending if member.address == address), None)
    if member is None:
        url = f"{'http' if node.peer_tls is None else 'https'}://{address}"
        return f"if you have not yet, run `etcdctl member add {node.node_id} --peer-urls={url}`"
    claimed = structs.replace(member, name=node.node_id, incarnation=node.incarnation)
    async with _client_of_peers(node, roster) as client:
        await client.command(encode(node.advertisement))
        await client.command(encode(roster.register(claimed)))
    return ""


async def _ask_for_vote(node: StoreNode, roster: Roster, own: Registration) -> None:
    """Add this node to the voters, and undo that if it was removed in the meantime."""
    voters = [*roster.voters, as_voter(own)]
    async with _client_of_peers(node, roster) as client:
        await _confirm(client, roster)
        await client.change_members(voters, expected=roster.voters)
        await node.linearize()
        if structs.replace(own, stage=Stage.SETTLED) in node.store.registrations:
            await client.change_members(roster.voters, expected=voters)


async def _confirm(client: LogClient, roster: Roster) -> int:
    """Return the cluster's revision. Raises `CommandError` if it has other registrations."""
    unchanged = Register(expected=roster.registrations, registrations=roster.registrations)
    result = await client.command(encode(unchanged))
    return decode_result(result).revision


def _client_of_peers(node: StoreNode, roster: Roster) -> LogClient:
    """Return a client that connects to the voters, because this node knows no leader."""
    addresses = {voter.node_id: Address.parse(voter.address) for voter in roster.voters}
    cluster = replace(node.server.cluster, addresses=addresses)
    client = LogClient(cluster, node_id=min(addresses), tls=node.peer_tls)
    client.cluster_id = node.server.cluster_id
    return client
