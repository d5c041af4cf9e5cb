"""The bootstrap protocol: how empty disks form one cluster, and never a second one. No I/O.

The disk of each initial member gets a random ID. The first member collects the IDs of all disks
into a `BootstrapPlan`. A disk joins one plan at a time, and votes only after all disks in the plan
have joined it. A second cluster would therefore need a new disk for every initial member, and then
no data is left to lose.

A member may lose its disk before the bootstrap completes. The others then abandon the plan. They
join a new one only after so many have abandoned the old one that the rest could decide nothing.

Empty disks cannot tell a new cluster from missing volumes. So with `needs_init`, they form no plan
until an operator has initialized one of them.

`Bootstrapper` tolerates delayed, duplicated and lost messages.
"""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta, field

from paxos._engine.reports.advice import NEEDS_QUORUM
from paxos.errors import MisuseError
from paxos.immutable import Encodable, Immutable, replace
from paxos.log.entries import MAX_MEMBERS, Configuration, Member
from paxos.messages import Name, Number

MAX_DISK_LENGTH: Final = 40
"""The maximum length of a disk ID. It leaves room for the round number in an incarnation."""

Disk = Annotated[str, Meta(min_length=1, max_length=MAX_DISK_LENGTH)]
Digest = Annotated[str, Meta(max_length=128)]


class BootstrapPlan(Encodable):
    """A proposed new cluster. All initial members save it before any of them votes."""

    round: Number
    """Plans are tried in numbered rounds. A disk joins at most one plan per round."""

    configuration: Configuration
    """The initial members, with their disks."""

    state: Digest = ""
    """The digest of the backup that the cluster starts from. Empty for a new cluster."""

    first_slot: Number = 0
    """The first slot of the log: the highest one that an initial member proposed."""

    def disk_of(self, node_id: str) -> str | None:
        """Return the incarnation of this node, or None if it is not an initial member."""
        return self.configuration.incarnation_of(node_id)


class BootstrapRecord(Encodable):
    """The bootstrap state of one initial member: its disk, and the plan that it has joined."""

    node_id: Name
    disk: Disk
    """The disk's random ID."""

    initial_members: Annotated[tuple[Name, ...], Meta(max_length=MAX_MEMBERS)] = field(
        default=(), name="founders"
    )
    """The initial members in this node's cluster file, sorted. With a backup, they never change."""

    round: Number = 0
    """The lowest round in which this disk may still join a plan or vote."""

    plan: BootstrapPlan | None = field(default=None, name="founding")
    """The plan that the disk has joined. A plan of an earlier round has been abandoned."""

    state: Digest = ""
    first_slot: Number = 0
    """The values that this node proposes for the plan's `state` and `first_slot`."""

    is_initialized: bool = False
    """Whether an operator has said, on this disk, that the cluster is new."""

    @property
    def joined(self) -> BootstrapPlan | None:
        """The plan that this disk has joined and not abandoned, if any."""
        plan = self.plan
        return plan if plan is not None and plan.round == self.round else None

    def incarnation(self, in_round: int) -> str:
        """Return this disk's incarnation in a cluster that is bootstrapped in this round."""
        return f"{self.disk}-{in_round}" if in_round else self.disk

    def is_in(self, plan: BootstrapPlan) -> bool:
        """Return whether the plan lists this disk."""
        return plan.disk_of(self.node_id) == self.incarnation(plan.round)


class Voter(Immutable):
    """The reply of a node that has already finished bootstrapping."""

    node_id: str
    members: tuple[tuple[str, str], ...]
    """The node ID and incarnation of each member. The latter is empty if it is not known."""

    addresses: tuple[tuple[str, str], ...] = ()
    """The node ID and address of each member."""

    chosen_below: int = 0
    is_joiner: bool = False
    """Whether its data directory was created to join a cluster."""

    @property
    def is_outsider(self) -> bool:
        """Whether it still waits to join. Its members then come only from a cluster file."""
        return not self.chosen_below and self.node_id not in dict(self.members)


Answer: TypeAlias = BootstrapRecord | Voter


