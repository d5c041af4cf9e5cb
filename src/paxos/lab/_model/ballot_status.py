"""The progress of a ballot: which replies it lacks, and how to continue after a loss."""

from __future__ import annotations

from typing import NamedTuple

from paxos.lab._html.markup import Child, Html, el
from paxos.lab._model.outlook import may_vote, why_lost_by
from paxos.lab._model.recording import Letter, Recording
from paxos.lab._model.tally import enough, missing
from paxos.lab._text.captions import names
from paxos.messages import Accept, Accepted, Nack, Prepare, Promise, ProposalID
from paxos.node import Phase
from paxos.proof.scenario.diagram.chart import ballot_of
from paxos.proof.scenario.words import text_of_value


class Needs(NamedTuple):
    """What a ballot needs to finish its current phase, in the global view."""

    ballot: ProposalID
    what: str
    """What its proposer is waiting for: "yes" or "vote"."""

    has: set[str]
    """The nodes that have replied. The proposer counts once it has asked itself."""

    needed: int
    enough: str
    """The quorum size in words. Empty unless every set of that size is a quorum."""

    answers: list[Letter]
    """The useful replies in flight."""

    questions: list[Letter]
    """The requests in flight that may produce a useful reply."""

    why_lost: str
    """Why the ballot can no longer succeed. Empty if it can."""

    @property
    def node_id(self) -> str:
        """The ballot's proposer."""
        return self.ballot.node_id

    @property
    def senders(self) -> list[str]:
        """The nodes whose replies are in flight."""
        return sorted({letter.ends[0] for letter in self.answers})

    @property
    def is_stuck(self) -> bool:
        """Whether it needs more replies, and no message in flight can produce one."""
        return len(self.has) < self.needed and not self.questions and not self.answers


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
    name, quorums = ballot.node_id, run.cluster.real_quorums
    view = run.beats[at].nodes[name]
    if not view.is_up or view.knows or view.ballot != ballot or view.phase is Phase.IDLE:
        return None
    is_asking = view.phase is Phase.PREPARING
    what = "yes" if is_asking else "vote"
    question, answer = (Prepare, Promise) if is_asking else (Accept, Accepted)
    why_lost, may = why_lost_by(run, at, ballot), may_vote(run, at, ballot)
    has = {*view.supporters}
    if name in may and _answers_itself(run, at, ballot):
        has.add(name)
    letters = [m for m in run.deliverable(at) if ballot_of(m.envelope.message) == ballot]
    useful = [letter for letter in letters if {*letter.ends} - {name} - has]
    wanted = Nack if why_lost else answer  # only a Nack triggers a higher ballot
    answers = [letter for letter in useful if isinstance(letter.envelope.message, wanted)]
    questions = [
        letter
        for letter in useful
        if isinstance(letter.envelope.message, question) and (why_lost or letter.ends[1] in may)
    ]
    needed, size = (
        len(has) + missing(quorums, has, is_phase1=is_asking),
        enough(quorums, is_phase1=is_asking),
    )
    return Needs(ballot, what, has, needed, size, answers, questions, why_lost)


def _answers_itself(run: Recording, at: int, ballot: ProposalID) -> bool:
    """Whether a message from a ballot's proposer to itself is in flight."""
    return any(
        letter.is_own and letter.is_in_flight(at) and ballot_of(letter.envelope.message) == ballot
        for letter in run.letters
    )


def current(run: Recording) -> ProposalID:
    """Return the ballot of the last step's newest message; otherwise the highest one."""
    touched = [letter for letter in run.letters if run.last in (letter.sent, *letter.arrived)]
    ballots = [ballot_of(letter.envelope.message) for letter in touched]
    known = [ballot for ballot in ballots if ballot in run.tally.ballots]
    return known[-1] if known else max(run.tally.ballots)


def words_of(found: Needs) -> str:
    """Say what a ballot has, and what it still needs."""
    name, what, senders = found.node_id, found.what, found.senders
    lacking = found.needed - len(found.has)
    if len(senders) >= lacking and found.enough:
        whose = names([f"{sender}'s" for sender in senders])
        are = "is" if len(senders) == 1 else "are"
        return f"{name} can go on: {whose} {what} {are} on the way." if senders else ""
    own = f"Besides its own {what}, " * (name in found.has)
    more = f"{own}{name} still needs {_number(lacking)} more"
    size = f"{found.enough} are enough" if found.enough else "they must form a quorum"
    return f"{more}, but none is coming." if found.is_stuck else f"{more}: {size}."


def _number(many: int) -> str:
    return {1: "one", 2: "two", 3: "three"}.get(many, str(many))


def retry_command(run: Recording, at: int, name: str) -> str:
    """Return the command that makes a node retry.

    That is a timer tick, which resends the request, or a higher ballot after a Nack.
    """
    view = run.beats[at].nodes[name]
    return f"propose {name} {text_of_value(view.wants)}" if view.is_refused else f"tick {name}"


def advice(run: Recording, found: Needs) -> Child:
    """Describe what a ballot needs after the last beat. If it is stuck, offer a remedy.

    If the last step belongs to another ballot that can no longer succeed, say that first.
    """
    last, text = needs_of(run, run.last, current(run)), found.why_lost or words_of(found)
    if last and last.why_lost and not found.why_lost:
        text = f"{_refusal(run, last)} {text}"
    return [text, " ", _remedy(run, found)] if found.is_stuck else text


def _refusal(run: Recording, lost: Needs) -> str:
    """Name the nodes that rejected a doomed ballot. If too few have, say why it is doomed."""
    said_no = {
        letter.ends[0]
        for letter in run.letters
        if isinstance(letter.envelope.message, Nack) and letter.envelope.message.id == lost.ballot
    }
    if run.cluster.real_quorums.blocks_phase2(said_no):
        return f"{names(sorted(said_no))} said no to {lost.node_id}."
    return lost.why_lost


def _remedy(run: Recording, found: Needs) -> Child:
    """Offer a retry for a stuck ballot, or a repair if too few nodes are reachable."""
    name, nodes, quorums = found.node_id, run.beats[-1].nodes, run.cluster.real_quorums
    near = found.has | {
        other
        for other, view in nodes.items()
        if view.is_up and view.is_first_disk and not {(name, other), (other, name)} & run.player.cut
    }
    is_enough = quorums.has_phase1 if found.what == "yes" else quorums.has_phase2
    if is_enough(near):
        return _button(f"Let {name} retry", retry_command(run, run.last, name))
    down = [other for other, view in nodes.items() if not view.is_up]
    return _button(f"Restart {down[0]}", f"restart {down[0]}") if down else "Reconnect a link."


def _button(text: str, command: str) -> Html:
    return el("button", text, data_do=f"act {command}")
