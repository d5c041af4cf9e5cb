"""Quiz questions about a node's next message.

The wrong answers come from mutants that each lack one rule, so the page can name the rule that the
reader overlooked.
"""

from contextlib import suppress

from paxos.errors import ConflictError, MisuseError
from paxos.lab._model.recording import Recording
from paxos.lab._text.log_words import says
from paxos.messages import (
    NO_VALUE,
    Accept,
    Accepted,
    Chosen,
    Envelope,
    Message,
    Prepare,
    Promise,
    Proposal,
)
from paxos.node import Node
from paxos.proof.rules.breakage import Breakage
from paxos.proof.rules.mutants import MUTANTS
from paxos.proof.rules.table import CHAPTERS, rule_of
from paxos.proof.scenario.commands import Deliver, parse
from paxos.proof.scenario.diagram.chart import ballot_of
from paxos.proof.sim.player import Player

ROLE_RULES = [rule.id for _, rules in CHAPTERS[:3] for rule in rules if rule.classes]
"""The rules of acceptors, proposers and learners."""

SILENCE = "(nothing)"


def can_quiz(run: Recording) -> bool:
    """Whether the quiz supports a run: one decision, with all rules, and without timers."""
    return not (run.has_time or run.is_log or run.cluster.breaks)


def possible_answers(run: Recording, line: str) -> dict[str, str]:
    """Map each answer choice for a delivery to the rule that it overlooks.

    The right answer maps to an empty string. The result is empty if there is nothing to guess.
    """
    command = parse(line)
    if not isinstance(command, Deliver) or not isinstance(run.player, Player):
        return {}
    if not can_quiz(run):
        return {}
    envelope = command.envelope
    process = run.player.servers[envelope.recipient].process
    if process is None or envelope.recipient == envelope.sender.node_id:
        return {}
    node: Node[str] = process.machine.node
    # Nodes are immutable, so trying out the delivery does not change the run.
    answers = {_answer(node, envelope): ""}
    for rule in ROLE_RULES:
        with suppress(ConflictError):  # this mutant would halt
            mutant = _without(MUTANTS[rule], node)
            answers.setdefault(_answer(mutant, envelope), rule)

    # Add the common mistakes of readers. `says` puts a message into words.
    outgoing = node.receive(envelope).messages
    reply = outgoing[0].message if outgoing else None
    if isinstance(reply, Accept):
        own_value = node.proposer.value
        if own_value is not NO_VALUE:
            ignores_votes = Accept(Proposal(reply.proposal.id, own_value))
            answers.setdefault(says(ignores_votes), "adopts-a-vote")
        decides_early = Chosen(reply.proposal)
        answers.setdefault(says(decides_early), "quorum-of-votes")
    senders_value = run.beats[-1].nodes[envelope.sender.node_id].wants
    # `run.words` has the first word of each label that the picture has shown so far.
    is_first_promise = "promises" not in run.words
    if isinstance(reply, Promise) and senders_value and is_first_promise:
        votes_early = Accepted(Proposal(reply.id, senders_value))
        answers.setdefault(says(votes_early), "quorum-of-promises")
    if len(answers) == 1:  # there is no wrong answer to offer
        return {}
    return dict(sorted(answers.items()))


def replayed_without(run: Recording, rule: str) -> Recording:
    """Replay a run without a rule, skipping the steps that become impossible."""
    opening, *steps = run.steps_until(run.last)
    other = Recording(f"{opening} breaks={rule_of(rule).id}")
    for step in steps:
        with suppress(MisuseError):
            other.perform(step)
    return other


def _answer(node: Node[str], envelope: Envelope[Message[str]]) -> str:
    messages = node.receive(envelope).messages
    return says(messages[0].message) if messages else SILENCE


def _without(breakage: Breakage, node: Node[str]) -> Node[str]:
    """Return a copy of a node that uses the mutant's classes."""
    return breakage.made_part(Node[str], breakage.with_roles(node))


OWN_VOTE = "voted for {view.vote.value} in {view.vote.id}"

REASONS = {
    "promise-refuses-lower": "has promised {view.promised}, and votes in no lower ballot",
    "promise-never-falls": "has promised {view.promised}, and says no to lower ballots",
    "promise-tells-of-the-vote": f"{OWN_VOTE}, and its yes must report that",
    "promise-tells-the-voted-id": f"{OWN_VOTE}, and in no later ballot",
    "equal-prepare-equal-answer": (
        "has voted in {ballot} already, so this question comes too late"
    ),
    "vote-may-change": f"{OWN_VOTE}, but may vote for another value in a higher ballot",
    "adopts-the-highest": "must propose the value of the highest ballot reported",
    "promises-of-this-ballot": (
        "has moved on to {view.ballot}, where a yes to {ballot} does not count"
    ),
    "each-promiser-once": "counts only one yes of {sender}",
    "one-value-a-ballot": "proposes only once in each ballot",
    "quorum-of-votes": "has promises, but nobody has voted in {ballot} yet",
    "votes-of-one-ballot": "has received votes in different ballots, and they do not add up",
    "each-voter-once": "counts only one vote of {sender}",
}
"""The fact that a wrong answer overlooks, by rule ID."""


def reason(run: Recording, command: Deliver, rule: str) -> str:
    """Explain why an answer that overlooks this rule is wrong."""
    if rule.startswith("adopts-"):
        # Play the step on a copy. If a vote constrains the proposer, the caption explains that.
        run_copy = run.until(run.last)
        run_copy.perform(str(command))
        caption = run_copy.beats[-1].caption
        if caption.mark.startswith("must"):  # the label is "must propose VALUE"
            return f"No. {caption.text}"
    sender = command.envelope.sender.node_id
    name = command.envelope.recipient
    message = command.envelope.message
    view = run.beats[-1].nodes[name]
    if rule == "quorum-of-promises" and isinstance(message, Prepare):
        return f"No. {sender} has only asked to begin."
    if rule in REASONS:
        why = REASONS[rule].format(view=view, ballot=ballot_of(message), sender=sender)
        return f"No. {name} {why}."
    return "No. That forgets a rule."
