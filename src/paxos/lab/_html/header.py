"""The top of the page: a headline about the last step, and a hint about the next one."""

from __future__ import annotations

from paxos.lab._html.markup import Child, Html, el
from paxos.lab._model.quiz import ELSEWHERE, SILENCE, is_said_without, possible_answers
from paxos.lab._model.recording import Recording
from paxos.lab._text.glossary import plain
from paxos.lab._text.hints import after_a_loss, new_word, what_to_try
from paxos.lab._text.lessons import LESSONS
from paxos.lab._text.reasons import reason
from paxos.lab._text.stories import following, goes_on, headline_of, is_story, story_of, titles
from paxos.lab.state import PageState
from paxos.proof.rules.table import rule_of
from paxos.proof.scenario.commands import Deliver, parse
from paxos.proof.scenario.diagram.chart import ballot_of

IN_A_LESSON = (
    "Ask for a drink, let messages arrive or lose them, crash computers. You can always go back."
)

LONG = 90
"""More letters than this make a headline small."""


def guide(run: Recording, state: PageState) -> Html:
    """Return the headline and the hint."""
    if state.asked and isinstance(command := parse(state.asked), Deliver):
        return _question(run, command, state.guess)
    headline, story = headline_of(run, state.at), story_of(run, state.at)
    tells = is_story(state.name) and not run.cluster.breaks
    to_try = None if state.beside or tells else what_to_try(run, state.at)
    if state.note == ELSEWHERE:
        hint: Child = [state.note, " ", el("button", "Start the quiz", data_do="quiz begin")]
    elif state.note:
        hint = [state.note, " ", None if state.is_trouble else to_try]
    elif state.at == 0 < run.last and _names_a_rule(run, state):
        hint = "Nobody here follows the rule that is crossed out."
    elif run.last == 0 and not run.is_log:
        hint = "Messages get lost, and computers crash. Click a drink to begin."
    else:
        told: Child = [_label(run, state.at, story), story] if story else new_word(run, state.at)
        hint = [told, " ", to_try, _after_a_story(run, state) if tells else None]
    if state.lesson >= 0 and state.at == run.last > 0 and not state.is_trouble:
        hint = _moral(run, state.lesson) or _in_a_lesson(run, state)
    kind = "trouble" if state.is_trouble else "story" if story and not state.note else ""
    if len(story) > 240 and not state.note:
        kind += " long"
    is_broken = any(at == state.at for at, _ in run.broken.values())
    return _section(
        _removed(run, state),
        _task(state.lesson),
        el("p", headline, cls="now long" if len(headline) > LONG else "now"),
        el("p", hint, cls=f"hint {kind}"),
        cls="guide broken" if is_broken else "guide",
    )


def _label(run: Recording, at: int, story: str) -> Html | None:
    """Say so if a comment tells of steps that are still to come."""
    is_ahead = goes_on(run, at) and not story.startswith("Here")
    return el("b", "In this part: ") if is_ahead else None


def _after_a_story(run: Recording, state: PageState) -> Child:
    """At the end of a story, offer the next one, or to go on in this one."""
    if state.at < run.last or state.lecture:
        return None
    name = following(state.name)
    more = el("button", f"Next story: {titles()[name]}", data_do=f"start {name}") if name else None
    return ["This story ends here, but you can go on yourself. ", more]


def _section(*parts: Child, cls: str = "guide") -> Html:
    return el("section", *parts, cls=cls, aria_live="polite", data_key="guide")


def _names_a_rule(run: Recording, state: PageState) -> bool:
    """Whether the page shows which rule is missing."""
    return bool(run.cluster.breaks) and not run.own_code and not is_secret(run, state.lesson)