class Bootstrapper:
    """The bootstrap protocol of one disk.

    Persist `to_save`, then call `saved`. Send `record` to any initial member that asks, and pass
    replies to `receive`. Once `may_vote` is true, create the log from `record.joined`.
    """

    def __init__(
        self, record: BootstrapRecord, file: Configuration, *, needs_init: bool = False
    ) -> None:
        """Resume from a saved record. `file` is the initial membership in the cluster file.

        Raises `MisuseError` if a backup was restored for other members.
        """
        initial_members = self._restored_members(record) or file.quorums.members
        self.record = replace(record, initial_members=initial_members)
        """The record that is on disk, and may therefore be sent to others."""

        self.to_save: BootstrapRecord | None = None
        """The record to save next, or None."""

        self.may_vote = False
        """Whether the bootstrap is complete for this disk."""

        self.replies = dict[str, Answer]()
        """The latest reply of each initial member that is currently responding."""

        self._file = file
        self._needs_init = needs_init
        self._is_init_requested = False
        self._decide()

    def _restored_members(self, record: BootstrapRecord) -> tuple[str, ...]:
        """Return the members for which a backup was restored, if the disk holds one."""
        return record.initial_members if record.state else ()

    @property
    def others(self) -> tuple[Member, ...]:
        """The other initial members, with their addresses."""
        plan = self.record.plan
        asked = self._file if plan is None else plan.configuration
        return tuple(member for member in asked.members if member.node_id != self.record.node_id)

    @property
    def awaits_init(self) -> bool:
        """Whether this disk may not join a plan yet, because no operator has asked for one."""
        own = self.record
        if not self._needs_init or own.state or own.plan is not None:  # a restore is such a request
            return False
        return not any(record.is_initialized for record in (own, *self._peer_records()))

    @property
    def conflict(self) -> str | None:
        """What prevents the bootstrap even if all initial members run, as far as is known."""
        own_record = self.record
        plan = self.record.plan
        peer_records = self._peer_records()
        for peer_record in peer_records:
            if plan is None and peer_record.initial_members != own_record.initial_members:
                return _differing_files(own_record, peer_record)
            if peer_record.plan is not None and not own_record.is_in(peer_record.plan):
                return _lost_disks(
                    own_record.node_id, witness=peer_record.node_id, lost=own_record.node_id
                )
        if plan is not None:
            lost = [peer.node_id for peer in peer_records if not peer.is_in(plan)]
            if lost:
                return _lost_disks(
                    own_record.node_id, witness=own_record.node_id, lost=_listing(lost)
                )
        voters = [reply for reply in self.replies.values() if isinstance(reply, Voter)]
        outsiders = sorted(voter.node_id for voter in voters if voter.is_outsider)
        if outsiders:
            return _created_to_join(own_record.node_id, _listing(outsiders))
        return None

    @property
    def not_ready_reason(self) -> str:
        """What this node is waiting for, and what the operator can do about it."""
        own_record = self.record
        plan = self.record.plan
        if (conflict := self.conflict) is not None:
            return conflict
        if self.awaits_init:
            return _not_initialized(own_record.node_id)
        if not self.others:
            return f"{own_record.node_id} is bootstrapping a single-node cluster"
        peer_records = self._peer_records()
        ready = {peer.node_id for peer in peer_records if plan is None or peer.joined == plan}
        others = [peer.node_id for peer in self.others]
        missing = [peer for peer in others if peer not in ready]
        return waiting_for(own_record.node_id, missing or others)

    def receive(self, answer: Answer) -> None:
        """Handle a reply from another initial member.

        Raises `MisuseError` if the two nodes can never bootstrap a cluster together.
        """
        self.replies[answer.node_id] = answer
        if isinstance(answer, Voter):
            if not answer.is_outsider:
                self._check_voter(answer)
        elif answer.state != self.record.state:
            raise MisuseError(_differing_states(self.record, answer))
        self._decide()

    def initialize(self) -> None:
        """Handle an operator's request to start a new cluster."""
        self._is_init_requested = True
        self._decide()

    def missed(self, node_id: str) -> None:
        """Forget the reply of an unresponsive member, which may have started voting since."""
        self.replies.pop(node_id, None)

    def saved(self) -> None:
        """Report that `to_save` is on stable storage."""
        assert self.to_save is not None  # noqa: S101 - otherwise nothing was to be saved
        self.record, self.to_save = self.to_save, None
        self._decide()

    def _decide(self) -> None:
        if self.to_save is not None or self.may_vote:
            return
        record = self.record
        plan = self.record.plan
        if self._is_init_requested and not record.is_initialized:
            self.to_save = replace(record, is_initialized=True)
        elif plan is None:
            if record.initial_members != self._file.quorums.members:
                raise MisuseError(_restored_for_others(record, self._file))
            self.to_save = self._next_record()
        elif self._is_agreed(plan):
            self.may_vote = True
        elif record.joined is None:
            if self._is_void(plan, self._refusing(plan)):
                self.to_save = replace(record, plan=None)
        elif self._is_hopeless(plan):
            self.to_save = replace(record, round=record.round + 1)

    def _peer_records(self) -> list[BootstrapRecord]:
        """Return the replies of the members that are still bootstrapping."""
        return [reply for reply in self.replies.values() if isinstance(reply, BootstrapRecord)]

    # Before joining a plan.

    def _next_record(self) -> BootstrapRecord | None:
        """Return the next record to save if this disk can join or propose a plan, or None."""
        if self.awaits_init:
            return None
        records = self._peer_records()
        newest = max(record.round for record in (self.record, *records))
        for record in records:
            plan = record.joined
            if plan is not None and plan.round == newest and self._may_join(plan):
                return replace(self.record, round=newest, plan=plan)
        if self._may_propose(records):
            return replace(self.record, round=newest, plan=self._new_plan(records, newest))
        if newest > self.record.round:
            return replace(self.record, round=newest)
        return None

    def _may_join(self, plan: BootstrapPlan) -> bool:
        """Return whether a plan lists this disk, and every initial member in our cluster file.

        A member that was deleted from another node's file may hold the last copy of an older
        cluster.
        """
        return self.record.is_in(plan) and self._lists_all_members(plan)

    def _lists_all_members(self, plan: BootstrapPlan) -> bool:
        return all(plan.disk_of(name) is not None for name in self.record.initial_members)

    def _may_propose(self, records: list[BootstrapRecord]) -> bool:
        """Return whether this is the first member, no member has a plan, and all files agree."""
        own = self.record
        if own.node_id != own.initial_members[0]:
            return False
        answered = {record.node_id for record in records}
        if any(member.node_id not in answered for member in self.others):
            return False
        return all(
            record.plan is None and record.initial_members == own.initial_members
            for record in records
        )

    def _new_plan(self, records: list[BootstrapRecord], newest: int) -> BootstrapPlan:
        """Create a plan that lists the disks of all initial members."""
        everyone = (self.record, *records)
        disks = {node.node_id: node.incarnation(newest) for node in everyone}
        members = [
            Member(node.node_id, disks[node.node_id], node.address) for node in self._file.members
        ]
        configuration = replace(self._file, members=tuple(members))
        first_slot = max(node.first_slot for node in everyone)
        return BootstrapPlan(newest, configuration, self.record.state, first_slot)

    # After joining a plan.

    def _is_agreed(self, plan: BootstrapPlan) -> bool:
        """Return whether our plan is still current, and all members joined it or one is voting."""
        if self.record.joined is None:
            return False
        own = self.record.node_id, self.record.incarnation(plan.round)
        answers = [self.replies.get(peer.node_id) for peer in self.others]
        if any(isinstance(peer, Voter) and own in peer.members for peer in answers):
            return True
        return all(isinstance(peer, BootstrapRecord) and peer.joined == plan for peer in answers)

    def _is_hopeless(self, plan: BootstrapPlan) -> bool:
        """Return whether to abandon the plan because it can no longer complete.

        The plan is kept if the lost disks alone form a quorum. They may have chosen entries, and
        this disk is then the only evidence that a cluster existed.
        """
        answers = [self.replies.get(peer.node_id) for peer in self.others]
        records = [peer for peer in answers if isinstance(peer, BootstrapRecord)]
        if len(records) < len(answers):
            return False  # a silent member may already be voting
        present = {peer.node_id for peer in records if peer.is_in(plan)} | {self.record.node_id}
        is_complete = len(present) > len(records) and not self._refusing(plan)
        if is_complete and self._lists_all_members(plan):
            return False
        return self._is_void(plan, present)

    def _refusing(self, plan: BootstrapPlan) -> set[str]:
        """Return the members that will never vote in this plan, having moved to a later round."""
        records = [self.record, *self._peer_records()]
        return {
            record.node_id for record in records if record.is_in(plan) and record.round > plan.round
        }

    @staticmethod
    def _is_void(plan: BootstrapPlan, refusing: set[str]) -> bool:
        """Return whether the plan's other members are too few to form a quorum without these."""
        quorums = plan.configuration.quorums
        return quorums.blocks_phase1(refusing) or quorums.blocks_phase2(refusing)

    def _check_voter(self, voter: Voter) -> None:
        """Raise `MisuseError` if `voter` belongs to a cluster in which this disk cannot vote."""
        record = self.record
        plan = self.record.plan
        known = dict(voter.members).get(record.node_id)
        own = None if plan is None else record.incarnation(plan.round)
        if known is None or known != own:
            reason = why_too_late(record.node_id, voter.node_id, known, is_joiner=voter.is_joiner)
            raise MisuseError(reason)
        if record.joined is None:
            raise MisuseError(
                f"{record.node_id} abandoned the bootstrap that {voter.node_id} completed. If "
                f"`paxos status` shows entries on {voter.node_id}, save them with `paxos backup`, "
                "stop all nodes, and create a new cluster with `paxos restore`. If not, move the "
                f"data directory of {voter.node_id} aside, and restart both nodes"
            )


