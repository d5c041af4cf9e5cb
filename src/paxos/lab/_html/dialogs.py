"""The dialogs of the page."""

from collections.abc import Callable
from functools import cache
from importlib.resources import files
from inspect import getsourcelines
from textwrap import dedent
from typing import Any
from urllib.parse import quote

from paxos.lab._html.header import how_to_see, is_secret
from paxos.lab._html.markup import Child, Html, button, buttons, classes, el
from paxos.lab._model.recording import Recording
from paxos.lab._text.glossary import in_paper_terms, meanings, table
from paxos.lab._text.lessons import COURSE, LESSONS
from paxos.lab._text.log_words import says
from paxos.lab._text.stories import FIRST, titles, told_in
from paxos.lab.state import PageState
from paxos.log.log import Log
from paxos.log.proposer import LogProposer
from paxos.node import Acceptor, Learner, Proposer
from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.rules.table import CHAPTERS, RULES, rule_of
from paxos.proof.scenario.diagram.picture import Figure, document_of
from paxos.proof.scenario.transcript import shipped


def dialog(run: Recording, state: PageState, figures: list[Figure]) -> Html | None:
    """Return the open dialog. `figures` are the pictures on the screen, if they are to be saved."""
    name, _, argument = state.dialog.partition(" ")
    # Each dialog has a title and a function that renders it, so that only the open one is built.
    dialogs: dict[str, tuple[str, Callable[[], Child]]] = {
        "picture": ("Save the picture", lambda: _export(figures, run, state) if figures else None),
        "share": ("Share this run as an exercise", lambda: _share(state)),
        "stories": ("Stories", _stories),
        "lecture": ("Choose the stories of a lecture", lambda: _lecture(state)),
        "cluster": ("Start a new cluster", _cluster),
        "words": ("Glossary", table),
        "code": ("The code behind this step", lambda: _code(run, state.at, argument)),
        "lessons": ("Lessons", _lessons),
        "end": ("You have reached the end", _ending),
        "rules": ("Break a rule", lambda: el("div", _rules(state), _offer(state), cls="rules")),
        "questions": ("A question", lambda: _question(rule_of(state.rule or ORDER[0]), state)),
    }
    if name not in dialogs:
        return None
    title, render_contents = dialogs[name]
    header = el("header", el("h2", title), button("Close", "close"))
    return el("dialog", header, render_contents(), data_key="dialog", aria_label=title)


def _export(figures: list[Figure], run: Recording, state: PageState) -> Child:
    """Preview the pictures, and offer them as one file, which names a removed rule."""
    if state.paper:
        figures = [Figure(in_paper_terms(title, run.values), it) for title, it in figures]
    notes: list[str] = []
    if run.own_code:
        notes.append(f"Own code: {run.own_code}.")
    elif run.cluster.breaks and not is_secret(run, state):
        notes.append(f"Removed: {rule_of(run.cluster.breaks).rule}")
    address = f"data:image/svg+xml,{quote(document_of(figures, notes))}"
    link = el("a", "Save as SVG", href=address, download="paxos.svg", cls="primary")
    pictures = [Html(figure.picture.inline()) for figure in figures]
    return [el("div", pictures, cls="preview", inert=True), el("p", link)]


def _share(state: PageState) -> Html:
    """Ask for a question. Then show the text to copy, which stays if the clipboard refuses it."""
    if state.shared:
        text = el("textarea", state.shared, readonly=True, rows=5, data_home=True)
        return el("div", el("label", "Copy this, and send it to the others:", text), cls="fields")
    field = el("input", name="question", placeholder="Can coffee still be chosen?", autofocus=True)
    about = el("p", "Others get this run up to the current step, with your question above it.")
    refusal = el("p", state.note, cls="danger", role="alert") if state.is_trouble else None
    contents = [about, el("label", "Question (optional)", field), refusal]
    return _form(contents, "Copy as exercise", "share")


def _form(contents: Child, submit: str, action: str, css: str = "fields") -> Html:
    return el("form", contents, el("button", submit, cls="primary"), data_do=action, cls=css)


def _cluster() -> Html:
    sizes = {f"{size}": f"{size}" for size in range(1, 8)}
    fields = {
        "Kind": {"node": "One decision", "log": "A log"},
        "Nodes": {f"{size}": f"{size}" for size in (3, 4, 5, 6, 7)},
        "Promises needed (phase 1)": {"0": "A majority"} | sizes,
        "Votes needed (phase 2)": {"0": "A majority"} | sizes,
    }
    labels: list[Html] = []
    for title, choices in fields.items():
        options = [el("option", text, value=value) for value, text in choices.items()]
        labels.append(el("label", title, el("select", options, name="option")))
    about = el("p", "Paxos is safe only if the two sizes add up to more than the number of nodes.")
    return _form([labels, about], "Start", "cluster")


