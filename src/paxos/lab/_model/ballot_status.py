"""The progress of a ballot: which replies it lacks, and whether it can still succeed."""

from typing import NamedTuple

from paxos.lab._model.letter import Letter
from paxos.lab._model.recording import Recording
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
    proposer = ballot.node_id
    view = run.beats[at].nodes[proposer]
    if not view.is_up or view.knows or view.ballot != ballot or view.phase is Phase.IDLE:
        return None
    is_phase1 = view.phase is Phase.PREPARING
    why_lost = why_lost_by(run, at, ballot)
    possible_voters = may_vote(run, at, ballot)
    letters = [letter for letter in run.letters if letter.ballot == ballot]
    # A message from the proposer to itself needs no network, so its support is counted in advance.
    asks_itself = any(letter.is_own and letter.is_in_flight(at) for letter in letters)
    supporters = view.supporters
    if asks_itself and proposer in possible_voters:
        supporters = supporters | {proposer}

    request_type = Prepare if is_phase1 else Accept
    reply_type: type = Promise if is_phase1 else Accepted
    if why_lost:  # the ballot cannot succeed, so the useful reply is one that ends it
        reply_type = Nack
    replies: list[Letter] = []
    requests: list[Letter] = []
    for letter in run.deliverable(at):
        sender, recipient = letter.ends
        is_counted_already = {sender, recipient} <= {proposer, *supporters}
        if letter.ballot != ballot or is_counted_already:
            continue
        if isinstance(letter.message, reply_type):
            replies.append(letter)
        may_get_useful_reply = bool(why_lost) or recipient in possible_voters
        if isinstance(letter.message, request_type) and may_get_useful_reply:
            requests.append(letter)
    missing_count = missing(run.cluster.real_quorums, supporters, is_phase1=is_phase1)
    return Needs(
        ballot,
        is_phase1,
        has=supporters,
        lacks=missing_count,
        answers=replies,
        questions=requests,
        why_lost=why_lost,
    )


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
    """Say which higher promises keep a ballot from succeeding, as of beat `at`.

    Empty if it can still succeed. Also empty if a rule is removed or a blocking node has lost its
    disk, because then promises do not tell the whole story.
    """
    quorums = run.cluster.real_quorums
    nodes = run.beats[at].nodes
    candidates = up_to(at, run.tally.proposed)
    proposed = [candidate for candidate in candidates if candidate.id == ballot]
    possible_voters = set(may_vote(run, at, ballot))
    for candidate in proposed:  # a vote still counts after a higher promise
        possible_voters.update(run.tally.voters_of(candidate, at))
    blockers = [name for name in sorted(quorums.members) if name not in possible_voters]
    has_lost_disks = not all(nodes[name].is_first_disk for name in blockers)
    if run.cluster.breaks or quorums.has_phase2(possible_voters) or has_lost_disks:
        return ""

    outcome = f"Ballot {ballot} cannot win"
    if proposed:
        outcome = f"The value {proposed[0].value} cannot be chosen in {ballot}"
    promises = {nodes[name].disk.promised for name in blockers}
    promised = promises.pop() if len(promises) == 1 else "higher ballots"
    return f"{outcome} anymore: {have(blockers)} promised {promised}."
