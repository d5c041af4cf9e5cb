"""Renders the whole page for one step of a run."""

from functools import cache

from paxos.lab._html import board, dialogs, header, panels
from paxos.lab._html.beside import figures_of, side_by_side
from paxos.lab._html.diagram import picture_of
from paxos.lab._html.markup import Html, button, buttons, classes, el, join
from paxos.lab._model.quiz import can_quiz
from paxos.lab._model.recording import Recording
from paxos.lab._text.hints import next_letters
from paxos.lab._text.lessons import COURSE, LESSONS
from paxos.lab._text.stories import headline_of, is_story
from paxos.lab.state import FRESH, PageState
from paxos.proof.scenario.diagram.picture import Figure, Picture

NARROW = 1000
"""Below this width (pixels), the picture is above the nodes."""

WIDEST = 1600
MARGIN = 40
NARROW_MARGIN = 24
NARROW_DEMO_MARGIN = 44
DEMO_RING = 400
INBOX = 296
CARD = 290
LOG_CARD = 372
"""Widths in pixels, as in `style.css`."""

NARROW_ROWS = 170
MIN_NARROW_ROW = 34
MAX_NARROW_ROW = 46
"""The heights of all node rows together, and of one row, in a narrow picture (pixels)."""

MAX_STEPS_BESIDE_INBOXES = 15
"""With more steps of a log, their labels no longer fit beside the inboxes."""

DOORS = (
    ("lesson 0", "Take the lessons", f"{len(LESSONS)} puzzles, with hints."),
    ("start 03-a-dead-proposers-value-lives", "Watch a story", "A crash changes nothing."),
    ("start log", "Write a log", "One decision after another."),
    ("open rules", "Break a rule", "Get two values chosen."),
    ("lecture 1", "Give a lecture", "Large text, step by step."),
)
"""The first screen's links to the rest of the lab: an action, a title and a description."""

MENU = {"Lessons": "lessons", "Stories": "stories", "Cluster": "cluster", "Glossary": "words"}
"""The dialogs that the header links to."""


def body(run: Recording, state: PageState, width: int) -> Html:
    """Return the contents of the page's body."""
    page_css = ""
    parts = [header.guide(run, state)]
    if state.is_home:
        page_css = "home"
        parts.append(_welcome(state, width))
    elif state.lecture > len(state.stories):  # past the last story
        page_css = "summary"
        parts = [_summary(state)]
    elif state.beside:  # compare with and without the rule
        both = side_by_side(run, state, _room(width))
        parts += [both, _controls(run, state), panels.below(run, state)]
    else:
        page_css = classes(watching=is_story(state.name))
        parts += [_board(run, state, width), _controls(run, state), panels.below(run, state)]
    is_searching_for_failure = state.seeks
    if is_searching_for_failure:  # the page's script clicks this at once, to continue the search
        parts.append(el("i", hidden=True, data_do="seek", data_after=0))
    css = classes("page", page_css, log_page=run.is_log, lecture=bool(state.lecture))
    page_element = el("div", _header(state), parts, cls=css, data_key="page")
    figures = _figures(run, state, max(width, NARROW)) if state.dialog == "picture" else []
    return join([page_element, dialogs.dialog(run, state, figures)])


def _room(width: int) -> int:
    """Return the width of the page without its margins (pixels)."""
    return min(width, WIDEST) - (NARROW_MARGIN if width < NARROW else MARGIN)


def _figures(run: Recording, state: PageState, width: int) -> list[Figure]:
    """Return the pictures on the screen with their titles, to be saved as a file."""
    if state.beside:
        return figures_of(run, state, _room(width))
    return [Figure(headline_of(run, state.at), _picture(run, state, width))]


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
    propose_buttons: list[Html] = []
    for name in run.cluster.node_ids:
        drink = run.drink(name)
        label = [el("b", name), f" {drink.capitalize()}, please!"]
        propose_buttons.append(
            button(label, f"act propose {name} {drink}", data_next=board.NEXT_LETTER)
        )
    controls = [
        el("button", "Pause", data_pause=True),
        button("Take over from here", f"demo {run.last}", cls="primary take"),
        el("span", "or start your own run:"),
    ]
    link_buttons = [
        button([el("b", title), description], action) for action, title, description in DOORS
    ]
    code_button = button("See the code", "open code")
    about = "Every step here runs the real code of the Plain Paxos library. "
    further_options = el(
        "div", link_buttons, el("p", about, code_button, _quiz(run, state)), cls="doors"
    )
    stage = _demo_stage(run, state, width)
    return el("main", stage, el("p", controls, propose_buttons, cls="wishes"), further_options)


def _demo_stage(run: Recording, state: PageState, width: int) -> Html:
    """Return the demo's ring of nodes, its captions and its timeline. All sizes are in pixels."""
    if width < NARROW:
        picture_width = width - NARROW_DEMO_MARGIN
        picture = picture_of(run, run.last, picture_width, row=52, font=12, paper=state.paper)
    else:
        picture_width = min(width, WIDEST) - MARGIN - DEMO_RING
        picture = picture_of(run, run.last, picture_width, row=80, font=15, paper=state.paper)
    captions = [el("p", run.beats[at].story, data_step=at) for at in range(1, run.last + 1)]
    return el(
        "section",
        panels.ring(run.cluster.node_ids, run.beats[0].cut, is_live=False),
        el("div", captions, cls="captions"),
        el("div", Html(picture.inline()), cls="timeline"),
        cls="demo",
        data_key="demo",
        aria_label="An example run",
    )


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


