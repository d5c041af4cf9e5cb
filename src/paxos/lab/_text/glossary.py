"""The terms of this page, and what the Paxos papers and Raft call the same things."""

import re
from collections.abc import Iterable

from paxos.lab._html.markup import Html, el
from paxos.proof.scenario.diagram.picture import LEGEND

WORDS = (
    ("node, computer", "an acceptor when it votes, a proposer when it asks", "server"),
    ("ballot, such as 1.A", "ballot, round, or proposal number", "term"),
    ("\u201cMay I begin?\u201d", "Prepare (phase 1a)", "RequestVote"),
    ("yes, a promise", "Promise (phase 1b)", "a vote in an election"),
    ("\u201cPlease vote\u201d", "Accept (phase 2a)", "AppendEntries"),
    ("vote", "Accepted (phase 2b)", "the reply to AppendEntries"),
    ("no", "Nack", "a reply with a higher term"),
    ("quorum, usually a majority", "quorum", "majority"),
    ("value, drink", "value", "command, or log entry"),
    ("chosen", "chosen, or decided", "committed"),
    ("what a node knows", "what a learner has learned", "the commit index"),
    ("slot", "instance", "index"),
)

TERMS = {
    r"Prepares?": "A Prepare asks: may I begin this ballot?",
    r"Accepts?": "An Accept asks for a vote.",
    r"accept(s|ed)?": "To accept a value is to vote for it.",
    r"nacks?": "A nack is a no.",
    r"[Qq]uorums?": "A quorum is enough members: usually a majority.",
    r"IDs?": "An ID is the name of a ballot, such as 1.A.",
}
"""Definitions of the terms that the rules use."""

PAPER = {
    r"asks( again|, for every [^:]+)?: may I begin ballot (\S+)\?": r"sends Prepare(\2)\1.",
    r"May I begin ballot (\S+)\?": r"Prepare(\1)",
    r"says yes to (?:its own )?ballot (\d+\.\w+)": r"sends Promise(\1)",
    r"says no to (?:its own )?ballot": "sends a Nack for ballot",
    r"asks( again)? for votes for": r"sends Accept\1 for",
    r"said yes": "promised",
    r"has asked for votes": "has sent Accept",
    r"said no to": "sent a Nack to",
    r"Yes\. I have not voted yet\.": "Promise(nothing accepted)",
    r"Yes\. In (\S+), I voted for ([^.]+)\.": r"Promise(accepted \2 in \1)",
    r"No\. I have promised (\d+\.\w+)\.": r"Nack(promised \1)",
    r"Please vote for ([^.]+)\.": r"Accept(\1)",
    r"I vote for ([^.]+)\.": r"Accepted(\1)",
    r"\b(own|s) yes\b": r"\1 Promise",
    r"\bvoted for\b": "accepted",
    r"\bnot voted yet": "not accepted anything yet",
    r"^(\w+) votes for\b": r"\1 accepts",
    r"^asks$": "Prepare",
    r"^promises$": "Promise",
    r"^(must propose|proposes) ": "Accept ",
    r"^votes ": "Accepted ",
    r"^says no$": "Nack",
    r"^knows$": "learns",
}
"""Rewrites captions and labels with the message names of the papers."""


PRIVATE_USE = 0xF0000
"""The first of the characters that stand in for values. No reader can enter them."""


def in_paper_terms(text: str, values: Iterable[str]) -> str:
    """Rewrite a caption or label in the paper's terms: Prepare, Promise, Accept and Accepted.

    The `values` in it stay as they are. No pattern changes a value that is a single word.
    """
    phrases = [value for value in values if value in text and re.search(r"\W", value)]
    phrases.sort(key=lambda phrase: (-len(phrase), phrase))  # one may contain another
    hidden = dict(enumerate(phrases, start=PRIVATE_USE))
    for code, phrase in hidden.items():
        text = re.sub(rf"(?<!\w){re.escape(phrase)}(?!\w)", chr(code), text)
    for pattern, replacement in PAPER.items():
        text = re.sub(pattern, replacement, text)
    return text.translate(hidden)


def meanings(text: str) -> str:
    """Explain the terms that occur in a text."""
    return " ".join(meaning for term, meaning in TERMS.items() if re.search(rf"\b{term}\b", text))


def table() -> Html:
    """Return the glossary as a table."""
    head = el("tr", *(el("th", title) for title in ("On this page", "In papers on Paxos", "Raft")))
    rows = [el("tr", el("th", own), el("td", paxos), el("td", raft)) for own, paxos, raft in WORDS]
    about = (
        "Raft elects only a node with an up-to-date log. In Paxos, any node may lead: it learns"
        " from the promises what others have voted for, and proposes that."
    )
    return el("div", el("table", head, rows, cls="words"), el("p", about), el("p", LEGEND))