def members_to_join(node_id: str, voters: list[Voter]) -> dict[str, str]:
    """Return the address of each member if the cluster runs without this node, or else nothing.

    Raises `MisuseError` if another data directory is a member under this ID. A peer that is behind
    may not know that it was removed, so the most up-to-date peers take precedence.
    """
    for voter in sorted(voters, key=lambda voter: voter.chosen_below, reverse=True):
        incarnations = dict(voter.members)
        known = incarnations.get(node_id)
        if known:
            raise MisuseError(why_too_late(node_id, voter.node_id, known))
        if known is None and voter.node_id in incarnations:
            return dict(voter.addresses)
    return {}


def why_too_late(node_id: str, other: str, known: str | None, *, is_joiner: bool = False) -> str:
    """Explain that the cluster started without this disk.

    `known` is the incarnation that `other` expects of `node_id`: None if that is not a member,
    and empty if `other` has never learned it. `is_joiner` says whether `other` joined later.
    """
    if known is None:
        return (
            f"the cluster was bootstrapped without {node_id} (reported by {other}). Set joins = "
            f"true under [nodes.{node_id}] in cluster.toml, start {node_id} again, and run `paxos "
            f"members --add {node_id}`. {NEEDS_QUORUM}"
        )
    if not known and not is_joiner:
        return (
            f"{other} was created without a bootstrap, so it does not know the data directory of "
            f"{node_id}. If {node_id} has run before, replace it. {NEEDS_QUORUM}. If {node_id} is "
            "new, create it in the same way, with `create_store`"
        )
    return (
        f"{node_id} was already bootstrapped with another data directory (reported by {other}). "
        "Start it from that directory, but never from a copy. If it is lost, replace the node: "
        f"remove {node_id} from the members, start it as a joining node (joins = true), and add it "
        f"again. {NEEDS_QUORUM}"
    )


