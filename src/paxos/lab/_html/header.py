"""The top of the page: a headline about the last step, and a hint about the next one."""

import re
from html import escape, unescape
from itertools import pairwise
from typing import NamedTuple

from paxos.lab._html.board import NEXT_LETTER
from paxos.lab._html.markup import Child, Html, button, buttons, classes, el
from paxos.lab._model.finish import all_know
from paxos.lab._model.quiz import SILENCE, possible_answers, reason
from paxos.lab._model.recording import DRINKS, Recording
from paxos.lab._model.search import can_search
from paxos.lab._text.glossary import in_paper_terms
from paxos.lab._text.hints import after_a_loss, new_word, what_to_try
from paxos.lab._text.lessons import COURSE, LESSONS, SEQUENCE
from paxos.lab._text.log_words import says
from paxos.lab._text.stories import (
    DROPPED,
    FIRST,
    headline_of,
    is_simulated,
    is_story,
    story_of,
    titles,
    verdict,
)
from paxos.lab.state import FRESH, PageState
from paxos.proof.rules.rule import Rule
from paxos.proof.rules.table import rule_of
from paxos.proof.scenario.commands import Deliver, parse
from paxos.proof.scenario.diagram.chart import ballot_of

LONG = 76
"""A headline with more characters than this gets a smaller font."""

LONG_STORY = 240
"""The same for the comment below it."""

_BETWEEN_TAGS = re.compile(r"(?<=>)[^<]+")

WRONG = "Here it goes wrong: "
"""Starts the sentence of a story that names the mistake."""

WELCOME = (
    "That is hard because any message can be lost and any computer can crash, and the others"
    " cannot tell which happened. Paxos makes them agree anyway."
)

OFFERS = {"quiz begin": "Start the quiz", "seek 0": "Search from step 0"}
"""The label of each action that a note can offer."""


class Narration(NamedTuple):
    """What the top of the page says about a step."""

    headline: str
    hint: Child
    kind: str = ""
    """The CSS class of the hint."""

    is_stuck: bool = False
    """Whether the headline says that the run has failed to make progress."""


def guide(run: Recording, state: PageState) -> Html:
    """Return the context, the task if there is one, the headline and the hint."""
    quiz_command = parse(state.asked) if state.asked else None  # the delivery to predict
    if isinstance(quiz_command, Deliver):
        headline, hint = _question(run.until(state.at), quiz_command, state.guess)
        narration = Narration(headline, hint, kind="answers")
    else:
        narration = _narration(run, state)
    headline = narration.headline
    task = _task(run, state)
    headline_element = el("p", headline, cls=classes("now", long=len(headline) > LONG))
    # With its own key, a question of the quiz reuses no button, and so inherits no focus.
    key = f"{state.asked} {state.guess}" if state.asked else None
    hint_element = el("p", narration.hint, cls=f"hint {narration.kind}", data_key=key)
    if state.paper:
        headline_element = _translated(headline_element, run.values)
    if state.paper and not state.is_trouble:  # an error quotes what the reader typed
        hint_element = _translated(hint_element, run.values)
    text = [headline_element, hint_element]
    violated = [invariant for invariant, (at, _) in run.broken.items() if at == state.at]
    is_violation = not all(map(run.is_premise, violated))
    is_bad = narration.is_stuck or is_violation
    return el(
        "section",
        el("div", _context(run, state), _removed(run, state), cls="context"),
        el("div", el("h2", task, cls="task") if task else None, text, cls="told"),
        cls=classes("guide", broken=is_bad, with_task=bool(task)),
        aria_live="polite",
        tabindex=-1,  # the last resort for the keyboard focus
        data_key="guide",
    )


def _translated(markup: Html, values: set[str]) -> Html:
    """Put the text of some markup into the terms of the Paxos paper."""

    def translate(text: re.Match[str]) -> str:
        return escape(in_paper_terms(unescape(text[0]), values))

    return Html(_BETWEEN_TAGS.sub(translate, markup))


