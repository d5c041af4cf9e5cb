"""The dialogs of the page."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from urllib.parse import quote

from paxos.lab._html.markup import Child, Html, el
from paxos.lab._html.source import code
from paxos.lab._model.recording import Recording
from paxos.lab._text.glossary import in_paper_terms, meanings, table
from paxos.lab._text.lessons import LESSON_CHAPTERS, LESSONS, SUMMARY, lesson_name
from paxos.lab._text.stories import FIRST, headline_of, titles, told_in
from paxos.lab.state import PageState
from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.rules.table import CHAPTERS, RULES, rule_of
from paxos.proof.scenario.diagram.picture import Picture
from paxos.proof.scenario.transcript import shipped


def dialog(run: Recording, state: PageState, picture: Picture | None) -> Html | None:
    """Return the open dialog. `picture` is the one on the screen, if it is to be exported."""
    name, _, rest = state.dialog.partition(" ")
    dialogs: dict[str, tuple[str, Callable[[], Child]]] = {
        "picture": ("Save the picture", lambda: _export(picture, run, state) if picture else None),
        "share": ("Share this run as an exercise", _share),
        "stories": ("Stories", _stories),
        "lecture": ("Choose the stories of a lecture", lambda: _lecture(state)),
        "cluster": ("Start a new cluster", _cluster),
        "words": ("Glossary", table),
        "code": ("The code behind this step", lambda: code(run, state.at, rest)),
        "lessons": ("Lessons", _lessons),
        "end": ("You have reached the end", _ending),
        "rules": ("Break a rule", lambda: el("div", _rules(state), _way(state), cls="rules")),
        "questions": ("A question", lambda: _question(rule_of(state.rule or ORDER[0]), state)),
    }
    return _dialog(dialogs[name][0], dialogs[name][1]()) if name in dialogs else None


def _dialog(title: str, inside: Child) -> Html:
    close = el("button", "Close", data_do="close")
    return el(
        "dialog", el("header", el("h2", title), close), inside, data_key="dialog", aria_label=title
    )


def _export(picture: Picture, run: Recording, state: PageState) -> Child:
    """Preview the picture, and offer it as a file."""
    title = (in_paper_terms if state.paper else str)(headline_of(run, state.at))
    address = f"data:image/svg+xml,{quote(picture.document(title))}"
    link = el("a", "Save as SVG", href=address, download="paxos.svg", cls="primary")
    return [el("div", Html(picture.inline()), cls="preview", inert=True), el("p", link)]


def _share() -> Html:
    field = el("input", name="question", maxlength=200, placeholder="Can coffee still be chosen?")
    about = el("p", "Others get this run up to the current step, with your question above it.")
    button = el("button", "Copy as exercise", cls="primary")
    label = el("label", "Question (optional)", field)
    return el("form", about, label, button, data_do="cut", cls="fields")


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
    return el(
        "form", labels, about, el("button", "Start", cls="primary"), data_do="cluster", cls="fields"
    )


def _lecture(state: PageState) -> Html:
    names = {"agreement": "Three computers agree on a drink"} | {
        name: titles()[name] for name in FIRST[1:6]
    }
    names |= {f"break-{rule}": f"Without the rule: {rule_of(rule).rule}" for rule in START}
    names |= {name: titles()[name] for name in FIRST[6:]}
    labels: list[Html] = []
    for name, title in names.items():
        box = el("input", type="checkbox", name="story", value=name, checked=name in state.stories)
        labels.append(el("label", box, " ", title))
    start = el("button", "Start the lecture", cls="primary")
    return el("form", labels, start, data_do="playlist", cls="playlist")


def _lessons() -> Child:
    """List the lessons by chapter. The page's script marks those that the reader has solved."""
    chapters = [
        el("section", el("h3", title), el("ul", [el("li", _lesson(number)) for number in numbers]))
        for title, numbers in LESSON_CHAPTERS.items()
    ]
    return [el("p", data_progress=len(LESSONS)), el("div", chapters, cls="lessons")]


def _lesson(number: int) -> Html:
    name = lesson_name(number).removeprefix("Lesson ")
    return el(
        "button", f"{name}. {LESSONS[number].title}", data_do=f"lesson {number}", data_lesson=number
    )


