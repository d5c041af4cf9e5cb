"""Compares two runs of the same steps, without a rule and with it."""

from __future__ import annotations

import re

from paxos.lab._html.diagram import picture_of
from paxos.lab._html.markup import Child, Html, el
from paxos.lab._model.recording import Recording
from paxos.lab.state import PageState

ROOM = 290
"""The combined height of the node rows of both pictures (pixels)."""


def with_all_rules(run: Recording) -> Recording:
    """Replay a run with all rules, beat by beat, skipping the steps that become impossible."""
    opening, *steps = run.steps_until(0)
    right = Recording(re.sub(r" breaks=\S+", "", opening))
    right.keep_pace(steps, is_first=True)
    for at in range(1, run.last + 1):
        right.keep_pace(run.steps_of(at))
    return right


def parting(run: Recording, right: Recording) -> int | None:
    """Return the first beat at which the runs differ or an invariant is violated, or None."""
    differ = (
        at
        for at, (one, other) in enumerate(zip(run.beats, right.beats, strict=True))
        if one.nodes != other.nodes or run.sent_in(at) != right.sent_in(at)
    )
    return min([*differ, *(at for at, _ in run.broken.values())], default=None)


def side_by_side(run: Recording, state: PageState, width: int) -> Html:
    """Draw both runs up to this beat, one above the other."""
    right, at = with_all_rules(run), state.at
    parts_at, rule = parting(run, right), "our code" if run.own_code else "the rule"
    row = max(40, min(64, ROOM // (2 * len(run.visible_nodes))))
    above, below = (
        picture_of(side, at, width, row, 13, paper=state.paper) for side in (run, right)
    )
    below.arrows = [arrow._replace(action="") for arrow in below.arrows]
    above.parting = below.parting = parts_at if parts_at is not None and parts_at <= at else None
    caption = right.beats[at].caption.text or "Nothing has happened yet."
    return el(
        "main",
        el("div", Html(above.inline())),
        el("p", el("b", f"With {rule}: "), caption, cls="other", aria_live="polite"),
        el("div", Html(below.inline())),
        el("p", _comparison(run, right, at, parts_at), cls="hint"),
        cls="beside",
        data_key="beside",
    )


def _comparison(run: Recording, right: Recording, at: int, parts_at: int | None) -> Child:
    """Describe how the runs differ up to this beat."""
    if parts_at is None:
        return "Both runs are the same in all steps: this run does not depend on the rule."
    if at < parts_at:
        go = el("button", f"Go to step {parts_at}", data_do=f"go {parts_at}")
        return ["So far, both are the same. ", go]
    if at == parts_at:
        return "Here the runs diverge."
    ends = [
        " and ".join(dict.fromkeys(c.value for c, when in side.tally.chosen.items() if when <= at))
        for side in (run, right)
    ]
    go_on = el("button", "Continue with all rules", data_do="restore")
    return f"Chosen above: {ends[0] or 'nothing'}. Chosen below: {ends[1] or 'nothing'}. ", go_on
