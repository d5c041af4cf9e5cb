"""Draws a run that lacks a rule above the same steps with all rules."""

from paxos.lab._html.diagram import picture_of
from paxos.lab._html.markup import Child, Html, button, el
from paxos.lab._model.comparison import Comparison, compare
from paxos.lab._model.recording import Recording
from paxos.lab._text.outcomes import chosen_values, outcomes
from paxos.lab._text.stories import headline_of
from paxos.lab.state import PageState
from paxos.proof.scenario.diagram.picture import Figure, Picture

ROOM = 290
LOG_ROOM = 270
"""The combined height of the node rows of both pictures (pixels)."""

MIN_ROW = 40
MAX_ROW = 64
FONT = 13
"""The height of a node's row and the font size in these pictures (pixels)."""


def side_by_side(run: Recording, state: PageState, width: int) -> Html:
    """Return both runs up to the current beat, with their differences between them."""
    comparison = compare(run)
    above, below = _pictures(run, comparison, state, width)
    label, caption = _lower_caption(run, comparison, state.at)
    return el(
        "main",
        el("div", Html(above.inline())),
        el("p", _differences(run, comparison, state.at), cls="hint"),
        el("p", el("b", label), caption, cls="other", aria_live="polite"),
        el("div", Html(below.inline())),
        cls="beside",
        data_key="beside",
    )


def figures_of(run: Recording, state: PageState, width: int) -> list[Figure]:
    """Return the same two pictures with their captions, for a file."""
    comparison = compare(run)
    above, below = _pictures(run, comparison, state, width)
    label = "With your code: " if run.own_code else "Without the rule: "
    upper_title = (label if state.at else "") + headline_of(run, state.at)
    lower_title = "".join(_lower_caption(run, comparison, state.at))
    return [Figure(upper_title, above), Figure(lower_title, below)]


def _pictures(
    run: Recording, comparison: Comparison, state: PageState, width: int
) -> tuple[Picture, Picture]:
    at = state.at
    other = comparison.counterparts[at]
    row_count = 2 * len(run.visible_nodes)
    room = LOG_ROOM if run.is_log else ROOM
    row_height = max(MIN_ROW, min(MAX_ROW, room // row_count))
    above = picture_of(run, at, width, row_height, FONT, paper=state.paper)
    below = picture_of(comparison.correct, other, width, row_height, FONT, paper=state.paper)
    below.arrows = [arrow._replace(action="") for arrow in below.arrows]  # not clickable
    diverges_at = comparison.diverges_at
    if diverges_at is not None and diverges_at <= at:
        above.parting = below.parting = diverges_at  # drawn as a vertical line
    if above.first == below.first:  # use one scale, so that equal steps are above each other
        above.steps = below.steps = max(above.steps, below.steps)
    return above, below


def _lower_caption(run: Recording, comparison: Comparison, at: int) -> tuple[str, str]:
    """Return the label of the correct run, and the caption of its step."""
    # With `own_code`, the run uses the reader's classes instead of lacking a rule.
    reference = "our code" if run.own_code else "the rule"
    if run.has_disjoint_quorums:
        reference = "majorities"
    later = ", a little later" if comparison.goes_on and at == run.last else ""
    caption = comparison.correct.beats[comparison.counterparts[at]].caption.text
    return f"With {reference}{later}: ", caption or "Nothing has happened yet."


def _differences(run: Recording, comparison: Comparison, at: int) -> Child:
    """Describe how the runs differ up to this beat."""
    correct = comparison.correct
    other = comparison.counterparts[at]
    parts_at = comparison.diverges_at
    if parts_at is None:
        return "Both runs are the same in all steps: this run does not depend on the rule."
    if at < parts_at:
        return ["So far, both are the same. ", button(f"Go to step {parts_at}", f"go {parts_at}")]
    if at == parts_at < run.last and not run.is_log:
        return "Here the runs diverge."
    go_on = button("Continue with all rules", "restore")
    upper, lower = outcomes(run, at, correct, other)
    above = [el("b", "Above: "), upper]
    below = [el("b", "Below: "), lower]
    if run.is_log:
        return above, el("br"), below, " ", go_on
    chosen = (
        f"Chosen above: {chosen_values(run, at)}. Chosen below: {chosen_values(correct, other)}."
    )
    return chosen, " ", go_on, [el("br"), above, " ", below] if upper else None
