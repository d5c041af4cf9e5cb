"""Decides whether a peer confirms a replay that rewrites this node's history.

The node's own first run may have been the wrong one, in which case the replay has repaired it.
Until that is known, the node is on *probation*: it votes and compares itself, but does not serve.
"""

from typing import Final

from msgspec.structs import replace

from paxos.engine._divergence.comparison import FirstRun
from paxos.engine._divergence.observer import Observer
from paxos.engine._divergence.rewrites import Rewrite
from paxos.quorum import Quorums

PROBATION_TIME: Final = 10.0
"""Seconds for which a node waits for a confirmation."""


def confirming_member(
    observer: Observer, rewrite: Rewrite, quorums: Quorums, proposer: str
) -> str | None:
    """Return a member that vouches for the replay. `proposer` last proposed the suspect entry."""
    if observer.replay.is_replaying:
        return None
    agreeing = _agreeing(observer, rewrite, quorums)
    is_quorum = quorums.has_phase1(agreeing) and quorums.has_phase2(agreeing)
    is_rollback = observer.replay.rewrites.is_rollback
    if is_rollback and is_quorum:
        return min(agreeing)
    rest = [node_id for node_id in quorums.members if node_id not in agreeing]
    if rewrite.is_unrecorded and not quorums.has_phase2(rest):
        return min(agreeing)  # one of them has voted for that entry, and has passed this check
    # Otherwise, the first follower with a bad edit would spread it through a rolling deploy,
    # although clients got the results of the leader.
    trusts_followers = is_rollback or is_quorum or rewrite.is_new_command
    for node_id, first_run in agreeing.items():
        suspects = rewrite.difference
        ran_first = first_run.start <= suspects.first or first_run.covers(suspects)
        has_led = node_id == proposer and not first_run.has_inherited(suspects.last)
        if ran_first and (trusts_followers or has_led):
            return node_id
    return None


def differs_from_all(observer: Observer, own_id: str, quorums: Quorums) -> bool:
    """Whether no member is left that could confirm the replay."""
    divergence = observer.comparison.divergence(own_id, quorums.members)
    differing = () if divergence is None else divergence.other_side
    return set(quorums.members) <= {own_id, *differing}


def _agreeing(observer: Observer, rewrite: Rewrite, quorums: Quorums) -> dict[str, FirstRun]:
    comparison = observer.comparison
    replay = observer.replay
    differing = rewrite.difference.merge(replay.difference)
    last = max(differing.last, replay.rewrites.last_suspect_slot)
    replayed = replace(rewrite.difference, last=last)
    agreeing = comparison.agreeing_on(replayed, quorums.members)
    if replay.rewrites.edited:
        # A large or busy state has no common sample in time. The same code gives the same state.
        by_results = comparison.agreeing_on(replace(replayed, attributes=()), quorums.members)
        for node_id, first_run in by_results.items():
            if first_run.code == replay.code_checksum:
                agreeing[node_id] = first_run
    return agreeing
