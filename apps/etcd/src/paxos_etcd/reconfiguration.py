"""The methods behind `etcdctl member` and `etcdctl move-leader`.

Votes change only through `LogClient.change_members`, as with `paxos members`. Clients compare the
text of etcd's errors, so the details of a refusal go to the node's log.
"""

import asyncio
import logging
import secrets
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import Any

from msgspec import structs

from paxos import MisuseError, PaxosError
from paxos.runtime import Address, Member, RefusedError, log_status
from paxos_etcd import errors
from paxos_etcd._deadline import reply_deadline
from paxos_etcd.commands import Register, Registration, Stage, encode
from paxos_etcd.errors import Code, EtcdError
from paxos_etcd.node import TICK, StoreNode
from paxos_etcd.roster import Roster, as_voter
from paxos_etcd.schema import messages
from paxos_etcd.sessions import REQUEST_TIMEOUT
from paxos_etcd.urls import is_wildcard, parse_urls

PROBE_TIMEOUT = 2.0
"""Seconds in which a healthy member answers. etcdctl waits 5 for the whole call."""

MAX_ADDRESS_LENGTH = 255
REGISTER_ATTEMPTS = 3

KEEP_RUNNING = (
    "the membership change timed out, and may still take effect. The old nodes must keep running "
    "until a removed one exits by itself. Start any that are down"
)

log = logging.getLogger("paxos_etcd")