def _lecture(state: PageState) -> Html:
    names = {"agreement": "Three computers agree on a drink"}
    names |= {name: titles()[name] for name in FIRST[1:6]}
    names |= {f"break-{rule}": f"Without the rule: {rule_of(rule).rule}" for rule in START}
    names |= {name: titles()[name] for name in FIRST[6:]}
    labels: list[Html] = []
    for name, title in names.items():
        box = el("input", type="checkbox", name="story", value=name, checked=name in state.stories)
        labels.append(el("label", box, " ", title))
    return _form(labels, "Start the lecture", "playlist", "playlist")


def _lessons() -> Child:
    """List the lessons by chapter. The page's script marks those that the reader has solved."""
    chapters = [
        el("section", el("h3", title), el("ul", [_lesson(number - 1) for number in numbers]))
        for title, numbers in COURSE.chapters.items()
    ]
    return [el("p", data_progress=len(LESSONS)), el("div", chapters, cls="lessons")]


def _lesson(index: int) -> Html:
    """Name a lesson by its title. Its number belongs to its link, and is not its position."""
    text = [LESSONS[index].title, " ", el("small", f"lesson-{index + 1}")]
    return el("li", button(text, f"lesson {index}", data_lesson=index))


POINTS = [el("li", el("b", title), " ", text) for title, text in COURSE.summary]


def _ending() -> Child:
    ways = {
        "Review the lessons": "open lessons",
        "Quiz me on the rules": "open questions",
        "Break a rule": "open rules",
        "Read the algorithm": "open code node.py",
    }
    progress = el("p", data_progress=len(LESSONS))
    return [progress, el("ol", POINTS, cls="points"), el("p", buttons(ways), cls="tools")]


@cache
def _stories() -> Html:
    """List the shipped scenarios in which all rules hold, introductory ones first."""
    # A scenario's opening line says which kind of cluster it runs.
    titles_by_opening = {
        "cluster node": "One decision",
        "cluster heartbeat": "Leaders",
        "cluster log": "A log",
    }
    stories_by_opening: dict[str, list[Html]] = {kind: [] for kind in titles_by_opening}
    for name, text in shipped().items():
        is_numbered = name[:2].isdigit()  # such as "03-a-dead-proposers-value-lives"
        is_introductory = name in FIRST
        if not is_introductory and (is_numbered or name.startswith("log-")):
            kind = next(opening for opening in titles_by_opening if f"\n{opening} " in text)
            stories_by_opening[kind].append(_story(name))
    groups: list[Html] = []
    for kind, items in stories_by_opening.items():
        summary = el("summary", f"{titles_by_opening[kind]}: {len(items)} more")
        groups.append(el("details", summary, el("ol", items)))

    introductory = el("ol", [_story(name) for name in FIRST])
    start = el("section", el("h3", "Start here"), introductory, cls="start")
    lecture = button("Give a lecture", "open lecture")
    more = el("section", groups, el("p", lecture, " Stories of your choice, in large text."))
    return el("div", el("div", start, more, cls="stories"), data_key="stories")


def _story(name: str) -> Html:
    return el("li", button(titles()[name], f"start {name}"))


START = (
    "quorum-of-votes",
    "adopts-a-vote",
    "adopts-the-highest",
    "promise-refuses-lower",
    "disk-before-vote",
)
"""The introductory rules, in order."""


def _ordered() -> list[str]:
    """Return the rules that have a story: `START` first, then those that protect agreement."""
    shown = [rule for rule in RULES if rule.scenario and rule.id not in START]
    shown.sort(key=lambda rule: (rule.breaks != "agreement", rule.found_by is not FoundBy.EXPLORER))
    return [*START, *(rule.id for rule in shown)]


ORDER = _ordered()
REMOVABLE = {*ORDER, *(rule.id for rule in RULES if rule.is_of_a_log and rule.shown_by)}
"""The rules that a reader can remove."""


def _rules(state: PageState) -> Html:
    """List the rules that can be removed."""

    def item(id: str) -> Html:
        css = classes(picked=id == state.rule)
        return el("li", button(rule_of(id).rule, f"rule {id}", cls=css))

    ask = button("Quiz me on the rules", "open questions", cls="primary")
    parts = [el("h3", "Start here"), el("ul", map(item, START)), ask, el("h3", "All rules")]
    for title, rules in CHAPTERS:
        if removable := [rule.id for rule in rules if rule.id in REMOVABLE]:
            items = [item(id) for id in removable if id not in START]
            parts.append(el("details", el("summary", title), el("ul", items)))
    return el("div", parts, cls="list", data_key="rules")


def _offer(state: PageState) -> Html:
    """Offer to play without the picked rule."""
    if not state.rule:
        text = "Each rule looks small. Pick one, and see what happens without it."
        return el("div", el("p", text, cls="question"))
    rule = rule_of(state.rule)
    example = told_in(f"break-{rule.id}") if rule.scenario else rule.story
    without = f"Without it, for example: {example}"
    return el("div", el("p", rule.rule, cls="question"), _about(rule, without), data_key="way")


