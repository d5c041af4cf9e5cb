"""Quiz questions about a node's next message.

The wrong answers come from mutants that each lack one rule, so the page can name the rule that the
reader overlooked.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from paxos.errors import ConflictError, MisuseError
from paxos.lab._model.recording import Recording
from paxos.messages import NO_VALUE, Accept, Accepted, Chosen, Envelope, Message, Promise, Proposal
from paxos.node import Acceptor, Learner, Node, Proposer
from paxos.proof.rules.breakage import Breakage
from paxos.proof.rules.mutants import MUTANTS
from paxos.proof.rules.table import CHAPTERS, rule_of
from paxos.proof.scenario.commands import Deliver, parse
from paxos.proof.scenario.words import says

ROLE_RULES = [rule.id for _, rules in CHAPTERS[:3] for rule in rules if rule.classes]
"""The rules of acceptors, proposers and learners."""

SILENCE = "(nothing)"

ELSEWHERE = "The quiz is about one decision with all rules."
"""Shown when the quiz is turned on in a run that it does not support."""


def possible_answers(run: Recording, line: str) -> dict[str, str]:
    """Map each answer choice for a delivery to the rule that it overlooks.

    The right answer maps to an empty string. The result is empty if there is nothing to guess.
    """
    command = parse(line)
    if not isinstance(command, Deliver) or run.has_time or run.cluster.breaks:
        return {}
    envelope = command.envelope
    process = run.player.servers[envelope.recipient].process
    if process is None or envelope.recipient == envelope.sender.node_id:
        return {}
    node: Node[str] = process.machine.node
    answers = {_answer(node, envelope): ""}
    for rule in ROLE_RULES:
        try:
            answers.setdefault(_answer(_without(MUTANTS[rule], node), envelope), rule)
        except ConflictError:  # this mutant would halt
            continue
    sent = next((e.message for e in node.receive(envelope).messages), None)
    if isinstance(sent, Accept):
        for wrong, rule in _instead_of(sent.proposal, node):
            answers.setdefault(wrong, rule)
    wanted = run.beats[-1].nodes[envelope.sender.node_id].wants
    if isinstance(sent, Promise) and wanted and "promises" not in run.words:  # the first question
        answers.setdefault(says(Accepted(Proposal(sent.id, wanted))), "quorum-of-promises")
    return dict(sorted(answers.items())) if len(answers) > 1 else {}


def text_without(run: Recording, at: int, rule: str) -> str:
    """Return the steps up to this beat as a scenario with one rule removed."""
    opening, *lines = run.steps_until(at)
    return "\n".join([f"{opening} breaks={rule_of(rule).id}", *lines])


def is_said_without(run: Recording, line: str, answer: str, rule: str) -> bool:
    """Whether the node really gives this answer when the run is replayed without the rule."""
    opening, *lines = text_without(run, run.last, rule).split("\n")
    other = Recording(opening)
    try:
        for step in (*lines, line):
            other.perform(step)
    except MisuseError:  # an earlier step is impossible without the rule
        return False
    command = parse(line)
    who = command.envelope.recipient if isinstance(command, Deliver) else ""
    sent = [e for e in other.sent_in(other.last) if e.sender.node_id == who]
    return answer in {says(envelope.message) for envelope in sent}


def _instead_of(proposal: Proposal[str], node: Node[str]) -> Iterator[tuple[str, str]]:
    """Yield two common wrong answers: ignoring reported votes, and counting promises as votes."""
    if node.proposer.value is not NO_VALUE:
        yield says(Accept(Proposal(proposal.id, node.proposer.value))), "adopts-a-vote"
    yield says(Chosen(proposal)), "quorum-of-votes"


def _answer(node: Node[str], envelope: Envelope[Message[str]]) -> str:
    messages = node.receive(envelope).messages
    return says(messages[0].message) if messages else SILENCE


def _without(breakage: Breakage, node: Node[str]) -> Node[str]:
    """Return a copy of a node that uses the mutant's classes."""
    made = replace(
        node,
        acceptor=breakage.made_part(Acceptor[str], node.acceptor),
        proposer=breakage.made_part(Proposer[str], node.proposer),
        learner=breakage.made_part(Learner[str], node.learner),
    )
    return breakage.made_part(Node[str], made)
