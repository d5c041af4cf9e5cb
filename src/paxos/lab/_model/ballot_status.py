"""The progress of a ballot: which replies it lacks, and whether it can still succeed."""

from typing import NamedTuple

from paxos.lab._model.recording import Letter, Recording
from paxos.lab._model.tally import missing, up_to
from paxos.lab._text.captions import have
from paxos.messages import Accept, Accepted, Nack, Prepare, Promise, ProposalID
from paxos.node import Phase
from paxos.proof.scenario.syntax import text_of_value


class Needs(NamedTuple):
    """What a ballot needs to finish its current phase, in the global view."""

    ballot: ProposalID

    is_phase1: bool
    has: frozenset[str]
    """The nodes that have replied. The proposer counts once it has asked itself."""

    lacks: int
    """How many more replies it needs."""

    answers: list[Letter]
    """The useful replies in flight."""

    questions: list[Letter]
    """The requests in flight that may produce a useful reply."""

    why_lost: str
    """Why the ballot can no longer succeed. Empty if it can."""

    @property
    def is_stuck(self) -> bool:
        """Whether it needs more replies, and no message in flight can produce one."""
        return self.lacks > 0 and not self.questions and not self.answers


def needs(run: Recording) -> Needs | None:
    """Return the needs of the last step's ballot, or else of the highest active one.

    Ballots that can still succeed take precedence.
    """
    if run.is_log or not run.tally.ballots:
        return None
    ballots = dict.fromkeys([current(run), *sorted(run.tally.ballots, reverse=True)])
    found = [*filter(None, (needs_of(run, run.last, ballot) for ballot in ballots))]
    return min(found, key=lambda status: bool(status.why_lost), default=None)


def needs_of(run: Recording, at: int, ballot: ProposalID) -> Needs | None:
    """Return what a ballot needs after this beat, or None if it is no longer active."""
    name = ballot.node_id
    view = run.beats[at].nodes[ballot.node_id]
    if not view.is_up or view.knows or view.ballot != ballot or view.phase is Phase.IDLE:
        return None
    is_phase1 = view.phase is Phase.PREPARING
    question, answer = (Prepare, Promise) if is_phase1 else (Accept, Accepted)
    why_lost = why_lost_by(run, at, ballot)
    may = may_vote(run, at, ballot)
    asks_itself = any(m.is_own and m.ballot == ballot and m.is_in_flight(at) for m in run.letters)
    has = view.supporters | {name} if name in may and asks_itself else view.supporters
    useful = [m for m in run.deliverable(at) if m.ballot == ballot and {*m.ends} - {name} - has]
    wanted = Nack if why_lost else answer  # only a Nack triggers a higher ballot
    answers = [m for m in useful if isinstance(m.message, wanted)]
    questions = [m for m in useful if isinstance(m.message, question)]
    questions = [m for m in questions if why_lost or m.ends[1] in may]
    lacks = missing(run.cluster.real_quorums, has, is_phase1=is_phase1)
    return Needs(ballot, is_phase1, has, lacks, answers, questions, why_lost)


def current(run: Recording) -> ProposalID:
    """Return the ballot of the last step's newest message; otherwise the highest one."""
    touched = [m.ballot for m in run.letters if run.last in (m.sent, *m.arrived)]
    known = [ballot for ballot in touched if ballot in run.tally.ballots]
    return known[-1] if known else max(run.tally.ballots)


def retry_command(run: Recording, at: int, name: str) -> str:
    """Return the command that makes a node retry.

    That is a timer tick, which resends the request, or a higher ballot after a Nack.
    """
    view = run.beats[at].nodes[name]
    return f"propose {name} {text_of_value(view.wants)}" if view.is_refused else f"tick {name}"


def may_vote(run: Recording, at: int, ballot: ProposalID) -> list[str]:
    """Return the members that have promised nothing higher than a ballot, and kept their disks."""
    views = {name: run.beats[at].nodes[name] for name in run.cluster.real_quorums.members}
    return [name for name, v in views.items() if v.is_first_disk and v.disk.promised <= ballot]


def why_lost_by(run: Recording, at: int, ballot: ProposalID) -> str:
    """Say which promises block a ballot. Empty if it can succeed, or if a rule is removed."""
    quorums = run.cluster.real_quorums
    nodes = run.beats[at].nodes
    proposed = [c for c in up_to(at, run.tally.proposed) if c.id == ballot]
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