def _narration(run: Recording, state: PageState) -> Narration:
    """Return the headline of this step, and the hint below it.

    Outside the first screen and lessons, `state.note` (feedback on the last click) takes
    precedence over a story's ending or comment. `state.is_trouble` means that it is an error.
    """
    at = state.at
    is_in_lesson = state.lesson >= 0
    trouble_css = classes(trouble=state.is_trouble)
    note = el("span", state.note, cls="note") if state.note else None
    if state.is_home:
        return Narration(
            "Three computers must agree on one drink.", state.note or WELCOME, trouble_css
        )
    headline = headline_of(run, at)
    if is_in_lesson and not state.is_trouble:
        hint, css = _lesson_hint(run, state)
        # `state.home` is the beat at which a lesson opens. Its setup needs no headline.
        is_unfinished = not css
        hides_headline = at == state.home and is_unfinished and state.lesson > 0
        return Narration("" if hides_headline else headline, [note, " ", hint], css)
    is_narrated = is_story(state.name) and not run.cluster.breaks
    is_comparing_runs = state.beside
    to_try = None if is_comparing_runs or is_narrated else what_to_try(run, at)
    credit = _first_lesson_in_passing(run, state)
    if state.note:
        suggestion = None if state.is_trouble else _offer(state) or [credit, to_try]
        return Narration(headline, [note, " ", suggestion], trouble_css)
    is_at_end = at > 0 and at == run.last
    if is_at_end and (is_story(state.name) or is_simulated(run)):
        stuck_headline = verdict(run)  # empty unless the run fails to make progress
        if stuck_headline:
            return Narration(stuck_headline, _what_went_wrong(run), kind="story", is_stuck=True)
    is_at_start = at == 0 and run.last > 0
    if is_at_start and (run.broken or is_simulated(run)) and not state.lecture:
        failure_beat = min((step for step, _ in run.broken.values()), default=run.last)
        to_try = button("Jump to the failure", f"go {failure_beat}")
    story = story_of(run, at)
    # If the story has no comment on this step, explain any term that is new here.
    comment = _comment(run, at, story) if story else new_word(run, at)
    next_story = _after_a_story(run, state) if is_narrated else None
    css = classes(story=bool(story), long=len(story) > LONG_STORY)
    return Narration(headline, [credit, comment, " ", to_try, next_story], css)


def _offer(state: PageState) -> Html | None:
    """Return the button that goes with the note, if any."""
    return button(OFFERS[state.offer], state.offer) if state.offer in OFFERS else None


def _comment(run: Recording, at: int, story: str) -> Child:
    """Return a story's comment, with a label if it also describes the following steps."""
    part_continues = 0 < at < run.last and run.beats[at + 1].story is None
    if part_continues and not story.startswith("Here"):
        return [el("b", "In this part: "), story]
    return story


def _what_went_wrong(run: Recording) -> Child:
    """Return the last comment that names the mistake, or else the last comment."""
    comments = [story_of(run, step) for step in range(run.last + 1)]
    for comment in reversed(comments):
        if WRONG in comment:
            _, _, mistake = comment.rpartition(WRONG)
            return [el("b", "What went wrong: "), mistake]
    return next((comment for comment in reversed(comments) if comment), "")


def _after_a_story(run: Recording, state: PageState) -> Child:
    """At the end of a story, offer the next one."""
    if state.at < run.last or state.lecture:
        return None
    name = dict(pairwise(FIRST)).get(state.name)
    for index, lesson in enumerate(LESSONS):
        if lesson.story == state.name:
            watch = button("Watch it fail without the rule", f"start break-{lesson.rule}")
            following = name and button("Next story", f"start {name}")
            return [el("br"), watch, button("Break it yourself", f"lesson {index}"), following]
    more = name and button(f"Next story: {titles()[name]}", f"start {name}")
    return ["The story ends here. ", more]


def _context(run: Recording, state: PageState) -> Child:
    """Say which lesson or story this is. A lesson also gets its help buttons."""
    if state.lesson >= 0:
        lesson = LESSONS[state.lesson]
        helps = {"Hint": "hint", "Show me": "solve", "Try again": f"lesson {state.lesson}"}
        return el("p", el("b", f"Lesson {state.lesson + 1}: {lesson.title}"), buttons(helps))
    place = f"Story {state.lecture} of {len(state.stories)}" if state.lecture else "Story"
    if not state.lecture and (not is_story(state.name) or run.cluster.breaks):
        return None
    title = headline_of(run, 0).rstrip(".")
    instruction = (
        "Page Down advances." if state.lecture else "Press Play, or Next for single steps."
    )
    about = instruction if state.at == 0 and not state.plays else titles().get(state.name, title)
    return el("p", el("b", place), " ", None if about.startswith(DROPPED) else about)


