# ruff: noqa: D102 - the class docstring describes each mutant
"""Mutants that lose state, send too early, or put too much trust in a disk or a peer.

The rules are described in the Markdown file of the same name.
"""

from typing import Self, TypeAlias

from msgspec.structs import replace

from paxos.errors import ConflictError, FaultError
from paxos.log.messages import AcceptedIn, PromiseFrom
from paxos.machine import Ready
from paxos.messages import (
    NO_PROPOSAL,
    NOTHING_ACCEPTED,
    Accepted,
    Envelope,
    Identity,
    Prepare,
    Promise,
    Proposal,
)
from paxos.node import DurableState, Learner, Node, Phase, Proposer
from paxos.proof.rules.breakage import AnyMachine, DiskProxy, SendsEarly, WithAccept, WithChosen
from paxos.quorum import Quorums

Found: TypeAlias = DurableState[str] | None

# State that must survive a crash.


class ForgetsBallotNumber(Node[str]):
    """Does not save its ballot number."""

    @property
    def durable(self) -> DurableState[str]:
        return replace(super().durable, ballot=0)


class ForgetsItsPromise(Node[str]):
    """Saves its vote, but not its promise."""

    @property
    def durable(self) -> DurableState[str]:
        return replace(super().durable, promised=NO_PROPOSAL)


class ForgetsItsVote(Node[str]):
    """Saves its promise, but not its vote."""

    @property
    def durable(self) -> DurableState[str]:
        return replace(super().durable, accepted=NOTHING_ACCEPTED)


class MergesPromiseAndVoteIDs(Node[str]):
    """Uses the promised ID as the ID of its vote after a restart."""

    @classmethod
    def recover(cls, identity: Identity, quorums: Quorums, durable: Found = None) -> Self:
        node = super().recover(identity, quorums, durable)
        held = node.acceptor
        if held.accepted is NOTHING_ACCEPTED:
            return node
        vote = Proposal(held.promised, held.accepted.value)
        return replace(node, acceptor=replace(held, accepted=vote))


class TrustsTornWrite(Node[str]):
    """Trusts the promise on its disk, even if the vote next to it is newer."""

    @classmethod
    def recover(cls, identity: Identity, quorums: Quorums, durable: Found = None) -> Self:
        node = super().recover(identity, quorums, durable)
        promised = NO_PROPOSAL if durable is None else durable.promised
        return replace(node, acceptor=replace(node.acceptor, promised=promised))


class ResumesItsBallot(Node[str]):
    """Continues the ballot in which it crashed."""

    @classmethod
    def recover(cls, identity: Identity, quorums: Quorums, durable: Found = None) -> Self:
        node = super().recover(identity, quorums, durable)
        if node.proposer.ballot == NO_PROPOSAL:
            return node
        return replace(node, proposer=replace(node.proposer, phase=Phase.PREPARING))


# Senders that a node ignores.


class AcceptsWipedMember(Node[str]):
    """Accepts messages from a member that has lost its disk."""

    def _reason_to_refuse(self, envelope: Envelope[object]) -> str | None:
        return super(AcceptsWipedMember, replace(self, incarnations=()))._reason_to_refuse(envelope)


class AcceptsAnySender(Node[str]):
    """Handles every envelope, even one meant for another cluster."""

    def _reason_to_refuse(self, envelope: Envelope[object]) -> str | None:
        return None


# When messages are sent.


class SendsUnsavedPrepares(SendsEarly):
    """Sends a Prepare before its ballot number is on disk."""

    early = (Prepare,)


class SendsUnsavedPromises(SendsEarly):
    """Sends a Promise before it is on disk."""

    early = Promise, PromiseFrom


class SendsUnsavedVotes(SendsEarly):
    """Sends a vote before it is on disk."""

    early = Accepted, AcceptedIn


class CountsOwnUnsavedVote(SendsUnsavedVotes):
    """Counts its own vote before it is on disk."""

    includes_peers = False


class AnswersDuplicatesEarly(AnyMachine):
    """Answers a repeated message while the state that the reply reports is still being saved."""

    def ready(self) -> Ready[DurableState[str], str]:
        ready = super().ready()
        if ready.persist is not None or self._node.durable != self._saving:
            return ready
        answers, self._waiting = tuple(self._waiting), {}
        return replace(ready, send_after_persist=answers)


class AssumesLatestStateSaved(AnyMachine):
    """Assumes that later changes are saved too when a write completes."""

    def persisted(self, now: float | None = None) -> None:
        super().persisted(now)
        self._saved = self._node.durable


class IgnoresDiskFailure(AnyMachine):
    """Ignores that its disk has failed."""

    def failed(self, error: FaultError) -> None:
        if self._saving is not None:
            self.persisted()


# Disks.


class NeverSyncs(DiskProxy):
    """Writes, but never syncs."""

    def sync(self, file: int) -> None:
        pass


class RetriesFailedSync(DiskProxy):
    """Retries a failed sync, and trusts the second one."""

    def sync(self, file: int) -> None:
        try:
            self._disk.sync(file)
        except OSError:
            self._disk.sync(file)


class SkipsRedundantWrites(DiskProxy):
    """Skips a write that would change nothing, and the sync after it."""

    _is_changed = False

    def write_at(self, file: int, offset: int, data: bytes) -> int:
        if self._disk.read_at(file, offset, len(data)) == data:
            return len(data)
        self._is_changed = True
        return self._disk.write_at(file, offset, data)

    def sync(self, file: int) -> None:
        if self._is_changed:
            self._disk.sync(file)


# Two values under one ID.


class IgnoresConflictingPromises(Proposer[str]):
    """Keeps the first of two values reported under one ID, instead of halting."""

    def receive_promise(self, sender: str, promise: Promise[str]) -> WithAccept[Self]:
        try:
            return super().receive_promise(sender, promise)
        except ConflictError:
            return super().receive_promise(sender, Promise(promise.id, self.adopted))


class IgnoresConflictingVotes(Learner[str]):
    """Treats two values under one ID as the same proposal."""

    def receive_accepted(self, sender: str, accepted: Accepted[str]) -> WithChosen[Self]:
        alike = [vote for _, vote in self.votes if vote.id == accepted.proposal.id]
        return super().receive_accepted(sender, Accepted(alike[0]) if alike else accepted)
