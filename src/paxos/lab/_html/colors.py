"""A ballot keeps its colour wherever the page shows it, and a voter its mark."""

from __future__ import annotations

from paxos.lab._html.markup import el
from paxos.lab._model.recording import Recording
from paxos.messages import ProposalID
from paxos.proof.scenario.diagram.style import BALLOT_STYLES

MARKS = {
    "voted": "has voted",
    "may": "may still vote",
    "never": "has promised a higher ballot, or lost its disk",
}

LEGEND = el(
    "p",
    [[el("i", "A" * (mark == "never"), cls=mark), f"{told} "] for mark, told in MARKS.items()],
    cls="legend",
)


def colour(run: Recording, ballot: ProposalID) -> str:
    """Return the class of a ballot; nothing if there is none."""
    place = run.tally.places.get(ballot)
    return "" if place is None else f"b{place % len(BALLOT_STYLES)}"