def _removed(run: Recording, state: PageState) -> Html | None:
    """Name the rule that all nodes ignore, and offer to compare the run with a correct one."""
    if run.cluster.breaks is None or is_secret(run, state):
        return None
    reference = "our code" if run.own_code else "the rule"
    text = "One run only" if state.beside else f"Compare with {reference}"
    can_seek = can_search(run) and not state.lecture and state.lesson < 0
    actions = [
        button(text, "beside") if run.last or state.beside else None,
        button("Find a failure", "seek") if can_seek else None,
    ]
    if run.own_code:
        return el("p", f"All nodes run your {run.own_code}. ", actions, cls="removed")
    rule = rule_of(run.cluster.breaks)
    is_readers_own = not is_story(state.name) and not state.lecture and state.lesson < 0
    example = how_to_see(rule) if is_readers_own else None
    return el("p", "Removed: ", el("s", rule.rule), " ", actions, " ", example, cls="removed")


def how_to_see(rule: Rule) -> Child:
    """Offer the story of a rule's failure, or else name the command that shows it."""
    if rule.scenario:
        return button("Watch what goes wrong", f"start break-{rule.id}")
    if rule.shown_by is None:
        return el("span", "This test shows it: ", el("code", rule.test), cls="command")
    return el(
        "span", "This command shows it: ", el("code", f"paxos {rule.shown_by}"), cls="command"
    )


def is_solved(run: Recording, state: PageState) -> bool:
    """Whether this is a lesson, and its run has reached the goal."""
    return state.lesson >= 0 and LESSONS[state.lesson].version_for(run).is_solved_by(run)


def is_secret(run: Recording, state: PageState) -> bool:
    """Whether the reader still has to find out which rule is missing."""
    if state.lesson < 0 or not LESSONS[state.lesson].is_secret:
        return False
    return not is_solved(run, state) or state.rule != run.cluster.breaks


def _task(run: Recording, state: PageState) -> str:
    """Return the task of a lesson, and the question of a shared exercise."""
    task = LESSONS[state.lesson].version_for(run).task if state.lesson >= 0 else ""
    return f"{task} {run.question}".strip()


def _lesson_hint(run: Recording, state: PageState) -> tuple[Child, str]:
    """Return the hint of a lesson, and its CSS class.

    The class is "solved" after success, "trouble" after a failed attempt, "answers" while the
    reader must still name the missing rule, and empty while the lesson is in progress.
    """
    lesson = LESSONS[state.lesson].version_for(run)
    opening_beat = state.home
    is_at_end = state.at == run.last
    if not lesson.is_set_up_in(run):
        return [lesson.why_not_set_up_in(run), _try_again(state)], "trouble"
    if is_at_end and is_solved(run, state):
        must_name_missing_rule = is_secret(run, state)
        if must_name_missing_rule:
            wrong_guess = "Not that one. " if state.rule else ""  # the rule that was picked
            question = el("b", wrong_guess, "Which rule is missing? ")
            rules = [button(text, f"rule {rule}") for rule, text in COURSE.suspects.items()]
            return [question, rules], "answers"
        return _success(run, state), "solved"
    if is_at_end and (why := lesson.why_missed_by(run)):
        return _failure(run, state, why), "trouble"
    if state.shows_hint:
        return [el("b", "Hint: "), lesson.hint], ""
    just_proposed = {it for it in run.values if f" wants {it}" in run.beats[state.at].caption.text}
    if misspelling := _misspelling(run, lesson.goal, just_proposed):
        return misspelling, ""
    if state.at == opening_beat and state.lesson > 0:  # at the start of any lesson but the first
        return lesson.opening, ""
    # Help with a ballot that is stuck, or else explain any term that is new in this step.
    advice = after_a_loss(run) if is_at_end else None
    return advice or new_word(run, state.at), ""


