"""The quiz's explanation of a wrong answer is true of the node in question."""

from __future__ import annotations

import re
from collections.abc import Callable
from random import Random

import pytest

from lab.claims import B, Facts, N, V, facts_of, is_true
from lab.hint_claims import place, promised, random_run
from paxos.lab._model.quiz import possible_answers, reason
from paxos.lab.play import played
from paxos.messages import Accept, Accepted, Message, Prepare, Promise
from paxos.proof.scenario.commands import Deliver, parse
from paxos.proof.scenario.trace import Arrived, Left
from variants import first_quick

Check = Callable[..., bool]


def votes(f: Facts, node: str) -> list[str]:
    """The votes of a node, the newest one last."""
    sent = f.sent(node, Accepted, f.all_up_to_now)
    return [f"{vote.proposal.value} in {vote.proposal.id}" for vote in sent]


def begun(f: Facts, node: str) -> str:
    """The newest ballot of a node."""
    return str(f.sent(node, Prepare, f.all_up_to_now)[-1].id)


def has_voted_in(f: Facts, ballot: str) -> bool:
    return any(vote.endswith(f" in {ballot}") for node in f.node_ids for vote in votes(f, node))


def heard(f: Facts, node: str, kind: type) -> list:
    """The messages of this kind that have arrived at a node."""
    arrived = [h.envelope for h in f.all_up_to_now if isinstance(h, Arrived)]
    return [e for e in arrived if e.recipient == node and isinstance(e.message, kind)]


def proposals(f: Facts, node: str) -> dict[str, str]:
    """What a node has proposed in each of its ballots."""
    sent = f.sent(node, Accept, f.all_up_to_now)
    return {str(each.proposal.id): each.proposal.value for each in sent}


REASONS: dict[str, Check] = {
    f"No. {N} has only asked to begin.": lambda f, m, s: (
        isinstance(m, Prepare) and str(m.id) not in proposals(f, s)
    ),
    f"No. {N} has promised {B}, and votes in no lower ballot.": lambda f, m, n, b: (
        isinstance(m, Accept) and place(str(m.proposal.id)) < promised(f, n) == place(b)
    ),
    f"No. {N} has promised {B}, and says no to lower ballots.": lambda f, m, n, b: (
        isinstance(m, Prepare) and place(str(m.id)) < promised(f, n) == place(b)
    ),
    f"No. {N} voted for {V}, and (?:its yes must report that|in no later ballot).": (
        lambda f, m, n, vote: isinstance(m, Prepare) and votes(f, n)[-1] == vote
    ),
    f"No. {N} voted for {V}, but may vote for another value in a higher ballot.": (
        lambda f, m, n, vote: (
            isinstance(m, Accept)
            and votes(f, n)[-1] == vote
            and place(str(m.proposal.id)) > place(vote.rpartition(" in ")[2])
        )
    ),
    f"No. {N} has voted in {B} already, so this question comes too late.": lambda f, m, n, b: (
        isinstance(m, Prepare) and str(m.id) == b and votes(f, n)[-1].endswith(f" in {b}")
    ),
    f"No. {N} has moved on to {B}, where a yes to {B} does not count.": lambda f, m, n, b, c: (
        begun(f, n) == b and isinstance(m, Promise) and str(m.id) == c != b
    ),
    f"No. {N} counts only one yes of {N}.": lambda f, m, n, s: (
        m in [e.message for e in heard(f, n, Promise) if e.sender.node_id == s]
    ),
    f"No. {N} counts only one vote of {N}.": lambda f, m, n, s: (
        s in [e.sender.node_id for e in heard(f, n, Accepted)]
    ),
    f"No. {N} proposes only once in each ballot.": lambda f, m, n: isinstance(m, Promise),
    f"No. {N} has promises, but nobody has voted in {B} yet.": lambda f, m, n, b: (
        (bool(heard(f, n, Promise)) or isinstance(m, Promise)) and not has_voted_in(f, b)
    ),
    f"No. {N} has received votes in different ballots, and they do not add up.": (
        lambda f, m, n: len({m.proposal.id, *(e.message.proposal.id for e in told(f, n))}) > 1
    ),
    f"No. {N} must propose the value of the highest ballot reported.": lambda f, m, n: isinstance(
        m, Promise
    ),
}
"""The form of each reason, and what must be so."""


def told(f: Facts, node: str) -> list:
    """The votes that a node has learned of, its own among them."""
    own = [h.envelope for h in f.all_up_to_now if isinstance(h, Left)]
    mine = [e for e in own if e.sender.node_id == node and isinstance(e.message, Accepted)]
    return [*heard(f, node, Accepted), *mine]


def is_so(said: str, f: Facts, message: Message[str]) -> bool:
    for form, check in REASONS.items():
        found = re.fullmatch(re.sub(r"([.?])(?=$| )", r"\\\1", form), said)
        if found and check(f, message, *found.groups()):
            return True
    return False


@pytest.mark.parametrize("seed", first_quick(range(40), 2))
def test_a_wrong_answer_gets_an_accurate_explanation(seed: int) -> None:
    random = Random(seed)
    run = random_run(random, "ABCDE" if seed % 4 == 0 else "ABC")
    for at in random.sample(range(1, run.last), 4):
        here = run.until(at)
        text = here.text_until(at)
        its = list(facts_of(text, here))[-1]
        for letter in [each for each in run.letters if each.sent <= at and not each.is_own]:
            line = run.line_of(letter, at)
            command = parse(line)
            assert isinstance(command, Deliver)
            if not here.beats[-1].nodes[letter.ends[1]].is_up:
                continue
            for rule in possible_answers(here, line).values():
                said = reason(here, command, rule) if rule else ""
                if " must propose " in said and "highest ballot that it" not in said:
                    after = f"{text}{line}\n"
                    facts = list(facts_of(after, played(after)))[-1]
                    assert is_true(said.removeprefix("No. "), facts), (seed, at, line, said)
                elif rule:
                    assert is_so(said, its, command.envelope.message), (seed, at, line, said)
