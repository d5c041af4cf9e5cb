"""The colors of ballots and the marks of voters, shared by all parts of the page."""

from __future__ import annotations

from paxos.lab._html.markup import el
from paxos.lab._model.recording import Recording
from paxos.messages import ProposalID
from paxos.proof.scenario.diagram.picture import COLORS

MARKS = {
    "voted": "voted",
    "may": "may still vote",
    "never": "promised higher, or lost its disk",
}

LEGEND = el(
    "p",
    [[el("i", "A" * (mark == "never"), cls=mark), f" {text} "] for mark, text in MARKS.items()],
    cls="legend",
)


def color(run: Recording, ballot: ProposalID | None) -> str:
    """Return the CSS class of a ballot, or an empty string."""
    place = None if ballot is None else run.tally.places.get(ballot)
    return "" if place is None else f"b{place % COLORS}"