def _ending() -> Child:
    points = el(
        "ol", [el("li", el("b", title), " ", text) for title, text in SUMMARY], cls="points"
    )
    ways = {
        "Review the lessons": "open lessons",
        "Quiz me on the rules": "open questions",
        "Break a rule": "open rules",
        "Read the algorithm": "open code node.py",
    }
    buttons = [el("button", text, data_do=do) for text, do in ways.items()]
    return [el("p", data_progress=len(LESSONS)), points, el("p", buttons, cls="tools")]


@cache
def _stories() -> Html:
    """List the shipped scenarios in which all rules hold, introductory ones first."""
    kinds = {"cluster node": "One decision", "cluster heartbeat": "Leaders", "cluster log": "A log"}
    found: dict[str, list[Html]] = {kind: [] for kind in kinds}
    for name, text in shipped().items():
        if name not in FIRST and (name[:2].isdigit() or name.startswith("log-")):
            found[next(kind for kind in kinds if f"\n{kind} " in text)].append(_story(name))
    first = el("section", el("h3", "Start here"), el("ol", map(_story, FIRST)), cls="start")
    more = [
        el("details", el("summary", f"{kinds[kind]}: {len(buttons)} more"), el("ol", buttons))
        for kind, buttons in found.items()
    ]
    lecture = el("button", "Give a lecture", data_do="open lecture")
    about = " Stories of your choice, in large text."
    lists = el("div", first, el("section", more, el("p", lecture, about)), cls="stories")
    return el("div", lists, data_key="stories")


def _story(name: str) -> Html:
    return el("li", el("button", titles()[name], data_do=f"start {name}"))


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
    chapters = [
        el(
            "details",
            el("summary", title),
            _listed((rule.id for rule in rules if rule.id not in START), state.rule),
        )
        for title, rules in CHAPTERS
        if any(rule.id in REMOVABLE for rule in rules)
    ]
    ask = el("button", "Quiz me on the rules", data_do="open questions", cls="primary")
    first = [el("h3", "Start here"), _listed(START, state.rule)]
    return el("div", first, ask, el("h3", "All rules"), chapters, cls="list", data_key="rules")


def _listed(rules: Iterable[str], picked: str) -> Html:
    buttons = [
        el("button", rule_of(rule).rule, data_do=f"rule {rule}", cls="picked" * (rule == picked))
        for rule in rules
        if rule in REMOVABLE
    ]
    return el("ul", [el("li", button) for button in buttons])


def _way(state: PageState) -> Html:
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
    ways = [
        el("button", "Watch what goes wrong", data_do=f"start break-{rule.id}", cls="danger")
        if rule.scenario
        else None,
        el("button", "Play without this rule", data_do=f"without {rule.id}", cls="danger"),
    ]
    terms = el("small", meanings(rule.rule + why))
    test = el("details", el("summary", "Its test"), el("code", rule.test))
    return [el("p", why), el("p", terms), el("p", ways, cls="ways"), test]


def _question(rule: Rule, state: PageState) -> Html:
    """Render a quiz question about a rule. The rule is revealed after the reader answers."""
    lesson, is_answered = rule.lesson, state.picked >= 0
    verdicts = {state.picked: "wrong", lesson.right: "right"} if is_answered else {}
    answers = [
        el("button", text, data_do=f"pick {i}", cls=verdicts.get(i, ""))
        for i, text in enumerate(lesson.answers)
    ]
    following = ORDER[(ORDER.index(rule.id) + 1) % len(ORDER) if rule.scenario else 0]
    verdict = "Right. " if state.picked == lesson.right else "No. "
    after = [
        el("p", el("b", verdict), f"{state.right} of {state.guesses} right so far."),
        el("p", el("b", "The rule: "), rule.rule),
        *_about(rule, lesson.why),
        el("p", el("button", "Next question", data_do=f"rule {following}", cls="primary")),
    ]
    terms = el("p", el("small", meanings(" ".join([lesson.question, *lesson.answers]))))
    question = el("p", lesson.question, cls="question")
    return el("div", question, answers, after if is_answered else terms, cls="rules one",
              data_key=f"question-{rule.id}")  # fmt: skip
