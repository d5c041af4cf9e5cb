"""Random play from every step of every lesson never gets a verdict that its run contradicts."""

import re
from copy import copy
from html import unescape
from random import Random

import pytest

from lab.reader import Reader
from lab.test_lessons import solved
from paxos.lab._text.lessons import LESSONS
from paxos.lab._text.log_words import say_call, say_reply
from paxos.lab.play import Page, played
from support.seeds import SEED, seed_for
from variants import first_quick

CLICKS = 6
LOG_CLICKS = 3
"""How many clicks follow each step of a solution. Those in a log take much longer."""


def node(run, name):
    return run.beats[-1].nodes[name]


def chosen(run, slot=0):
    return {it.value for it in run.tally.chosen if it.slot == slot}


def decided(run):
    believed = {view.knows.value for b in run.beats for view in b.nodes.values() if view.knows}
    return chosen(run) | believed


def proposals(run, name):
    """What a node wanted, and what it proposed then."""
    views = [beat.nodes[name] for beat in run.beats]
    return {(view.wants, view.proposes.value) for view in views if view.proposes}


def voted(run, name):
    return {vote.candidate.value for vote in run.tally.votes if vote.voter == name}


def proposed_slots(run, name):
    return {it.slot for it in run.tally.proposed if it.id.node_id == name}


def answers(run):
    answered = [it for it in run.exchanges.values() if it.answered is not None]
    return [(say_call(it.question.call), say_reply(it.question.call, it.reply)) for it in answered]


def has_restarted(run, name):
    return "DU" in "".join("U" if beat.nodes[name].is_up else "D" for beat in run.beats)


def has_twins(values):
    return len(set(values)) < len(values)


MORALS = {
    1: lambda run: chosen(run) == {"tea"},
    2: lambda run: ("cocoa", "tea") in proposals(run, "C") and decided(run) == {"tea"},
    3: lambda run: decided(run) == {"coffee"} and "tea" in voted(run, "A"),
    4: lambda run: decided(run) == {"coffee"} and "tea" in voted(run, "A") & voted(run, "B"),
    5: lambda run: any(wish != value == "coffee" for wish, value in proposals(run, "A")),
    6: lambda run: "coffee" in voted(run, "C") and decided(run) == {"tea"},
    8: lambda run: has_twins([it.id for it in run.tally.proposed]),
    9: lambda run: decided(run) == {"tea"} and node(run, "C").knows and has_restarted(run, "A"),
    10: lambda run: chosen(run) and has_restarted(run, "B"),
    11: lambda run: not decided(run) and not run.broken,
    12: lambda run: chosen(run) == {"tea"} and "tea" in voted(run, "B"),
    **dict.fromkeys((7, 13, 18, 19, 20), lambda run: len(decided(run)) > 1),
    14: lambda run: (chosen(run), chosen(run, 1)) == ({"a no-op"}, {"milk = cold"}),
    15: lambda run: node(run, "A").below > 0 and chosen(run) - {"tea = hot"},
    16: lambda run: node(run, "C").leads and proposed_slots(run, "C") == {0},
    17: lambda run: node(run, "C").leads or node(run, "D").leads,
    21: lambda run: has_twins([it.id for it in run.tally.chosen]),
    22: lambda run: chosen(run) > {"tea = hot"},
    23: lambda run: "reads-are-fresh" in run.broken and len(run.tally.ballots) > 1,
    24: lambda run: any("+5+5" in view.holds for b in run.beats for view in b.nodes.values()),
    25: lambda run: len(chosen(run, 1)) > 1,
    26: lambda run: 0 in proposed_slots(run, "C"),
}
"""What must have happened in a run that solves a lesson, by the lesson's number."""

REASONS = {
    r"The value (.+) was chosen": lambda run, value: value in chosen(run),
    r"All nodes have decided on (.+)": lambda run, values: (
        {view.knows.value for view in run.beats[-1].nodes.values()}
        == set(re.split(", | and ", values))
    ),
    r"C learned the result before it could ask for votes": lambda run: (
        node(run, "C").knows and not proposals(run, "C")
    ),
    r"C learned the result, but did not want cocoa when it asked for votes": lambda run: (
        node(run, "C").knows and "cocoa" not in dict(proposals(run, "C"))
    ),
    r"C learned the result without A": lambda run: node(run, "C").knows,
    r"A majority has voted for tea = hot in slot 0, and that is final": lambda run: (
        chosen(run) == {"tea = hot"}
    ),
    r"C has already proposed in slot 1": lambda run: 1 in proposed_slots(run, "C"),
    r"(.+) ha(?:s|ve) already learned what is chosen in slot (\d)": lambda run, who, slot: all(
        node(run, name).below > int(slot) for name in who.split(" and ")
    ),
    r"A no longer leads, and will not answer from its old data": lambda run: (
        not node(run, "A").leads
    ),
    r"The client got its answer, and has no reason to retry": lambda run: (
        ("add +5 to cash (no. 1)", "done") in answers(run)
    ),
}
"""The form of each reason for a failed attempt, and what must be so."""


