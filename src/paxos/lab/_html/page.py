"""Renders the whole page for one step of a run."""

from functools import cache

from paxos.lab._html import board, dialogs, header, panels
from paxos.lab._html.diagram import picture_of, side_by_side
from paxos.lab._html.markup import Html, button, buttons, classes, el, join
from paxos.lab._model.recording import Recording
from paxos.lab._text.hints import next_letters
from paxos.lab._text.lessons import COURSE, LESSONS
from paxos.lab._text.stories import is_story
from paxos.lab.state import FRESH, PageState
from paxos.proof.scenario.diagram.picture import Picture

NARROW = 1000
"""Below this width (pixels), the picture is above the nodes."""

WIDEST = 1600
MARGIN = 40
INBOX = 296
CARD = 290
LOG_CARD = 372
"""Widths in pixels, as in `style.css`."""

DOORS = (
    ("lesson 0", "Take the lessons", f"{len(LESSONS)} puzzles, with hints."),
    ("start 03-a-dead-proposers-value-lives", "Watch a story", "A crash changes nothing."),
    ("start log", "Write a log", "One decision after another."),
    ("open rules", "Break a rule", "Get two values chosen."),
    ("lecture 1", "Give a lecture", "Large text, step by step."),
)

MENU = {"Lessons": "lessons", "Stories": "stories", "Cluster": "cluster", "Glossary": "words"}
"""The dialogs that the header links to."""


def body(run: Recording, state: PageState, width: int) -> Html:
    """Return the contents of the page's body."""
    kind = ""
    parts = [header.guide(run, state)]
    if state.is_home:
        kind = "home"
        parts.append(_welcome(state, width))
    elif state.lecture > len(state.stories):
        kind = "summary"
        parts = [_summary(state)]
    elif state.beside and run.cluster.breaks is not None:
        room = min(width, WIDEST) - (24 if width < NARROW else MARGIN)
        parts += [side_by_side(run, state, room), _controls(run, state)]
    else:
        kind = classes(watching=is_story(state.name))
        parts += [_board(run, state, width), _controls(run, state), panels.below(run, state)]
    if state.seeks:
        parts.append(el("i", hidden=True, data_do="seek", data_after=0))
    css = classes("page", kind, log_page=run.is_log, lecture=bool(state.lecture))
    shown = el("div", _header(state), parts, cls=css, data_key="page")
    export = _picture(run, state, max(width, NARROW)) if state.dialog == "picture" else None
    return join([shown, dialogs.dialog(run, state, export)])


def _header(state: PageState) -> Html:
    box = el("input", type="checkbox", role="switch", data_do="terms", checked=state.paper)
    terms = el("label", box, " Paper terms", title="Prepare, Promise, Accept, Accepted")
    menu: list[Html] = []
    if state.lecture:
        if state.lecture <= len(state.stories):
            following = "Summary" if state.lecture == len(state.stories) else "Next story"
            menu += buttons({following: f"lecture {state.lecture + 1}", "Picture": "open picture"})
        menu += buttons({"Choose stories": "open lecture", "End the lecture": "start"})
    else:
        menu.append(button("Start over", "start"))
        menu += [button(text, f"open {dialog}") for text, dialog in MENU.items()]
        menu.append(button("Break a rule", "open rules", cls="danger"))
    return el("header", el("h1", "Paxos lab"), el("nav", terms, menu))


@cache
def demo() -> Recording:
    """Return the run that the first screen plays. Each of its beats has a comment."""
    run = Recording(FRESH.strip())
    for line, comment in COURSE.demo:
        run.perform(line, comment)
        run.settle()
    return run


def _welcome(state: PageState, width: int) -> Html:
    """Return the first screen. The page's script reveals the demo's steps one by one."""
    run = demo()
    is_narrow = width < NARROW
    room = width - 44 if is_narrow else min(width, WIDEST) - MARGIN - 400
    row, font = (52, 12) if is_narrow else (80, 15)
    picture = picture_of(run, run.last, room, row, font, paper=state.paper)
    captions = [el("p", beat.story, data_step=at) for at, beat in enumerate(run.beats) if at]
    stage = el(
        "section",
        panels.ring(run.cluster.node_ids, run.beats[0].cut, is_live=False),
        el("div", captions, cls="captions"),
        el("div", Html(picture.inline()), cls="timeline"),
        cls="demo", data_key="demo", aria_label="An example run",
    )  # fmt: skip
    wishes = [
        el("button", el("b", name), f" {run.drink(name).capitalize()}, please!",
           data_do=f"act propose {name} {run.drink(name)}", data_next=board.NEXT_LETTER)
        for name in run.cluster.node_ids
    ]  # fmt: skip
    turn = [
        el("button", "Pause", data_pause=True),
        button("Take over from here", f"demo {run.last}", cls="primary take"),
        el("span", "or start your own run:"),
    ]
    doors = [el("button", el("b", title), about, data_do=do) for do, title, about in DOORS]
    code = button("See the code", "open code")
    about = "Every step here runs the real code of the Plain Paxos library. "
    more = el("div", doors, el("p", about, code, _quiz(state)), cls="doors")
    return el("main", stage, el("p", turn, wishes, cls="wishes"), more)