def _has_inboxes(run: Recording, state: PageState) -> bool:
    """Whether to show the messages in flight. If not, the picture gets their room.

    A long run of a log needs that room, and gets it while the reader has nothing to deliver.
    """
    if is_story(state.name):
        return False
    if not run.is_log or run.last <= MAX_STEPS_BESIDE_INBOXES:
        return True
    if state.at < run.last:
        return not state.plays
    return bool(run.in_flight(state.at)) and not header.is_solved(run, state)


def _picture(run: Recording, state: PageState, width: int) -> Picture:
    """Return the run's picture, sized to fit beside the nodes, or above them if it is narrow."""
    if width < NARROW:  # it stays in view, so it must leave room for the nodes
        row_height = NARROW_ROWS // len(run.visible_nodes)
        row_height = max(MIN_NARROW_ROW, min(MAX_NARROW_ROW, row_height))
        return picture_of(
            run, state.at, width - NARROW_MARGIN, row_height, font=12, paper=state.paper
        )
    is_watching = is_story(state.name)
    row_height = _row(run)
    nodes_width = LOG_CARD if run.is_log else CARD
    if _has_inboxes(run, state):
        nodes_width += INBOX
    room = min(width, WIDEST) - MARGIN - nodes_width
    if state.lecture:
        largest_font = 18
    elif is_watching:
        largest_font = 16
    else:
        largest_font = 15
    font = min(largest_font, row_height // 4 + 1)  # short rows need a smaller font
    return picture_of(run, state.at, room, row_height, font, paper=state.paper)


def _board(run: Recording, state: PageState, width: int) -> Html:
    """Return the picture and the nodes."""
    is_led = state.at == run.last and state.lesson < 1
    wanted = next_letters(run) if is_led else frozenset[int]()
    waiting = run.in_flight(state.at)
    room = 4 if width < NARROW else _row(run) // board.LETTER
    nodes = list[Html]()
    has_inboxes = _has_inboxes(run, state)
    for name in run.visible_nodes:
        inbox = board.inbox(run, state, name, waiting, room, wanted) if has_inboxes else None
        card = board.card(run, state, name)
        nodes.append(el("li", inbox, card, cls="node", data_key=f"node-{name}"))
    bubble = board.last_arrival(run, state) if run.is_log else None
    picture = Html(_picture(run, state, width).inline())
    css = classes("board", f"row-{_row(run)}", compact=_row(run) < 90)
    return el("main", el("ol", nodes, bubble, cls="nodes"), picture, cls=css, data_key="board")


def _quiz(run: Recording, state: PageState) -> Html:
    box = el("input", type="checkbox", data_do="quiz", checked=state.quiz)
    score = f": {state.right} of {state.guesses} right" if state.guesses else ""
    is_paused = state.quiz and not can_quiz(run)
    return el(
        "label",
        box,
        " Quiz paused" if is_paused else " Quiz me",
        el("span", score),
        title="Predict a node's reply before it is sent",
    )


def _controls(run: Recording, state: PageState) -> Html:
    """Return the playback bar."""
    at = state.at
    last = run.last
    slider = el("input", type="range", min=0, max=last, value=at, data_do="go", aria_label="Step")
    # A keyboard shortcut clicks the element that lists its key, so these two get hidden buttons.
    shortcuts = {"go 0": "Home", f"go {last}": "End"}
    shortcut_buttons = [
        el("button", hidden=True, data_do=action, data_keys=key)
        for action, key in shortcuts.items()
    ]
    take_over = button("Take over", "take", title="Deliver and drop messages yourself")
    timer = None
    if state.plays:  # during playback, the page's script clicks this after the delay, to advance
        timer = el("i", hidden=True, data_do="on", data_after=header.reading_time(run, at))
    return el(
        "section",
        _back_button(state),
        _play_button(run, state),
        _next_button(run, state),
        slider,
        el("output", f"{at} / {last}"),
        el("button", "1\u00d7", data_speed=True, title="Playback speed"),
        shortcut_buttons,
        take_over if is_story(state.name) else _quiz(run, state),
        timer,
        cls="time",
        aria_label="Playback",
        data_key="time",
    )


def _back_button(state: PageState) -> Html:
    """Return the button for the previous step, or for the previous story of a lecture."""
    is_at_start = state.at == 0
    leaves_story = is_at_start and state.lecture > 1
    return button(
        ["◀", el("span", " Back")],
        f"lecture {state.lecture - 1} end" if leaves_story else "go -1",
        data_keys="ArrowLeft PageUp",
        data_next=".play",
        disabled=is_at_start and not leaves_story,
        aria_label="Back",
    )


def _next_button(run: Recording, state: PageState) -> Html:
    """Return the button for the next step, or for the next story of a lecture."""
    is_at_end = state.at == run.last
    leaves_story = is_at_end and bool(state.lecture)
    return button(
        [el("span", "Next "), "▶"],
        f"lecture {state.lecture + 1}" if leaves_story else "go +1",
        data_keys="ArrowRight PageDown",
        data_next=".play",
        disabled=is_at_end and not leaves_story,
        aria_label="Next",
    )


def _play_button(run: Recording, state: PageState) -> Html:
    """Return the button that pauses, replays, or continues the run by itself."""
    is_playing = state.plays
    can_play = True
    if is_playing:
        label = "Pause"
    elif state.at < run.last:
        label = "Play"
    elif run.has_time:  # the nodes have timers
        label = "Let time pass"
    else:
        label = "Deliver everything"
        can_play = bool(run.deliverable())
    action = "pause" if is_playing else "play"
    # `data_home` makes this a fallback for the keyboard focus, and `data_keys` is its shortcut.
    return button(
        label, action, cls="play primary", disabled=not can_play, data_home=True, data_keys="p"
    )