def _misspelling(run: Recording, goal: str, values: set[str]) -> str:
    """Point out a proposed value that only resembles the drink which a lesson's goal names."""
    for drink in set(DRINKS).intersection(goal.split()):
        for value in sorted(values - {drink}):
            if drink in value.casefold() and not run.is_log:
                return (
                    f"The task needs exactly “{drink}”. To the nodes, “{value}” is another value."
                )
    return ""


def _failure(run: Recording, state: PageState, why: str) -> Child:
    """Say why an attempt at a lesson has failed, and offer another one."""
    lesson = LESSONS[state.lesson].version_for(run)
    hint = [el("b", "Hint: "), lesson.hint] if state.shows_hint else button("Show a hint", "hint")
    misspelling = _misspelling(run, lesson.goal, run.values)
    return [f"{why}, so this attempt failed. ", misspelling, " ", hint, " ", _try_again(state)]


def _try_again(state: PageState) -> Html:
    return button("Try this lesson again", f"lesson {state.lesson}")


def _success(run: Recording, state: PageState) -> Child:
    """Return a lesson's moral and a link to the next one. The script saves `data-solved`."""
    following = SEQUENCE[SEQUENCE.index(state.lesson) + 1 :]
    text, do = ("Next lesson", f"lesson {following[0]}") if following else ("Finish", "open end")
    moral = LESSONS[state.lesson].version_for(run).moral or rule_of(state.rule).rule
    verdict: Child = [el("b", "\u2713 Solved! ", data_solved=state.lesson), moral]
    if state.is_shown:
        no_credit = " After “Show me”, a lesson counts only if you try it again."
        verdict = [el("b", "That is one solution. "), moral, no_credit]
    compare = None
    if LESSONS[state.lesson].story and not state.beside:
        compare = button("See the same steps with the rule", "beside")
    return [verdict, " ", compare, button(text, do, data_home=True, cls="primary")]


def _first_lesson_in_passing(run: Recording, state: PageState) -> Child:
    """Give credit for lesson 1 if the reader gets tea chosen in a new cluster, without help."""
    chosen_at = min((at for it, at in run.tally.chosen.items() if it.value == "tea"), default=None)
    is_moment = state.at == chosen_at or (state.at == run.last and all_know(run))
    if chosen_at is None or not is_moment or state.is_shown or run.broken:
        return None
    if not run.text_until(run.last).startswith(FRESH):  # a story, an exercise or another cluster
        return None
    return el("b", "\u2713 That was lesson 1. ", data_solved=0)


def _question(run: Recording, command: Deliver, guess: int) -> tuple[str, Child]:
    """Ask what a node will say. After a wrong answer, give the right one, and say why."""
    answers = possible_answers(run, str(command))
    envelope = command.envelope
    if 0 <= guess < len(answers):
        return _correction(run, command, answers, [*answers][guess])
    choices = [
        [button(text, f"guess {index}", data_next=NEXT_LETTER), " "]
        for index, text in enumerate(answers)
    ]
    heard = says(envelope.message)
    ballot = str(ballot_of(envelope.message))
    in_ballot = "" if ballot in heard else f" in ballot {ballot}"
    return (
        f"{envelope.recipient} receives{in_ballot}: \u201c{heard}\u201d What will it say?",
        choices,
    )


def _correction(
    run: Recording, command: Deliver, answers: dict[str, str], wrong: str
) -> tuple[str, Child]:
    """Say why an answer is wrong. Offer to remove the rule that it overlooks."""
    rule = answers[wrong]
    who = command.envelope.recipient
    right = next(text for text, forgotten in answers.items() if not forgotten)
    reply = "says nothing." if right == SILENCE else f"says: \u201c{right}\u201d"
    overlooked = [el("b", "The rule: "), rule_of(rule).rule]
    go_on = button("Continue", "say", data_next=NEXT_LETTER)
    drop = button("Continue without the rule", f"drop {rule}", "danger")
    return reason(run, command, rule), [f"{who} {reply} ", overlooked, " ", go_on, " ", drop]


def reading_time(run: Recording, at: int) -> int:
    """Return how long playback shows a beat (ms): long enough to read it."""
    letters = len(headline_of(run, at)) + len(story_of(run, at) or new_word(run, at))
    time = min(9000, 900 + 40 * letters)
    return time if run.beats[0].story else max(1600, time * 2 // 3)  # own runs need less