def _summary(state: PageState) -> Html:
    back = button("\u25c0 Back", f"lecture {state.lecture - 1} end", data_keys="ArrowLeft PageUp")
    lessons = button("Take the lessons", "lesson 0", cls="primary")
    title = el("p", "Why Paxos never chooses two values", cls="now")
    return el("main", title, el("ol", dialogs.POINTS), el("p", back, " ", lessons))


def _row(run: Recording) -> int:
    """Return the height of a node's row (pixels), as in `style.css`."""
    count = len(run.visible_nodes)
    if run.is_log:
        return 92
    if count <= 3:
        return 100
    return {4: 76, 5: 62, 6: 52}.get(count, 50)


def _picture(run: Recording, state: PageState, width: int) -> Picture:
    if width < NARROW:  # it stays in view, so it must leave room for the nodes
        row = max(34, min(46, 170 // len(run.visible_nodes)))
        return picture_of(run, state.at, width - 24, row, 12, paper=state.paper)
    is_watching = is_story(state.name)
    row = _row(run)
    nodes_width = LOG_CARD if run.is_log else CARD
    if not is_watching:
        nodes_width += INBOX
    room = min(width, WIDEST) - MARGIN - nodes_width
    if state.lecture:
        largest_font = 18
    elif is_watching:
        largest_font = 16
    else:
        largest_font = 15
    font = min(largest_font, row // 4 + 1)
    return picture_of(run, state.at, room, row, font, paper=state.paper)


def _board(run: Recording, state: PageState, width: int) -> Html:
    """Return the picture and the nodes. While a story plays, the picture replaces the inboxes."""
    is_led = state.at == run.last and state.lesson < 1
    wanted = next_letters(run) if is_led else frozenset[int]()
    waiting = run.in_flight(state.at)
    room = 4 if width < NARROW else _row(run) // board.LETTER
    nodes = list[Html]()
    is_watching = is_story(state.name)
    for name in run.visible_nodes:
        inbox = None if is_watching else board.inbox(run, state, name, waiting, room, wanted)
        card = board.card(run, state, name)
        nodes.append(el("li", inbox, card, cls="node", data_key=f"node-{name}"))
    picture = Html(_picture(run, state, width).inline())
    css = classes("board", f"row-{_row(run)}", compact=_row(run) < 90)
    return el("main", el("ol", nodes, cls="nodes"), picture, cls=css, data_key="board")


def _quiz(state: PageState) -> Html:
    box = el("input", type="checkbox", data_do="quiz", checked=state.quiz)
    score = f": {state.right} of {state.guesses} right" if state.guesses else ""
    return el("label", box, f" Quiz me{score}", title="Predict a node's reply before it is sent")


def _controls(run: Recording, state: PageState) -> Html:
    at = state.at
    last = run.last
    back = "go -1"
    following = "go +1"
    if at == last and state.lecture:
        following = f"lecture {state.lecture + 1}"
    if at == 0 and state.lecture > 1:
        back = f"lecture {state.lecture - 1} end"
    if state.plays:
        play = "Pause"
    elif at < last:
        play = "Play"
    elif run.has_time:
        play = "Let time pass"
    else:
        play = "Deliver everything"
    can_play = state.plays or at < last or run.has_time or run.deliverable()
    keys = {"go 0": "Home", f"go {last}": "End"}
    take = button("Take over", "take", title="Deliver and drop messages yourself")
    return el(
        "section",
        el("button", "◀", el("span", " Back"), data_do=back, data_keys="ArrowLeft PageUp",
           data_next=".play", disabled=at == 0 and back == "go -1", aria_label="Back"),
        el("button", play, cls="play primary", data_do="pause" if state.plays else "play",
           disabled=not can_play, data_home=True, data_keys="p"),
        el("button", el("span", "Next "), "▶", data_do=following, data_keys="ArrowRight PageDown",
           data_next=".play", disabled=at == last and following == "go +1", aria_label="Next"),
        el("input", type="range", min=0, max=last, value=at, data_do="go", aria_label="Step"),
        el("output", f"{at} / {last}"),
        el("button", "1\u00d7", data_speed=True, title="Playback speed"),
        [el("button", hidden=True, data_do=do, data_keys=key) for do, key in keys.items()],
        take if is_story(state.name) else _quiz(state),
        state.plays and el("i", hidden=True, data_do="on", data_after=header.reading_time(run, at)),
        cls="time", aria_label="Playback", data_key="time",
    )  # fmt: skip