class Reconfiguration:
    """Lists and changes the members."""

    def __init__(self, node: StoreNode, peer_scheme: str) -> None:
        """`peer_scheme` is the scheme of the peer URLs in the member list."""
        self._node = node
        self._peer_scheme = peer_scheme
        self._changing = asyncio.Lock()

    async def member_list(self, request: Any) -> Any:
        """List the members, with the client URLs that they have advertised."""
        if request.linearizable:
            await self._current_roster()
        return self._with_members(messages.MemberListResponse())

    async def add(self, request: Any) -> Any:
        """Reserve an ID for the node that will start at a peer URL. `admission` does the rest."""
        address = self._address_in(request.peerURLs)
        stage = Stage.LEARNER if request.isLearner else Stage.JOINING
        member = Registration(secrets.randbits(63) + 1, stage, address)
        async with self._change() as roster:
            roster.require_free(address)
            for other in roster.pending:
                if other.stage is Stage.JOINING:
                    reason = f"start the member at {other.address} first, or remove it"
                    raise _refusal(errors.UNHEALTHY, reason)
                if request.isLearner:
                    raise EtcdError(errors.TOO_MANY_LEARNERS)
            await asyncio.gather(*map(self._require_running, roster.voters))
            await self._register(roster.register(member))
        return self._with_members(messages.MemberAddResponse(member=self._message(member)))

    async def remove(self, request: Any) -> Any:
        """Remove a member, if enough of the others are running to form a quorum."""
        async with self._change() as roster:
            member = roster.find(request.ID)
            if member in roster.pending:
                await self._register(roster.settle(member))
            elif len(roster.voters) == 1:
                raise EtcdError(errors.NOT_ENOUGH_STARTED)
            else:
                await self._remove_voter(roster, member)
        return self._with_members(messages.MemberListResponse())

    async def _remove_voter(self, roster: Roster, member: Registration) -> None:
        """Remove a voter, and try to record that, so that it exits if it is started again."""
        node = self._node
        try:
            await self._register(roster.settle(member))
        except EtcdError:
            if roster.registration_of(member.name, member.incarnation) is not None:
                raise  # a member that has only just joined would join again
        await self._set_voters(roster, roster.voters_without(member), errors.UNHEALTHY)
        # The first registration needs all members to be running, which may be true only now.
        for _ in range(REGISTER_ATTEMPTS):
            if node.roster.registration_of(member.name, member.incarnation) is not None:
                return
            await asyncio.sleep(TICK)
            with suppress(EtcdError):
                await self._register(node.roster.settle(member))
                return

    async def update(self, request: Any) -> Any:
        """Change the peer URL of a member."""
        address = self._address_in(request.peerURLs)
        async with self._change() as roster:
            member = roster.find(request.ID)
            moved = structs.replace(member, address=address)
            if moved != member:
                roster.require_free(address)
            if member in roster.pending:
                await self._register(roster.register(moved))
            else:
                voters = [*roster.voters_without(member), as_voter(moved)]
                await self._set_voters(roster, voters, errors.UNHEALTHY)
        return self._with_members(messages.MemberListResponse())

    async def promote(self, request: Any) -> Any:
        """Give a vote to a learner that has caught up."""
        async with self._change() as roster:
            member = roster.find(request.ID)
            if member.stage is not Stage.LEARNER:
                raise EtcdError(errors.NOT_LEARNER)
            if not member.name:
                raise _refusal(errors.LEARNER_NOT_READY, f"start the node at {member.address}")
            await self._require_running(as_voter(member), errors.LEARNER_NOT_READY)
            voters = [*roster.voters, as_voter(member)]
            await self._set_voters(roster, voters, errors.LEARNER_NOT_READY)
        return self._with_members(messages.MemberListResponse())

    async def move_leader(self, request: Any) -> Any:
        """Transfer the leadership, and wait until the member has taken over."""
        server = self._node.server
        if not server.leads:
            raise EtcdError(errors.NOT_LEADER)
        names = {member.member_id: member.name for member in self._node.roster.voting}
        name = names.get(request.targetID)
        if name is None:
            raise EtcdError(errors.BAD_TRANSFEREE)
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT), server.client() as client:
                while server.leader != name:  # the request is best effort
                    await client.transfer_leadership(name)
                    await self._node.until(
                        lambda: server.leader == name, server.cluster.timing.window
                    )
        except (TimeoutError, PaxosError) as error:
            raise EtcdError(errors.TRANSFER_TIMED_OUT) from error
        return self._node.stamped(messages.HeaderResponse())

    async def finished(self) -> None:
        """Wait for the reply to the change in progress, which may be this node's own removal."""
        async with self._changing:
            await asyncio.sleep(TICK)

    @asynccontextmanager
    async def _change(self) -> AsyncGenerator[Roster]:
        """Yield the current members, to one change at a time."""
        async with self._changing:
            yield await self._current_roster()

    async def _current_roster(self) -> Roster:
        """Wait for all acknowledged changes. A learner has no read barrier, so it asks a voter."""
        node = self._node
        if node.has_vote:
            await node.linearize()
            return node.roster
        try:
            async with node.server.client() as client:
                await client.query(encode(0), timeout=REQUEST_TIMEOUT)  # any query is a barrier
                voter = await client.status(timeout=REQUEST_TIMEOUT)
        except PaxosError as error:
            raise EtcdError(errors.TIMED_OUT) from error
        if not await node.until(lambda: node.server.status().applied_below >= voter.applied_below):
            raise EtcdError(errors.TIMED_OUT)
        # The learner's own log may lack the incarnations of the initial members.
        return Roster([Member(*fields) for fields in voter.members], node.store.registrations)

    async def _register(self, command: Register) -> None:
        node = self._node
        await node.write_versioned(command)
        if command.registrations != command.expected:  # the response is read from the replica
            await node.until(lambda: node.store.registrations != command.expected)

    async def _set_voters(self, roster: Roster, voters: list[Member], refusal: str) -> None:
        """Return once these voters can do without the old ones."""
        node = self._node

        def is_chosen() -> bool:
            return _addresses(node.roster.voters) == _addresses(voters)

        try:
            async with asyncio.timeout_at(reply_deadline()):
                await node.sessions.change_members(voters, expected=roster.voters)
        except RefusedError as error:
            raise _refusal(refusal, str(error)) from error
        except (TimeoutError, PaxosError) as error:
            if isinstance(error, TimeoutError) or is_chosen():
                raise EtcdError(KEEP_RUNNING, Code.UNKNOWN) from error  # a code without retries
            raise EtcdError(errors.TIMED_OUT) from error
        await node.until(is_chosen)

    async def _require_running(self, voter: Member, refusal: str = errors.UNHEALTHY) -> None:
        node = self._node
        name = voter.node_id
        if name == node.node_id:
            return
        cluster = replace(node.server.cluster, addresses={name: Address.parse(voter.address)})
        try:
            await log_status(cluster, name, tls=node.peer_tls, timeout=PROBE_TIMEOUT)
        except PaxosError as error:
            raise _refusal(refusal, f"start {name}, or remove it: {error}") from error

    def _address_in(self, peer_urls: Sequence[str]) -> str:
        try:
            url, *others = parse_urls(",".join(peer_urls), "--peer-urls")
        except MisuseError as error:
            raise EtcdError(errors.BAD_MEMBER_URLS) from error
        if is_wildcard(url.address) or len(str(url.address)) > MAX_ADDRESS_LENGTH:
            raise EtcdError(errors.BAD_MEMBER_URLS)
        if others:
            raise EtcdError(
                "a member of paxos-etcd has one peer URL: pass one that all peers reach"
            )
        scheme = "http" if self._node.peer_tls is None else "https"
        if url.scheme != scheme:
            raise EtcdError(
                f"all peers of paxos-etcd use one scheme: pass {scheme}://{url.address}"
            )
        return str(url.address)

    def _with_members(self, response: Any) -> Any:
        roster = self._node.roster
        response.members.extend(map(self._message, roster.voting + roster.pending))
        return self._node.stamped(response)

    def _message(self, member: Registration) -> Any:
        message = messages.Member(ID=member.member_id, isLearner=member.stage is Stage.LEARNER)
        message.peerURLs.append(f"{self._peer_scheme}://{member.address}")
        if member.stage is Stage.JOINING:  # with a name, etcdctl would call it started
            return message
        message.name = member.name
        client_urls = self._node.store.state.urls.get(member.name)
        if client_urls:
            message.clientURLs.extend(client_urls.split(","))
        return message


def _addresses(voters: Sequence[Member]) -> dict[str, str]:
    return {voter.node_id: voter.address for voter in voters}


def _refusal(text: str, reason: str) -> EtcdError:
    log.warning("refusing a membership change: %s", reason)
    return EtcdError(text)
