"""The dialogs of the page."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from urllib.parse import quote

from paxos.lab._html.markup import Child, Html, el
from paxos.lab._html.source import code
from paxos.lab._model.recording import Recording
from paxos.lab._text.glossary import meanings, plain, table
from paxos.lab._text.lessons import LESSONS
from paxos.lab._text.stories import FIRST, headline_of, titles, told_in
from paxos.lab.state import PageState
from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.rules.table import RULES, rule_of
from paxos.proof.scenario.diagram import svg
from paxos.proof.scenario.transcript import shipped
from paxos.proof.sim.player import play


def dialog(run: Recording, state: PageState) -> Html | None:
    """Return the open dialog."""
    name, _, rest = state.dialog.partition(" ")
    match name:
        case "picture" if not run.is_log:
            return _dialog("Save the picture", _picture(run, state.at))
        case "stories":
            return _dialog("Stories", _stories())
        case "words":
            return _dialog("Words", table())
        case "code":
            return _dialog("The code behind this step", code(run, state.at, rest))
        case "lessons":
            return _dialog("Lessons", _lessons())
        case "rules":
            return _dialog("Break a rule", el("div", _rules(state), _way(state), cls="rules"))
        case "questions":
            return _dialog("A question", _question(rule_of(state.rule or ORDER[0]), state))
        case _:
            return None


def _dialog(title: str, inside: Child) -> Html:
    close = el("button", "Close", data_do="close")
    return el(
        "dialog", el("header", el("h2", title), close), inside, data_key="dialog", aria_label=title
    )


def _picture(run: Recording, at: int) -> Html:
    """Offer the run until this step as a file."""
    played = play(run.text_until(at))
    drawn = svg(played.cluster, played.happenings, headline_of(run, at))
    link = el("a", "Save as SVG", href=f"data:image/svg+xml,{quote(drawn)}", download="paxos.svg")
    return el("p", "It shows all steps until this one, and fits into a paper or a slide. ", link)


def _lessons() -> Html:
    buttons = [
        el("li", el("button", el("b", f"{i + 1}. {each.title}"), data_do=f"lesson {i}"), each.task)
        for i, each in enumerate(LESSONS)
    ]
    return el("ol", buttons, cls="lessons")


@cache
def _stories() -> Html:
    """List the shipped scenarios in which all rules hold: first those to begin with."""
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
    lecture = el("button", "Give a lecture", data_do="lecture 1")
    about = " Four stories in a row, in large text. Page Down goes on."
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
"""The rules to begin with, in this order."""


def _ordered() -> list[str]:
    """Return the rules with a story: the first ones, then those that choose two values."""
    shown = [rule for rule in RULES if rule.scenario and rule.id not in START]
    shown.sort(key=lambda rule: (rule.breaks != "agreement", rule.found_by is not FoundBy.EXPLORER))
    return [*START, *(rule.id for rule in shown)]


ORDER = _ordered()


def _rules(state: PageState) -> Html:
    """List the rules that can be removed."""
    heading = el("h3", "Start here")
    more = el("details", el("summary", f"{len(ORDER) - len(START)} more"),
              _listed(ORDER[len(START) :], state.rule))  # fmt: skip
    ask = el("button", "Quiz me on the rules", data_do="open questions", cls="go")
    return el("div", heading, _listed(START, state.rule), ask, more, cls="list",
              data_key="rules")  # fmt: skip


def _listed(rules: Iterable[str], picked: str) -> Html:
    buttons = [
        el(
            "button",
            plain(rule_of(rule).rule),
            data_do=f"rule {rule}",
            cls="picked" * (rule == picked),
        )
        for rule in rules
    ]
    return el("ul", [el("li", button) for button in buttons])


def _way(state: PageState) -> Html:
    """Offer to play without the picked rule."""
    if not state.rule:
        text = "Each rule looks small. Pick one, and see what happens without it."
        return el("div", el("p", text, cls="question"))
    rule = rule_of(state.rule)
    without = f"Without it, for example: {plain(told_in(f'break-{rule.id}'))}"
    return el(
        "div", el("p", plain(rule.rule), cls="question"), _about(rule, without), data_key="way"
    )


def _about(rule: Rule, why: str) -> list[Html]:
    """Say why there is a rule, and offer to remove it."""
    ways = [
        el("button", "Watch what goes wrong", data_do=f"start break-{rule.id}", cls="danger"),
        el("button", "Play without this rule", data_do=f"without {rule.id}", cls="danger"),
    ]
    terms = el("small", meanings(plain(rule.rule) + why))
    test = el("details", el("summary", "Its test"), el("code", rule.test))
    return [el("p", why), el("p", terms), el("p", ways, cls="ways"), test]


def _question(rule: Rule, state: PageState) -> Html:
    """Ask a question whose answer is a rule. The rule is named afterwards."""
    lesson, is_answered = rule.lesson, state.picked >= 0
    verdicts = {state.picked: "wrong", lesson.right: "right"} if is_answered else {}
    answers = [
        el("button", plain(text), data_do=f"pick {i}", cls=verdicts.get(i, ""))
        for i, text in enumerate(lesson.answers)
    ]
    following = ORDER[(ORDER.index(rule.id) + 1) % len(ORDER)]
    after = [
        el("p", el("b", "The rule: "), plain(rule.rule)),
        *_about(rule, plain(lesson.why)),
        el("p", el("button", "Next question", data_do=f"rule {following}", cls="go")),
    ]
    terms = el("p", el("small", meanings(plain(" ".join([lesson.question, *lesson.answers])))))
    question = el("p", plain(lesson.question), cls="question")
    return el("div", question, answers, after if is_answered else terms, cls="rules one",
              data_key=f"question-{rule.id}")  # fmt: skip
