"""Extracts titles and narration from the comments of scenarios."""

import re
from collections.abc import Iterator
from functools import cache

from paxos.lab._model.recording import OWN_STEP, Recording
from paxos.lab._model.search import can_search
from paxos.lab._text.captions import names
from paxos.proof.rules.rule import OUTCOMES
from paxos.proof.rules.table import rule_of
from paxos.proof.scenario.transcript import Line, parse, shipped

FIRST: tuple[str, ...] = (
    "01-three-nodes-agree",
    "02-accepted-is-not-chosen",
    "03-a-dead-proposers-value-lives",
    "06-a-late-accept-changes-nothing",
    "09-two-proposers-duel",
    "10-one-node-comes-to-lead",
    "log-one-write",
    "log-two-writes-and-a-read",
    "log-a-hole-is-filled",
    "log-a-read-while-leaders-change",
    "log-one-tea-is-paid-twice",
    "log-a-numbered-order-is-paid-once",
    "log-a-member-is-replaced",
    "log-a-snapshot-while-the-log-grows",
)
"""The introductory stories, in order."""

SOURCES = re.compile(r"\s*\((?:PMS|Ongaro|Lamport|Gray|Howard|CASSANDRA|see |https?:)[^()]*\)")
"""References to papers."""

DROPPED = "Dropped:"
"""The first word of a scenario in which a rule is missing."""

WITHOUT_A_RULE = {
    id: text.replace("under one ID", "in one ballot") for text, id in OUTCOMES.items()
}
"""What goes wrong without a rule, by the ID of the failure. Empty if a run cannot show it."""

WITHOUT_A_RULE["nothing"] = ""

ONLY_MISLEADS = ("quorum-of-votes", "each-voter-once", "wiped-disk-is-refused")
"""Without these rules, nodes disagree, although only one value gets a quorum of votes."""

IN_THE_STORY = {
    "promise-and-vote-are-two": "two values are chosen",
    "trimmed-is-not-promised": "a leader reuses a slot that is chosen",
}
"""What the story of a rule shows, if that is not the rule's usual failure."""

NUMBERS = {1: "One", 2: "Two", 3: "Three", 4: "Four", 5: "Five", 6: "Six", 7: "Seven"}


@cache
def titles() -> dict[str, str]:
    """Return the first sentence of each shipped scenario, without its period."""
    return {
        name: text.partition("\n")[0].strip("# .").partition(". ")[0]
        for name, text in shipped().items()
    }


def is_story(name: str) -> bool:
    """Whether this is the link name of a story. A run loses its name when it is changed."""
    return name in titles() or name == "agreement"


def headline_of(run: Recording, at: int) -> str:
    """Return the caption of a beat, or the title for beat 0."""
    if at:
        return run.beats[at].caption.text
    story = run.beats[0].story or ""
    if run.cluster.breaks and not (run.own_code or run.is_explored or is_simulated(run)):
        return _promise(run)
    if title := sentences(story)[:1]:
        return title[0]
    many = len(run.visible_nodes)
    what = "write one log" if run.is_log else "must agree on one value"
    return f"{NUMBERS.get(many, many)} nodes {what}."


def failure_of(run: Recording) -> str:
    """Return the ID of the failure that the rule which this run lacks would prevent."""
    if run.has_disjoint_quorums:
        return "agreement"
    rule = rule_of(run.cluster.breaks)
    return "learns-what-is-chosen" if rule.id in ONLY_MISLEADS else rule.breaks


def _promise(run: Recording) -> str:
    """Say what goes wrong without a rule. Ask for it only if the page's search can do it, too."""
    outcome = WITHOUT_A_RULE[failure_of(run)]
    if (run.beats[0].story or "").startswith(DROPPED):
        outcome = IN_THE_STORY.get(run.cluster.breaks, outcome)
        return f"Without this rule, {outcome}. Watch how." if outcome else "Watch what happens."
    challenge = " Can you make that happen?" if can_search(run) else ""
    return f"Without this rule, {outcome or 'little changes'}.{challenge}"


def verdict(run: Recording) -> str:
    """Describe the end of a run that fails to make progress. Empty for any other run."""
    dropped_rule = run.cluster.breaks
    nodes = run.beats[-1].nodes
    if run.broken:  # it violated a rule, which is not a lack of progress
        return ""
    if is_simulated(run):
        # The title of a simulated run, which is the headline of beat 0, names its failure.
        _, _, failure = headline_of(run, 0).partition("is broken: ")
        return f"Stuck: {failure}"
    # With `own_code`, `breaks` names the user's classes instead of a rule.
    if run.is_log or not dropped_rule or run.own_code:
        return ""
    # Judge only the stories that drop a rule which is needed for progress.
    opening_comment = run.beats[0].story or ""
    is_rule_story = opening_comment.startswith(DROPPED)
    if not is_rule_story or rule_of(dropped_rule).breaks != "progress":
        return ""
    unaware = [name for name, view in nodes.items() if view.is_up and not view.knows]
    if not run.tally.chosen:
        return "Stuck: nothing is chosen."
    if unaware:
        return f"Stuck: a value is chosen, but {names(unaware)} never learned it."
    return ""


def is_simulated(run: Recording) -> bool:
    """Whether the simulator saved this run: its comment has the verdict and the command."""
    return bool(re.search(r"is broken:.*paxos\s+sim\s", run.beats[0].story or "", re.DOTALL))


def sentences(story: str) -> list[str]:
    """Return the sentences of a comment, without references, and without the dropped rule.

    Later paragraphs are for readers of the file.
    """
    first = 1 if story.startswith(DROPPED) else 0
    paragraphs = story.split("\n\n")[first:2]
    text = re.sub(r"\s+", " ", SOURCES.sub("", " ".join(paragraphs))).strip()
    return [sentence for sentence in re.split(r"(?<=[.?!])\s", text) if sentence]


def parts(text: str) -> Iterator[tuple[Line, str | None]]:
    """Yield each command of a scenario, with the comment above it if it starts a section."""
    comment: list[str] = []
    for block in parse(text):
        lines = [line.text[1:].strip() for line in block.lines if line.text.startswith("#")]
        if lines:
            comment += ["", *lines]
        for place, command in enumerate(block.commands):
            yield command, None if place else "\n".join(comment).strip()
            comment = []


@cache
def told_in(name: str) -> str:
    """Return the narration of a shipped scenario as one paragraph."""
    told = (sentences(about) for _, about in parts(shipped()[name]) if about)
    return " ".join(sentence for part in told for sentence in part)


def story_of(run: Recording, at: int) -> str:
    """Return the comment on the section of the scenario that starts at step `at`.

    The first comment appears below the title, or at step 1 in a scenario that removes a rule.
    """
    first = run.beats[0].story or ""
    here = run.beats[at].story or ""
    if first.startswith(DROPPED) and at < 2:
        return " ".join(sentences(first)) if at else ""
    return "" if here == OWN_STEP else " ".join(sentences(here)[0 if at else 1 :])
