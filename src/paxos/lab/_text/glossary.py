"""The words of this page, and what papers and Raft call the same things."""

from __future__ import annotations

import re
from functools import cache
from typing import NamedTuple

from paxos.lab._html.markup import Html, el


class Word(NamedTuple):
    """One thing, and its names."""

    here: str
    paxos: str
    raft: str


WORDS = (
    Word("computer", "node; an acceptor when it votes, a proposer when it asks", "server"),
    Word("ballot", "ballot, or round; its name is the proposal ID", "term"),
    Word("\u201cMay I begin?\u201d", "Prepare (phase 1a)", "RequestVote"),
    Word("yes, a promise", "Promise (phase 1b)", "a vote in an election"),
    Word("\u201cPlease vote\u201d", "Accept (phase 2a)", "AppendEntries"),
    Word("vote", "Accepted (phase 2b)", "the answer to AppendEntries"),
    Word("no", "nack", "an answer with a higher term"),
    Word("majority", "quorum", "majority"),
    Word("drink", "value", "command, or log entry"),
    Word("chosen", "chosen, or decided", "committed"),
    Word("what a computer knows", "what a learner has learned", "the commit index"),
    Word("slot", "instance", "index"),
)

TERMS = {
    r"Prepares?": "A Prepare asks: may I begin this ballot?",
    r"Accepts?": "An Accept asks for a vote.",
    r"accept(s|ed)?": "To accept a drink is to vote for it.",
    r"nacks?": "A nack is a no.",
    r"[Qq]uorums?": "A quorum is enough members: usually a majority.",
    r"IDs?": "An ID is the name of a ballot, such as 1.A.",
}
"""Terms that the texts of the rules use, each with its meaning."""


PLAIN = {
    "node|acceptor|learner|proposer": "computer",
    "value": "drink",
    "quorums": "majorities",
    "(?<!is a )quorum(?! for each)": "majority",  # for one rule, quorums have other sizes
}
"""The words of this page for terms of the rules, which would be new to many readers."""


@cache
def plain(text: str) -> str:
    """Write a rule in the words of this page."""
    for terms, word in PLAIN.items():
        text = re.sub(rf"\b([Aa])n (?={terms})", r"\1 ", text)
        text = re.sub(rf"\b(?:{terms})(s?)\b", rf"{word}\1", text)
        text = re.sub(rf"\b(?:{terms.title()})(s?)\b", rf"{word.title()}\1", text)
    return text


def meanings(text: str) -> str:
    """Explain the terms that stand in a text."""
    return " ".join(told for term, told in TERMS.items() if re.search(rf"\b{term}\b", text))


def table() -> Html:
    """Return the words as a table."""
    head = el("tr", *(el("th", title) for title in ("On this page", "In papers on Paxos", "Raft")))
    rows = [
        el("tr", el("th", word.here), el("td", word.paxos), el("td", word.raft)) for word in WORDS
    ]
    about = (
        "Raft elects only a node with an up-to-date log. In Paxos, any node may lead: it learns"
        " from the promises what others have voted for, and proposes that."
    )
    return el("div", el("table", head, rows, cls="words"), el("p", about))