_listing = " and ".join


def waiting_for(own: str, missing: list[str]) -> str:
    """Explain that a new cluster does not start without these initial members."""
    names = _listing(missing)
    return (
        f"{own} is waiting for {names}: bootstrap needs all initial members. If a cluster with "
        f"this name ran before, do not remove {names} from cluster.toml: the last copy of the data "
        "may be there"
    )


def _not_initialized(own: str) -> str:
    return (
        f"{own} has no data, and waits for `paxos init`. If the cluster is new, run `paxos init "
        f"--node {own}`, on one host only. If it has run before, the data directory is missing: "
        "stop the node, and check its path and its volume"
    )


def _differing_files(own: BootstrapRecord, other: BootstrapRecord) -> str:
    return (
        f"{own.node_id} is waiting: its cluster.toml lists the initial members "
        f"{_listing(own.initial_members)}, but that of {other.node_id} lists "
        f"{_listing(other.initial_members)}. Use the same members in both files"
    )


def _created_to_join(own: str, outsiders: str) -> str:
    return (
        f"{own} is waiting: {outsiders} once started with joins = true, and cannot bootstrap from "
        f"that data directory. If the cluster is new, stop {outsiders}, move each data directory "
        "aside, and start with an empty data directory and the same cluster.toml as this node. If "
        f"the cluster has run before, start {own} from its original data directory"
    )


def _restored_for_others(record: BootstrapRecord, file: Configuration) -> str:
    return (
        f"{record.node_id} was restored for the members {_listing(record.initial_members)}, but "
        f"its settings list {_listing(file.quorums.members)}. Start it with the cluster file that "
        "was used to restore it, or stop all nodes, move their data directories aside, and restore "
        "the backup again"
    )


def _lost_disks(own: str, witness: str, lost: str) -> str:
    """Explain that a disk joined a plan together with disks that are now missing."""
    return (
        f"{own} is waiting: {witness} bootstrapped with another data directory of {lost}, and "
        "that cluster may hold data. Start from that directory. If it is lost, stop all nodes, "
        "move their data directories aside, and use `paxos restore`. If you are sure that the "
        f"cluster never ran, move the data directory of {witness} aside, and start it again"
    )


def _differing_states(own: BootstrapRecord, other: BootstrapRecord) -> str:
    """Explain that two nodes start from different backups."""
    starts: list[str] = []
    for record in (own, other):
        source = f"backup {record.state[:12]}" if record.state else "no backup"
        starts.append(f"{record.node_id} starts from {source}")
    return f"{', '.join(starts)}: run `paxos restore` on all initial members, with the same file"