def is_true(reason, run):
    for form, check in REASONS.items():
        if found := re.fullmatch(form, reason):
            return check(run, *found.groups())
    return f"{reason}." in {sentence for _, sentence in run.broken.values()}


def check_verdict(reader, number, setup):
    if reader.state.get("is_trouble"):  # an error takes the place of the verdict
        return
    hint = reader.hint.removeprefix(reader.state.get("note", "")).lstrip()
    run = Page(**reader.state).recording
    steps = run.steps_until(run.last)
    has_changed_setup = steps[: len(setup)] != setup[: len(steps)]
    assert ("You have changed the setup" in hint) == has_changed_setup
    if "data-solved" in reader.html or "Which rule is missing?" in hint:
        assert steps[: len(setup)] == setup
        assert MORALS[number](run)
    reason, has_failed, _ = hint.partition(", so this attempt failed.")
    if has_failed:
        assert is_true(reason, run), reason


def click_at_random(reader, random):
    moves = re.findall(r'(<[^>]*data-do="((?:act|propose|write|play)[^"]*)"[^>]*>)', reader.html)
    offered = [(tag, unescape(action)) for tag, action in moves if " disabled" not in tag]
    weights = [6 if 'class="open"' in tag or action == "play" else 1 for tag, action in offered]
    [(_, action)] = random.choices(offered, weights)
    value = random.choice(["tea", "coffee", "cocoa"])
    if action.startswith("write"):
        value = random.choice(["tea = hot", "tea = cold"])
    reader.do(action, value)
    return f"{action} {value}"


@pytest.mark.parametrize("number", first_quick(range(1, len(LESSONS) + 1)))
def test_random_play_gets_only_true_verdicts(number):
    seed = seed_for("lab verdicts", number)
    random = Random(seed)
    start = played(LESSONS[number - 1].start)
    setup = start.steps_until(start.last)
    solution = solved(number - 1)
    check_verdict(solution, number, setup)
    for step in range(solution.place[1] + 1):
        reader = copy(solution).do(f"go {step}")
        clicks = [f"go {step}"]
        for _ in range(LOG_CLICKS if start.is_log else CLICKS):
            clicks.append(click_at_random(reader, random))
            if reader.place[0] < reader.place[1]:
                reader.do("go 9999")
            try:
                check_verdict(reader, number, setup)
            except AssertionError as error:
                error.add_note(f"PAXOS_SEED={SEED}, after {clicks}: {reader.hint}")
                raise


def test_a_run_that_ends_within_the_setup_has_not_changed_it():
    lesson = LESSONS[1]
    opening, first, *_ = played(lesson.start).steps_until(played(lesson.start).last)
    assert "ends before the setup" in lesson.why_not_set_up_in(played(f"{opening}\n{first}\n"))


def after(link, *lines):
    reader = Reader().do("link", link)
    for line in lines:
        reader.do(*(("play",) if line == "play" else ("type", line))).do("go 9999")
    return reader


@pytest.mark.parametrize(
    ("link", "lines", "hint"),
    [
        ("lesson-2", ["propose C tea", "play"], "C learned the result, but did not want cocoa"),
        (
            "lesson-9",
            ["crash C", "restart C", "propose C cocoa", "play"],
            "C believes that 'cocoa' is chosen",
        ),
    ],
)
def test_a_goal_that_is_reached_against_its_moral_fails(link, lines, hint):
    assert after(link, *lines).hint.startswith(hint)


@pytest.mark.parametrize(
    ("link", "lines"),
    [
        ("lesson-5", ["propose A coffee", "deliver A>B prepare 3.A", "run"]),
        ("lesson-7", ["crash A", "crash B", "crash C"]),
    ],
)
def test_a_run_that_shows_nothing_is_not_solved_and_has_no_false_reason(link, lines):
    assert not re.search("Solved|failed", after(link, *lines).hint)


@pytest.mark.parametrize("clicks", [["Coffee, please!", "Deliver everything"], ["Take over"]])
def test_lesson_1_is_credited_only_for_tea_that_the_reader_gets_chosen(clicks):
    reader = Reader()
    for words in clicks:
        reader.click(words)
    assert "data-solved" not in reader.do("play").do("go 99").html