def _about(rule: Rule, why: str) -> list[Html]:
    """Explain why a rule is needed, and offer to remove it."""
    watch = button("Watch what goes wrong", f"start break-{rule.id}", cls="danger")
    play = button("Play without this rule", f"without {rule.id}", cls="danger")
    ways = [watch, play] if rule.scenario else [play]
    command = [] if rule.scenario else [el("p", how_to_see(rule))]
    terms = el("small", meanings(rule.rule + why))
    test = el("details", el("summary", "Its test"), el("code", rule.test))
    return [el("p", why), el("p", terms), el("p", ways, cls="ways"), *command, test]


def _question(rule: Rule, state: PageState) -> Html:
    """Render a quiz question about a rule. The rule is revealed after the reader answers."""
    lesson = rule.lesson
    has_answered = state.picked >= 0  # the index of the reader's answer, or -1
    answers: list[Html] = []
    for index, text in enumerate(lesson.answers):
        css = ""
        if has_answered and index == lesson.right:
            css = "right"
        elif index == state.picked:
            css = "wrong"
        answers.append(button(text, f"pick {index}", cls=css))
    footer: Child
    if has_answered:
        footer = _solution(rule, state)
    else:
        all_text = " ".join([lesson.question, *lesson.answers])
        footer = el("p", el("small", meanings(all_text)))  # defines the terms that it uses
    question = el("p", lesson.question, cls="question")
    return el("div", question, answers, footer, cls="rules one", data_key=f"question-{rule.id}")


def _solution(rule: Rule, state: PageState) -> list[Html]:
    """Judge the reader's answer, reveal the rule, and offer the next question."""
    next_rule = ORDER[0]
    if rule.scenario:  # only these rules are in `ORDER`
        next_rule = ORDER[(ORDER.index(rule.id) + 1) % len(ORDER)]
    verdict = "Right. " if state.picked == rule.lesson.right else "No. "
    return [
        el("p", el("b", verdict), f"{state.right} of {state.guesses} right so far."),
        el("p", el("b", "The rule: "), rule.rule),
        *_about(rule, rule.lesson.why),
        el("p", button("Next question", f"rule {next_rule}", cls="primary")),
    ]


BEHIND: dict[str, tuple[type[Any], str]] = {
    "Prepare": (Acceptor, "receive_prepare"),
    "Promise": (Proposer, "receive_promise"),
    "Accept": (Acceptor, "receive_accept"),
    "Accepted": (Learner, "receive_accepted"),
    "Nack": (Proposer, "receive_nack"),
    "Chosen": (Learner, "receive_chosen"),
    "PrepareFrom": (Log, "_receive_prepare"),
    "PromiseFrom": (Log, "_receive_promise"),
    "AcceptIn": (Log, "_receive_accept"),
    "AcceptedIn": (Log, "_receive_accepted"),
    "ChosenBelow": (Log, "_receive_chosen_below"),
}
"""The function that handles each kind of message."""

ADOPTION: tuple[tuple[type[Any], str, str], ...] = (
    (Proposer, "receive_promise", "The promise reaches each slot, which adopts the highest vote:"),
    (LogProposer, "propose", "With a quorum of promises, the leader proposes what was adopted:"),
)
"""The functions that apply the key rule to a log's promise, whose handler only passes it on."""

FILES = {
    "node.py": "promises, proposals and votes",
    "quorum.py": "quorum sizes",
    "messages.py": "what nodes send",
    "machine.py": "persist before sending",
    "heartbeat.py": "leader election",
    "log/log.py": "a decision for each slot",
}
"""The files to read first."""


def _code(run: Recording, at: int, file: str) -> list[Child]:
    """Return a file, or else the function that handled the message of this step."""
    heads = [
        [button(name, f"open code {name}", cls=classes(picked=name == file)), f" {about} "]
        for name, about in FILES.items()
    ]
    if file in FILES:
        text = files("paxos").joinpath(file).read_text(encoding="utf-8")
        return [el("p", heads), el("pre", text, tabindex=0)]
    function, said = _code_behind(run, at)
    parts: list[Child] = [_source(function, said)]
    if function is getattr(*BEHIND["PromiseFrom"]):
        parts += [_source(getattr(owner, name), role) for owner, name, role in ADOPTION]
    return [parts, el("p", "Whole files: ", heads)]


def _source(function: Any, introduction: str) -> Child:
    path = function.__module__.replace(".", "/")
    lines, first = getsourcelines(function)
    where = el("p", introduction, " ", el("code", f"{path}.py, line {first}"))
    return [where, el("pre", dedent("".join(lines)), tabindex=0)]


def _code_behind(run: Recording, at: int) -> tuple[Any, str]:
    """Return the function that ran in a step, and why. By default, it is the one that votes."""
    said = "This function casts each vote on this page, and in a real cluster:"
    found = getattr(*BEHIND["Accept"]), said
    for letter in run.letters:
        sender, recipient = letter.ends
        kind = type(letter.message).__name__
        if at in letter.arrived and not letter.is_own and kind in BEHIND:
            said = f"{recipient} received from {sender}: “{says(letter.message)}” So this ran:"
            return getattr(*BEHIND[kind]), said
        if letter.sent == at and kind == "Prepare":
            found = Proposer[Any].prepare, f"{sender} started a ballot. So this ran:"
    return found
