"""Members that the classes of single-decree Paxos had in earlier releases."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from paxos.messages import NO_PROPOSAL, NOTHING_CHOSEN, ProposalID
from paxos.timing import NEVER


class LeaderID(ProposalID):
    """A leader's ballot ID that also has the attributes `ballot`, `since` and `until`.

    One release returned a plain ID, and another returned an object. This class works as both.
    """

    ballot: ProposalID
    since: float
    until: float

    @classmethod
    def of(cls, ballot: ProposalID, since: float, until: float) -> LeaderID:
        """Return the ID with these attributes. Only the ID counts in comparisons."""
        leader = cls(*ballot)
        leader.ballot = ballot
        leader.since = since
        leader.until = until
        return leader


def keep_old_members(heartbeats_class: Any, node_class: Any) -> None:
    """Add the members of 0.1.0 to `Heartbeats` and `Node`, whose files should teach only Paxos."""

    def challenge_at(self: Any) -> Any:
        return NEVER if self.leads else self.waits_until

    def challenge_with(self: Any, ballot: ProposalID) -> Any:
        return replace(self, ballot=ballot)

    def leader_until(self: Any) -> Any:
        return -NEVER if self.followed.ballot == NO_PROPOSAL else self.followed.until

    heartbeats_class.challenge_at = property(challenge_at)
    heartbeats_class.challenge_with = challenge_with
    heartbeats_class.heard_round = property(lambda self: self.heard.round)
    heartbeats_class.leader_since = property(lambda self: self.followed.since)
    heartbeats_class.leader_until = property(leader_until)
    node_class.needs_a_leader = property(lambda self: self.chosen is NOTHING_CHOSEN)
