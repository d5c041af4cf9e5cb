"""The outlook of a ballot: who may still vote in it, and whether it can still succeed."""

from __future__ import annotations

from paxos.lab._model.recording import Recording
from paxos.lab._text.captions import have
from paxos.messages import ProposalID


def may_vote(run: Recording, at: int, ballot: ProposalID) -> list[str]:
    """Return the members that have promised nothing higher than a ballot, and kept their disks."""
    nodes = run.beats[at].nodes
    return [
        name
        for name in run.cluster.real_quorums.members
        if nodes[name].is_first_disk and nodes[name].disk.promised <= ballot
    ]


def why_lost_by(run: Recording, at: int, ballot: ProposalID) -> str:
    """Say which promises block a ballot. Empty if it can succeed, or if a rule is removed."""
    quorums, nodes = run.cluster.real_quorums, run.beats[at].nodes
    proposed = [c for c, since in run.tally.proposed.items() if c.id == ballot and since <= at]
    voters = {voter for c in proposed for voter in run.tally.voters_of(c, at)}
    able = {*may_vote(run, at, ballot), *voters}
    refuse = [name for name in sorted(quorums.members) if name not in able]
    has_lost_disks = not all(nodes[name].is_first_disk for name in refuse)
    if run.cluster.breaks or quorums.has_phase2(able) or has_lost_disks:
        return ""
    what = f"Ballot {ballot} cannot win"
    if proposed:
        value = proposed[0].value
        what = f"{value[:1].upper()}{value[1:]} cannot be chosen in {ballot}"
    higher = {nodes[name].disk.promised for name in refuse}
    promised = higher.pop() if len(higher) == 1 else "higher ballots"
    return f"{what} anymore: {have(refuse)} promised {promised}."
