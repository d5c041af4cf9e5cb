"""Decides whether a node may give up its own history for the one that its peers have.

The node's first run may have been the wrong one, in which case a replay repairs it, or a copy of a
peer's database does. But clients got the results of the leader, so a majority proves nothing.

Before any of these rules, the node checks its own `Answers`: it never gives up a call that it may
have answered with a success.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from paxos._engine.divergence.comparison import FirstRun
from paxos._engine.divergence.findings import Span
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.replay import ReplayCheck
from paxos._engine.divergence.rewrites import Rewrite
from paxos.quorum import Quorums

PROBATION_TIME: Final = 10.0
"""Seconds for which a node waits for a confirmation."""


class Case(NamedTuple):
    """The slots in which a node would give up its history, and who has the new one."""

    slots: Span
    agreeing: Mapping[str, FirstRun]
    own_id: str
    quorums: Quorums


Rule = Callable[[Case], list[str]]
"""Returns the members that confirm the new history."""


def leader_agrees(case: Case) -> list[str]:
    """A member that led while those entries were new has the results that clients got."""
    return [
        node_id
        for node_id, run in case.agreeing.items()
        if run.has_led(case.slots) and run.has_kept(case.slots)
    ]


def all_others_agree(case: Case) -> list[str]:
    """Whoever has answered those calls is among all other members, and has kept the results."""
    sure = [node_id for node_id, run in case.agreeing.items() if run.has_kept(case.slots)]
    is_unanimous = set(case.quorums.members) <= {case.own_id, *sure}
    return sure if is_unanimous else []


def first_run_agrees(case: Case) -> list[str]:
    """Any member that ran a new command first will do, because the old code only failed on it."""
    return [node_id for node_id, run in case.agreeing.items() if run.start <= case.slots.first]


def a_voter_agrees(case: Case) -> list[str]:
    """If the rest is not a quorum, one of these members voted for the entry, and checked it."""
    rest = [node_id for node_id in case.quorums.members if node_id not in case.agreeing]
    return [] if case.quorums.has_phase2(rest) else list(case.agreeing)


def earlier_code_agrees(code: int, case: Case) -> list[str]:
    """A member has run the entry with the class that this node ran last, and so has its result."""
    return [node_id for node_id in first_run_agrees(case) if case.agreeing[node_id].code == code]


def first_witness(case: Case, rules: list[Rule]) -> str | None:
    """Return a member that confirms the new history by one of these rules."""
    witnesses = [node_id for rule in rules for node_id in rule(case)]
    return witnesses[0] if witnesses else None


def confirming_member(
    observer: Observer, rewrite: Rewrite, own_id: str, quorums: Quorums
) -> str | None:
    """Return a member that confirms a replay that rewrites this node's history."""
    replay = observer.replay
    if replay.is_replaying:
        return None
    rules: list[Rule] = [leader_agrees]
    if replay.rewrites.is_rollback or not replay.rewrites.edited:
        rules.append(all_others_agree)
    if rewrite.is_new_command:
        rules.append(first_run_agrees)
    if rewrite.is_unrecorded:
        rules.append(a_voter_agrees)
        rules.append(partial(earlier_code_agrees, replay.rewrites.earlier_code))
    slots = Span(rewrite.difference.first, replay.rewrites.last_suspect_slot)
    agreeing = _agreeing(observer, rewrite, quorums)
    if replay.rewrites.changes_answers(answered_below=slots.last + 1):
        agreeing = {
            node_id: run
            for node_id, run in agreeing.items()
            if not _may_have_lost_answers(run, slots, replay)
        }
    return first_witness(Case(slots, agreeing, own_id, quorums), rules)


def differs_from_all(observer: Observer, own_id: str, quorums: Quorums) -> bool:
    """Whether no member is left that could confirm the replay."""
    divergence = observer.comparison.divergence(own_id, quorums.members)
    differing = () if divergence is None else divergence.other_side
    return set(quorums.members) <= {own_id, *differing}


def _may_have_lost_answers(run: FirstRun, slots: Span, replay: ReplayCheck) -> bool:
    """Whether a member may have given answers that only this node's history still has."""
    if run.has_recorded(slots):
        return False
    failures = replay.rewrites.unedited_failures
    if failures is not None and not run.has_recorded(failures):
        return True  # a changed file may have caused them
    # A node that first ran those calls with different code never had the member's answers.
    first_code = replay.code_checksum_at(slots.first)
    has_changed_code = first_code is not None and first_code != replay.code_checksum
    has_same_code = run.has_run(replay.code_checksum, since=slots.first)
    return not (has_changed_code and has_same_code and replay.rewrites.has_run_edit)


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
