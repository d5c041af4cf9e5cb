"""etcd's view of the members: IDs, learners, and members that have yet to start. No I/O.

Only the log's configuration decides who votes. But etcd adds a member before it runs, and gives it
an ID that its name does not determine. The store keeps that in a list of `Registration` records.
"""

import hashlib
from collections.abc import Iterable

from msgspec.structs import replace

from paxos.runtime import Member
from paxos_etcd import errors
from paxos_etcd.commands import Register, Registration, Stage
from paxos_etcd.errors import EtcdError

MAX_REMOVED = 64
"""How many removed members are remembered, so that they exit if they are started again."""


def numeric_id(name: str) -> int:
    """Return the member ID of a node that `etcdctl member add` did not add."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:8])


class Roster:
    """The voters and the registrations at one moment."""

    def __init__(self, voters: Iterable[Member], registrations: tuple[Registration, ...]) -> None:
        self.voters = tuple(voters)
        self.registrations = registrations

    def registration_of(self, name: str, incarnation: str) -> Registration | None:
        """Return the registration of the node with this name and data directory."""
        for registration in self.registrations:
            if (registration.name, registration.incarnation) == (name, incarnation):
                return registration
        return None

    def id_of(self, name: str, incarnation: str) -> int:
        """Return the member ID of a node."""
        registration = self.registration_of(name, incarnation)
        return numeric_id(name) if registration is None else registration.member_id

    def votes(self, name: str, incarnation: str) -> bool:
        """Return whether a node is a voter. An initial member's incarnation may be unknown."""
        return any(
            voter.node_id == name and voter.incarnation in ("", incarnation)
            for voter in self.voters
        )

    @property
    def voting(self) -> list[Registration]:
        """The voters, whether or not they are registered."""
        members: list[Registration] = []
        for voter in self.voters:
            name = voter.node_id
            member_id = self.id_of(name, voter.incarnation)
            member = Registration(member_id, Stage.SETTLED, voter.address, name, voter.incarnation)
            members.append(member)
        return members

    @property
    def pending(self) -> list[Registration]:
        """The members that do not vote yet."""
        return [member for member in self._non_voters() if member.stage is not Stage.SETTLED]

    @property
    def removed(self) -> list[Registration]:
        """The former members, oldest first."""
        return [member for member in self._non_voters() if member.stage is Stage.SETTLED]

    def _non_voters(self) -> list[Registration]:
        return [
            member
            for member in self.registrations
            if not self.votes(member.name, member.incarnation)
        ]

    def find(self, member_id: int) -> Registration:
        """Return a current member, or raise `EtcdError`."""
        for member in self.voting + self.pending:
            if member.member_id == member_id:
                return member
        raise EtcdError(errors.MEMBER_NOT_FOUND)

    def require_free(self, address: str) -> None:
        """Raise `EtcdError` if a member has this peer address."""
        if any(member.address == address for member in self.voting + self.pending):
            raise EtcdError(errors.PEER_URL_EXISTS)

    def register(self, member: Registration) -> Register:
        """Return the command that adds or replaces the registration with this ID."""
        forgotten = self.removed[:-MAX_REMOVED]
        kept = [
            other
            for other in self.registrations
            if other.member_id != member.member_id and other not in forgotten
        ]
        return Register(expected=self.registrations, registrations=(*kept, member))

    def settle(self, member: Registration) -> Register:
        """Return the command after which this node is a member only as long as it votes."""
        return self.register(replace(member, stage=Stage.SETTLED))

    def voters_without(self, member: Registration) -> list[Member]:
        """Return the voters other than this member."""
        return [voter for voter in self.voters if voter.node_id != member.name]


def as_voter(member: Registration) -> Member:
    """Return a member as the log's configuration lists it."""
    return Member(member.name, member.incarnation, member.address)
