"""Explains in one sentence why a quiz answer is wrong."""

from __future__ import annotations

from paxos.lab._model.recording import Recording
from paxos.messages import Prepare
from paxos.proof.rules.table import rule_of
from paxos.proof.scenario.commands import Deliver
from paxos.proof.scenario.diagram.chart import ballot_of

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
        after = run.until(run.last)
        after.perform(str(command))
        told = after.beats[-1].caption
        if told.mark.startswith("must"):
            return f"No. {told.text}"
    sender, name = command.envelope.sender.node_id, command.envelope.recipient
    message, view = command.envelope.message, run.beats[-1].nodes[name]
    if rule == "quorum-of-promises" and isinstance(message, Prepare):
        return f"No. {sender} has only asked to begin."
    if rule in REASONS:
        why = REASONS[rule].format(view=view, ballot=ballot_of(message), sender=sender)
        return f"No. {name} {why}."
    return f"No. That forgets a rule: {rule_of(rule).rule}"
