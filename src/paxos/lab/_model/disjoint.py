"""Models for the search in a cluster whose quorums need not overlap.

The explorer's own model tries only one pair of quorums. That suffices for a new cluster, but a
reader's steps may have spoiled that pair.
"""

from paxos.messages import Accept, Chosen, Nack, Prepare
from paxos.proof.verify.decision_model import DecisionModel
from paxos.proof.verify.model import AnyEnvelope


class AllQuorums(DecisionModel):
    """Every request may reach every node. A large cluster has too many such states."""

    def is_delivered(self, envelope: AnyEnvelope) -> bool:
        return not isinstance(envelope.message, Nack | Chosen)


class OppositeQuorums(AllQuorums):
    """The nodes stand in a row, with a proposer at each end that asks only the nearest ones."""

    def is_delivered(self, envelope: AnyEnvelope) -> bool:
        is_prepare = isinstance(envelope.message, Prepare)
        if not isinstance(envelope.message, Prepare | Accept):
            return super().is_delivered(envelope)
        proposals = self.bounds.proposals
        first, _ = proposals[0]
        last, _ = proposals[-1]
        row = sorted(self.bounds.cluster.members, key=lambda name: (name == last, name != first))
        if envelope.sender.node_id != first:
            row.reverse()
        quorums = self.bounds.cluster.real_quorums
        size = quorums.phase1 if is_prepare else quorums.phase2
        return envelope.recipient in row[:size]