def _removed(run: Recording, state: PageState) -> Html | None:
    """Name the rule that all nodes ignore, and offer to compare the run with a right one."""
    if run.cluster.breaks is None or is_secret(run, state.lesson):
        return None
    what = "our code" if run.own_code else "the rule"
    text = "One run only" if state.beside else f"Compare with {what}"
    ways = [
        el("button", text, data_do="beside") if run.last else None,
        " ",
        None if run.has_time else el("button", "Find a failure", data_do="seek"),
    ]
    if not _names_a_rule(run, state):
        return el("p", f"All computers run your {run.own_code}. ", ways, cls="removed")
    rule = el("s", plain(rule_of(run.cluster.breaks).rule))
    return el("p", "Removed: ", rule, " ", ways, cls="removed")


def is_secret(run: Recording, lesson: int) -> bool:
    """Whether the reader still has to find out which rule is missing."""
    return lesson >= 0 and LESSONS[lesson].is_secret and not LESSONS[lesson].is_done(run)


def _task(lesson: int) -> Html | None:
    """Say what to do in a lesson."""
    if lesson < 0:
        return None
    return el("p", el("b", f"Lesson {lesson + 1}. "), LESSONS[lesson].task, cls="task")


def _moral(run: Recording, lesson: int) -> Child:
    """Say what a lesson has shown, once its task is done, and offer the next one."""
    if not LESSONS[lesson].is_done(run):
        return None
    following = el("button", "Next lesson", data_do=f"lesson {lesson + 1}", data_home=True)
    is_last = lesson + 1 == len(LESSONS)
    return [el("b", "Done. "), LESSONS[lesson].moral, " ", None if is_last else following]


def _in_a_lesson(run: Recording, state: PageState) -> Child:
    """Say so if the goal of a lesson is out of reach. Otherwise, leave the next click open."""
    lesson = LESSONS[state.lesson]
    if lesson.is_missed(run):
        again = el("button", "Try this lesson again", data_do=f"lesson {state.lesson}")
        return ["It is decided now, and that misses the goal. ", lesson.help, " ", again]
    if state.at == state.home:
        return new_word(run, state.at) or IN_A_LESSON
    return after_a_loss(run) or new_word(run, state.at)


def _question(run: Recording, command: Deliver, guess: int) -> Html:
    """Ask what a node will say. After a wrong answer, give the right one, and say why."""
    answers, envelope = possible_answers(run, str(command)), command.envelope
    if 0 <= guess < len(answers):
        return _correction(run, command, answers, [*answers][guess])
    buttons = [
        [el("button", text, data_do=f"guess {i}", data_home=not i), " "]
        for i, text in enumerate(answers)
    ]
    heard, ballot = run.says(envelope.message), str(ballot_of(envelope.message))
    of_it = "" if ballot in heard else f" in ballot {ballot}"
    question = f"{envelope.recipient} hears{of_it}: \u201c{heard}\u201d What will it say?"
    return _section(el("p", question, cls="now"), el("p", buttons, cls="hint"))


def _correction(run: Recording, command: Deliver, answers: dict[str, str], wrong: str) -> Html:
    """Say why an answer is wrong, and which one is right.

    The rule that it forgets can be removed where the node gives this answer then.
    """
    rule, who = answers[wrong], command.envelope.recipient
    right = next(text for text, forgotten in answers.items() if not forgotten)
    says = "says nothing." if right == SILENCE else f"says: \u201c{right}\u201d"
    title, drop = plain(rule_of(rule).rule), None
    if is_said_without(run, str(command), wrong, rule):
        text = "Go on without the rule"
        drop = el("button", text, data_do=f"drop {rule}", cls="danger", title=title)
    ways = [el("button", "Go on", data_do="say", data_home=True), " ", drop]
    hint = [f"{who} {says} ", ways]
    told = reason(run, command, rule)
    return _section(
        el("p", told, cls="now long" if len(told) > LONG else "now"), el("p", hint, cls="hint")
    )


def reading_time(run: Recording, at: int) -> int:
    """Return how long a beat stays while the run plays (ms): long enough to read it."""
    letters = len(headline_of(run, at)) + len(story_of(run, at) or new_word(run, at))
    time = min(9000, 900 + 40 * letters)
    return time if run.beats[0].story else time * 2 // 3  # who has clicked knows what comes
