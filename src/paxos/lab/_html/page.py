"""The whole page for one run and one place in it."""

from __future__ import annotations

from paxos.lab._html import board, dialogs
from paxos.lab._html import header as guide
from paxos.lab._html import panels as below
from paxos.lab._html.comparison import side_by_side
from paxos.lab._html.diagram import diagram
from paxos.lab._html.markup import Html, el, join
from paxos.lab._model.recording import Recording
from paxos.lab._text.hints import next_letters
from paxos.lab._text.lessons import LECTURE, LESSONS
from paxos.lab._text.stories import DROPPED, is_story, titles
from paxos.lab.state import FRESH, PageState

NARROW = 900
"""Below this width (pixels), the picture stands above the nodes."""

WIDEST = 1500


def body(run: Recording, state: PageState, width: int) -> Html:
    """Return all that stands in the page's body."""
    is_fresh = run.last == 0 and not run.is_log
    is_beside = state.beside and run.cluster.breaks is not None and not is_fresh
    if is_fresh:
        main = _wishes(run)
    elif is_beside:
        main = side_by_side(run, state.at, min(width, WIDEST) - 40)
    else:
        is_led = state.at == run.last and state.lesson < 1 and not is_story(state.name)
        main = _board(run, state.at, width, next_letters(run) if is_led else frozenset())
    parts = [_header(state), guide.guide(run, state), main]
    if is_fresh:
        parts += [] if run.cluster.breaks else [_doors(state)]
    else:
        parts.append(_time(run, state))
        if not (is_beside or state.lecture):
            is_secret = guide.is_secret(run, state.lesson)
            parts.append(
                below.below(run, state.at, is_secret=is_secret, is_first=_is_first(run, state))
            )
    if state.seeks:
        parts.append(el("i", hidden=True, data_do="seek", data_after=0))
    kind = f"{' fresh' * is_fresh}{' log-page' * run.is_log}"
    classes = f"page of-{min(len(run.cluster.node_ids), 7)}{kind}"
    return join(
        [
            el("div", parts, cls=classes, data_key="page", data_zoom=zoom(state)),
            dialogs.dialog(run, state),
        ]
    )


def _is_first(run: Recording, state: PageState) -> bool:
    """Whether the reader is in a first ballot of free play, and has chosen nothing yet."""
    is_free = run.text_until(0) == FRESH and state.lesson < 1
    return is_free and len(run.tally.ballots) < 2 and not run.tally.chosen


def zoom(state: PageState) -> float:
    """Return how much larger than usual everything is."""
    return 1.25 if state.lecture else 1.0


def _header(state: PageState) -> Html:
    if state.lecture:
        place = el("span", f"Story {state.lecture} of {len(LECTURE)}")
        more = state.lecture < len(LECTURE)
        following = el("button", "Next story", data_do=f"lecture {state.lecture + 1}")
        end = el("button", "End the lecture", data_do="start")
        return el("header", el("h1", "Paxos lab"), el("nav", place, more and following, end))
    buttons = [
        el("button", "Start again", data_do="start"),
        el("button", "Lessons", data_do="open lessons"),
        el("button", "Stories", data_do="open stories"),
        el("button", "Words", data_do="open words"),
        el("button", "Break a rule", data_do="open rules", cls="danger"),
    ]
    title = titles().get(state.name, DROPPED)
    how = "it plays by itself." if state.plays else "press Play."
    about = title if state.at else f"{how} Next shows single steps."
    story = None if title.startswith(DROPPED) else el("p", el("b", "Story: "), about)
    return el("header", el("h1", "Paxos lab"), story, el("nav", buttons))


def _wishes(run: Recording) -> Html:
    """Everybody wants another drink. A click on a wish begins the first ballot."""
    wishes = [
        el(
            "button",
            f"{board.drink(run, name).capitalize()}, please!",
            data_do=f"act propose {name} {board.drink(run, name)}",
            data_next=".letter button",
        )
        for name in run.cluster.node_ids
    ]
    lines = [
        el("li", el("b", name), wish)
        for name, wish in zip(run.cluster.node_ids, wishes, strict=True)
    ]
    return el("main", el("ol", lines, cls="wishes"))


def _doors(state: PageState) -> Html:
    doors = [
        ("lesson 0", "Take a lesson", f"{len(LESSONS)} small puzzles, a minute each."),
        (
            "start 03-a-dead-proposers-value-lives",
            "Watch a story",
            "A computer dies. What it wanted lives on.",
        ),
        ("start log", "Write a log", "One leader, and one decision after the other."),
        (
            "open rules",
            "Break a rule",
            "Paxos never chooses two drinks. Without a rule, it can.",
        ),
    ]
    code = el("button", "See the code", data_do="open code")
    own = ["This page runs the library's own code: a cluster of yours would do the same. ", code]
    return el(
        "section",
        [
            el("button", el("b", title), about, data_do=do, cls="danger" if "rules" in do else "")
            for do, title, about in doors
        ],
        el("p", own, " \u2003", _quiz(state)),
        cls="doors",
        aria_label="Other ways to begin",
    )


def _board(run: Recording, at: int, width: int, wanted: frozenset[int]) -> Html:
    is_narrow = width < NARROW
    row = 60 if is_narrow else board.height_of_row(run)
    beside = board.WIDTH + (board.WIDER if run.is_log else 0)
    room = width - 24 if is_narrow else min(width, WIDEST) - 40 - beside
    places = board.places_of_letters(run, at, row)
    nodes = [board.node(run, at, name, row, wanted) for name in run.cluster.node_ids]
    picture = diagram(run, at, room, row, {} if is_narrow else places)
    return el("main", el("ol", nodes, cls="nodes"), picture, cls="board", data_key="board")


def _quiz(state: PageState) -> Html:
    box = el("input", type="checkbox", data_do="quiz", checked=state.quiz)
    return el("label", box, " Quiz me", title="Say what a node will answer, before it does")


def _time(run: Recording, state: PageState) -> Html:
    at, last = state.at, run.last
    following = "go +1"
    if at == last and 0 < state.lecture < len(LECTURE):
        following = f"lecture {state.lecture + 1}"
    if state.plays:
        play, can_play = "Pause", True
    elif at < last:
        play, can_play = "Play", True
    elif run.has_time:
        play, can_play = "Let time pass", True
    else:
        play, can_play = "Deliver everything", bool(run.deliverable())
    keys = {"go 0": "Home", f"go {last}": "End"}
    return el(
        "section",
        el("button", "◀", el("span", " Back"), data_do="go -1", data_keys="ArrowLeft PageUp",
           data_next=".play", disabled=at == 0, aria_label="Back"),
        el("button", play, cls="play", data_do="pause" if state.plays else "play",
           disabled=not can_play, data_home=True),
        el("button", el("span", "Next "), "▶", data_do=following, data_keys="ArrowRight PageDown",
           data_next=".play", disabled=at == last and following == "go +1", aria_label="Next"),
        el("input", type="range", min=0, max=last, value=at, data_do="go", aria_label="Step"),
        el("output", f"{at} / {last}"),
        [el("button", hidden=True, data_do=do, data_keys=key) for do, key in keys.items()],
        _quiz(state),
        state.plays and el("i", hidden=True, data_do="on", data_after=guide.reading_time(run, at)),
        cls="time", aria_label="Time", data_key="time",
    )  # fmt: skip
