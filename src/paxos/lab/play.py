"""Handles a click: `answer` applies it to the page's state, and returns the whole page.

A page is a function of its request. So the same function serves `paxos lab`, the static site, and
tests without a browser.
"""

from __future__ import annotations

import re
import zlib
from collections import OrderedDict
from collections.abc import Callable
from functools import partial

import msgspec

from paxos.errors import MisuseError
from paxos.lab._html import page
from paxos.lab._html.comparison import with_all_rules
from paxos.lab._html.dialogs import ORDER
from paxos.lab._model.quiz import ELSEWHERE, possible_answers, text_without
from paxos.lab._model.recording import PREPARATION, OwnCodeError, Recording
from paxos.lab._model.search import search_at
from paxos.lab._text.captions import text_of_broken
from paxos.lab._text.lessons import AGREEMENT, LESSONS
from paxos.lab._text.stories import EXERCISE, parts
from paxos.lab.state import FRESH, PageState, pack, unpack
from paxos.proof.rules.table import rule_of
from paxos.proof.scenario.diagram.chart import ballot_of
from paxos.proof.scenario.happenings import Broke
from paxos.proof.scenario.transcript import Line, numbered, shipped
from paxos.proof.scenario.words import text_of_value

SNAPSHOT_EVERY = 8
NODES = "ABCDEFGH"
YOUR_TURN = "Your turn: click a message to deliver it, drop it with ✕, or crash a node."

CACHE_SIZE = 4
_cache: OrderedDict[str, Recording] = OrderedDict()
"""An LRU cache of runs, by their packed text. Any other run is replayed."""


class Click(msgspec.Struct):
    """A request from the page."""

    do: str
    """A verb and its argument: see `ACTIONS`."""

    state: PageState | None = None
    """The page's state, from the previous response."""

    value: str = ""
    """The text that the reader typed, or the position of a slider."""

    width: int = 1280
    """The width of the window in pixels."""

    site: str = ""
    """The URL of the page on a static site. Empty for `paxos lab`."""


class PageAnswer(msgspec.Struct):
    """The page after a click."""

    html: str
    state: PageState
    link: str
    copy: str = ""
    """Text for the clipboard."""


def answer(question: str | bytes) -> str:
    """Take a `Click` as JSON, and return a `PageAnswer` as JSON."""
    asked = msgspec.json.decode(question, type=Click)
    state = asked.state or PageState()
    state.note, state.is_trouble = "", False
    try:
        run = _act(asked, state)
    except MisuseError as error:
        state.note, state.is_trouble = str(error), True
        if isinstance(error, OwnCodeError):  # the step is half applied, so replay the run
            _cache.pop(state.run, None)
            state.at = _run_of(state).last
        run = _run_of(state)
    state.at = max(0, min(state.at, run.last))
    copy = _exercise(state, asked.site) if asked.do == "cut" else ""
    html = page.body(run, state, max(320, min(asked.width, 4000)))
    return msgspec.json.encode(PageAnswer(str(html), state, state.link, copy)).decode()


def _act(asked: Click, state: PageState) -> Recording:
    """Apply a click to the state, and return the run to show."""
    verb, _, rest = asked.do.partition(" ")
    if verb not in ("look", "seek"):
        state.seeks = False
    if verb not in ("look", "on", "terms"):
        state.plays = False
    if verb not in ("look", "guess", "say", "drop", "terms"):
        state.asked, state.guess = "", -1
    if verb not in ACTIONS:
        raise MisuseError(f"the lab has no action {verb!r}")
    return ACTIONS[verb](state, rest, asked.value) or _run_of(state)


def _look(_state: PageState, _rest: str, _value: str) -> None:
    """Change nothing."""


def _start(state: PageState, rest: str, _value: str) -> Recording:
    if not rest and (own := _run_of(state).own_code):
        return _begin(state, f"{FRESH.strip()} breaks={own}")
    return _open(state, rest) if rest else _begin(state, FRESH)


def _open(state: PageState, name: str, *, plays: bool = True) -> Recording:
    """Open a story, a lesson or a new cluster by its link name."""
    kind, _, which = name.partition("-")
    if name == "log":
        run = _begin(state, _new_log())
        state.at = run.last
    elif kind == "lesson" and which.isdecimal():
        run = _take_lesson(state, int(which) - 1)
    elif kind == "without" and rule_of(which).is_of_a_log:
        run = _begin(state, _new_log(options=f"breaks={which}"))
        state.at = run.last
    elif kind == "without":
        run = _begin(state, f"{FRESH.strip()} breaks={rule_of(which).id}")
    else:
        run = _begin(state, story(name), plays=plays)
    state.name, state.home = name, state.at
    return run


def _take_lesson(state: PageState, number: int) -> Recording:
    if not 0 <= number < len(LESSONS):
        raise MisuseError(f"there is no lesson {number + 1}")
    run = _begin(state, LESSONS[number].start)
    _settle(state, run)
    state.lesson = number
    return run


def _new_log(members: str = "ABC", options: str = "") -> str:
    """Return a log to play with: it has a leader, and a spare node that can join."""
    spare = NODES[len(members)]
    return (
        "# A log is a numbered list of decisions.\n\n"
        f"cluster log {' '.join(members)} spares={spare} seed=1 disks=1 window=4 batch=1"
        f" snapshot={SNAPSHOT_EVERY} {options}\n\n"
        f"# {PREPARATION}, the spare node is switched off.\ncrash {spare}\n\nrun 0.4\n"
    )


def _join(state: PageState, rest: str, _value: str) -> Recording:
    """Restart a node if it is down, then request the membership change that follows its name."""
    name, _, line = rest.partition(" ")
    start, view = state.at, _run_of(state).beats[state.at].nodes.get(name)
    is_down = view is not None and not view.is_up
    for first in (f"restart {name}", "run 1") * is_down:  # a new member must connect first
        state.at = _perform(state, first).last
    run = _perform(state, line)
    state.at, state.plays = start + 1, start + 1 < run.last
    return run


def _new_cluster(state: PageState, _rest: str, value: str) -> Recording:
    """Start a cluster from the dialog's fields: its kind, its size, and both quorum sizes."""
    found = re.fullmatch(r"(node|log) ([1-7]) (\d) (\d)", value)
    if found is None:
        raise MisuseError(f"{value!r} is not a cluster: choose one in the dialog")
    state.dialog, members = "", NODES[: int(found[2])]
    count = len(members)
    promises, votes = (int(size) or count // 2 + 1 for size in found.groups()[2:])
    options = f"phase1={promises} phase2={votes}" * (found.groups()[2:] != ("0", "0"))
    if max(promises, votes) > count:
        raise MisuseError(f"A quorum cannot be larger than the cluster: choose at most {count}.")
    if promises + votes <= count:
        if found[1] == "log":
            raise MisuseError(f"In a log, the two quorum sizes must add up to more than {count}.")
        options += " breaks=quorums-meet"
    sizes = f"Phase 1 needs {promises} of them, and phase 2 needs {votes}."
    text = f"# {count} nodes must agree on one value. {sizes}\ncluster node {' '.join(members)} "
    run = _begin(state, _new_log(members, options) if found[1] == "log" else text + options)
    state.at = run.last
    return run


def _solve(state: PageState, _rest: str, _value: str) -> Recording:
    """Restart the lesson, and play a solution."""
    run = _open(state, f"lesson-{state.lesson + 1}")
    for line in LESSONS[state.lesson].solution.split("; "):
        run = _extend(state) if line == "play" else _perform(state, line)
        state.at = run.last
    state.at, state.is_shown, state.note = state.home + 1, True, ""
    state.plays = state.at < run.last
    return run


def _lecture(state: PageState, rest: str, _value: str) -> Recording:
    """Open one story of the lecture, paused. The summary follows the last story."""
    playlist, stories = state.playlist, state.stories
    number = max(1, min(_place(rest.removesuffix(" end"), "", 1), len(stories) + 1))
    run = _open(state, stories[min(number, len(stories)) - 1], plays=False)
    state.lecture, state.playlist = number, playlist
    state.at = run.last if rest.endswith(" end") else state.at
    return run


def _set_playlist(state: PageState, _rest: str, value: str) -> Recording:
    for name in value.split():
        story(name)  # raises for an unknown one
    state.playlist = "".join(f"+{name}" for name in value.split())
    return _lecture(state, "1", "")


def _take_over(state: PageState, _rest: str, _value: str) -> None:
    """Turn a story into the reader's own run, so that its messages can be clicked."""
    state.name, state.note = "", YOUR_TURN


def _take_demo(state: PageState, rest: str, _value: str) -> Recording:
    """Continue the run of the first screen from one of its steps."""
    steps = page.demo().steps_until(max(1, _place(rest, "", 1)))
    run = _begin(state, "\n".join(steps))
    state.at, state.note = run.last, YOUR_TURN * (run.last > 1)
    return run


def _fill_to_snapshot(state: PageState, leader: str, _value: str) -> Recording:
    """Write entries until the next snapshot is due. Nodes take one every few slots."""
    run = _run_of(state)
    if not run.is_log or leader not in run.cluster.node_ids or run.cluster.snapshot > 20:
        raise MisuseError("this run takes no early snapshots: start a new log")
    below, every = run.beats[state.at].nodes[leader].below, run.cluster.snapshot
    for slot in range(below, below - below % every + every):
        for line in f"ask {leader} put count {slot}", "run 0.01":
            run = _perform(state, line)
            state.at, state.plays = run.last, False
    state.note = f"Each node saves a snapshot every {every} slots, so that it can drop old entries."
    return run


def _cut(state: PageState, _rest: str, question: str) -> Recording:
    """Drop the steps that follow, so that others can continue from here."""
    text = _run_of(state).text_until(state.at)
    if question.strip():
        commands = [line for line in text.split("\n") if not line.startswith("#")]
        text = "\n".join([f"# {EXERCISE}{' '.join(question.split())}", *commands])
    run = _begin(state, text)
    state.at = run.last
    return run


def _exercise(state: PageState, site: str) -> str:
    """Return a link that opens this run, or a command if there is no site."""
    state.note = f"Copied {'a link' if site else 'a command'} that opens this run."
    return f"{site}{state.link}" if site else f"paxos lab {state.link.lstrip('#')}".strip()


def _go(state: PageState, rest: str, value: str) -> None:
    state.at = _place(rest, value, state.at)


def _play(state: PageState, _rest: str, _value: str) -> Recording | None:
    """Start or continue playback. At the end of the run, extend it."""
    run = _run_of(state)
    if state.at >= run.last:
        return _extend(state)
    state.at += 1
    state.plays = state.at < run.last
    return run


def _seek(state: PageState, _rest: str, _value: str) -> Recording | None:
    """Run one slice of the search for a failure. The page polls until the search finishes."""
    run, at = _run_of(state), state.at
    search = search_at((state.run, at), run)
    search.go_on()
    state.seeks, state.note = not search.is_over, search.description
    if (failure := search.failure) is None:
        return None
    steps = "\n".join(map(str, failure.commands))
    run = _begin(state, f"{run.text_until(at) if at else failure.opening}\n{steps}", plays=True)
    state.at = at
    told = text_of_broken(Broke(*failure.violation))
    state.note = f"Found, in {run.last - at} steps. {told} Watch."
    return run


def _toggle(field: str, state: PageState, _rest: str, _value: str) -> None:
    setattr(state, field, not getattr(state, field))


def _set_dialog(state: PageState, rest: str, _value: str) -> None:
    state.dialog, state.picked = rest, -1
    if state.lesson < 0:  # in a lesson, the rule is the reader's answer
        state.rule = ""


def _set_rule(state: PageState, rest: str, _value: str) -> None:
    state.rule, state.picked = rule_of(rest).id, -1


def _pick(state: PageState, rest: str, value: str) -> None:
    is_first, state.picked = state.picked < 0, _place(rest, value, 0)
    state.guesses += is_first
    state.right += is_first and state.picked == rule_of(state.rule or ORDER[0]).lesson.right


def _set_quiz(state: PageState, rest: str, _value: str) -> None:
    """Toggle the quiz. `quiz begin` also opens a run for it."""
    state.quiz = rest == "begin" or not state.quiz
    if rest == "begin":
        _begin(state, FRESH)
        _perform(state, "propose A tea")
    if state.quiz:
        run = _run_of(state)
        state.note = (
            ELSEWHERE
            if run.has_time or run.cluster.breaks
            else "Quiz is on: before a message arrives, predict the reply."
        )
        if state.is_home:
            state.note += " Click a drink to begin."


def _guess(state: PageState, rest: str, value: str) -> Recording | None:
    """Check a quiz answer. If it is right, deliver the message."""
    state.guess = _place(rest, value, 0)
    answers = list(possible_answers(_run_of(state), state.asked).items())
    state.guesses += 1
    if not 0 <= state.guess < len(answers) or answers[state.guess][1]:
        return None
    state.right += 1
    return _say(state, "", "Right.")


def _say(state: PageState, _rest: str, value: str) -> Recording:
    """Deliver the message that the quiz asked about."""
    line, state.asked, state.guess = state.asked, "", -1
    run = _perform(state, line)
    state.note = value
    return run


def _drop(state: PageState, rest: str, _value: str) -> Recording:
    """Replay the run without a rule, then deliver the message that the quiz asked about."""
    text = text_without(_run_of(state), state.at, rest)
    run = _begin(state, f"{text}\n{state.asked}")
    _settle(state, run)
    return run


def _restore_rules(state: PageState, _rest: str, _value: str) -> Recording:
    """Replay the run with all rules, skipping the steps that become impossible."""
    right = with_all_rules(_run_of(state))
    run = _begin(state, right.text_until(state.at))
    _settle(state, run)
    state.note = "All rules hold now. These are the same steps, as far as they are possible."
    return run


def _settle(state: PageState, run: Recording) -> None:
    """Deliver the messages that nodes sent to themselves, and show the last step."""
    run.settle()
    _keep(state, run)
    state.at = run.last


def _place(wanted: str, value: str, at: int) -> int:
    """Return the beat that a slider, a button or a key asks for."""
    word = value or wanted
    if not re.fullmatch(r"[+-]?\d{1,9}", word):
        raise MisuseError(f"{word!r} is not a step")
    return at + int(word) if word[0] in "+-" else int(word)


def _filled_in(line: str, value: str) -> str:
    """Substitute typed text for a command's final `VALUE` or `KEY`, quoting it as needed."""
    key, _, held = value.replace("=", " ", 1).strip().partition(" ")
    both = f"{text_of_value(key or 'tea')} {text_of_value(held.strip() or 'hot')}"
    if line.endswith(" put KEY"):
        return line.removesuffix("KEY") + both
    return re.sub(r"(?<= )VALUE$", lambda _: text_of_value(value.strip() or "tea"), line)


def _try(state: PageState, line: str, value: str) -> Recording:
    """Perform the reader's command. During a quiz, first ask for the outcome."""
    line = _filled_in(line, value)
    if state.quiz and line.startswith("deliver"):
        run = _run_until(state)
        _keep(state, run)
        state.at = run.last
        if possible_answers(run, line):
            state.asked = line
            return run
    return _perform(state, line)


def _perform(state: PageState, line: str) -> Recording:
    """Append a command at the current step, dropping all later steps."""
    run = _run_until(state)
    had = run.last
    try:
        run.perform(line)
        run.settle()
    finally:
        _keep(state, run)
    state.at = min(had + 1, run.last)
    state.plays = state.at < run.last
    return run


def _extend(state: PageState) -> Recording:
    """Extend the run by delivering everything or letting time pass, and play the new steps."""
    run = _run_until(state)
    had = run.last
    try:
        if run.has_time:
            run.perform("run 0.5")
        else:
            _deliver_everything(run)
    finally:
        _keep(state, run)
    state.at = min(had + 1, run.last)
    state.plays = state.at < run.last
    if run.last == had:
        state.note = "Half a second passes, and nothing new happens."
    return run


def _deliver_everything(run: Recording) -> None:
    """Deliver all messages, newest ballot first, so that a new proposer sees the old votes.

    Messages to a node that is down, or across a cut link, stay in flight.
    """
    while ready := run.deliverable():
        newest = max(ready, key=lambda letter: ballot_of(letter.envelope.message))
        run.perform(run.line_of(newest, run.last))
        run.settle()


def _follow(state: PageState, _rest: str, link: str) -> Recording:
    """Open a link: see `PageState.link`. Punctuation after it is ignored."""
    words = link.lstrip("#").rstrip(".,;:!?)]>'\"").split(".")
    name = "" if words[0].isdecimal() else words.pop(0)
    if name.partition("+")[0] == "lecture":
        _set_playlist(state, "", " ".join(name.split("+")[1:]))
        run = _lecture(state, words.pop(0) if words else "1", "")
    else:
        run = _open(state, name, plays=False) if name else _begin(state, FRESH)
    try:
        if len(words) > 1:
            run = played(unpack(words[1]))
            _keep(state, run)
        state.at = int(words[0]) if words else state.at
    except (MisuseError, ValueError, zlib.error) as error:
        run = _begin(state, FRESH)
        why = f" ({error})" if isinstance(error, MisuseError) else ""
        state.note, state.is_trouble = f"That link is damaged, so here is a new run.{why}", True
    return run


def _begin(state: PageState, text: str, *, plays: bool = False) -> Recording:
    """Start another run, and reset the state except for the reader's settings."""
    run = played(text)
    fresh = PageState(quiz=state.quiz, paper=state.paper)
    for name, value in msgspec.structs.asdict(fresh).items():
        setattr(state, name, value)
    _keep(state, run)
    state.plays = plays and run.last > 0
    return run


def _run_of(state: PageState) -> Recording:
    """Return the page's run, from the cache if possible."""
    if state.run in _cache:
        _cache.move_to_end(state.run)
        return _cache[state.run]
    run = played(unpack(state.run) if state.run else FRESH)
    _keep(state, run)
    return run


def _run_until(state: PageState) -> Recording:
    """Return a run that ends at the current step, and that the caller may extend."""
    before = _run_of(state)
    run = before.until(state.at)
    if run is before:  # the caller is about to modify it
        del _cache[state.run]
    run.end_preparation()
    return run


def _keep(state: PageState, run: Recording) -> None:
    """Cache a run for the next click, evicting the least recently used one."""
    text = run.text_until(run.last)
    packed = "" if text == FRESH else pack(text)
    if packed != state.run:
        state.run, state.name = packed, ""
    _cache[state.run] = run
    while len(_cache) > CACHE_SIZE:
        _cache.popitem(last=False)


def played(text: str) -> Recording:
    """Play a scenario. Raises `MisuseError`, with the line, for an impossible command."""
    lines = list(parts(text))
    if not lines:
        raise MisuseError(
            "there is no command in this scenario: start it with `cluster node A B C`"
        )
    (opening, about), *rest = lines
    run = numbered(opening, lambda line: Recording(line.text, about or ""))
    for line, told in rest:
        numbered(line, partial(_play_line, run, told))
    return run


def _play_line(run: Recording, told: str | None, line: Line) -> None:
    run.perform(line.text, told)


def story(name: str) -> str:
    """Return the text of a shipped scenario. Raises `MisuseError` if there is none."""
    if name == "agreement":
        return AGREEMENT
    if name not in shipped():
        raise MisuseError(f"there is no story {name!r}")
    return shipped()[name]


ACTIONS: dict[str, Callable[[PageState, str, str], Recording | None]] = {
    "act": _try,
    "start": _start,
    "link": _follow,
    "lesson": lambda state, rest, _: _open(state, f"lesson-{_place(rest, '', 0) + 1}"),
    "lecture": _lecture,
    "go": _go,
    "cut": _cut,
    "play": _play,
    "on": _play,
    "pause": _look,
    "look": _look,
    "open": _set_dialog,
    "close": _set_dialog,
    "rule": _set_rule,
    "pick": _pick,
    "quiz": _set_quiz,
    "seek": _seek,
    "beside": partial(_toggle, "beside"),
    "terms": partial(_toggle, "paper"),
    "hint": partial(_toggle, "shows_hint"),
    "solve": _solve,
    "join": _join,
    "take": _take_over,
    "demo": _take_demo,
    "cluster": _new_cluster,
    "playlist": _set_playlist,
    "snapshot": _fill_to_snapshot,
    "type": lambda state, _, line: _perform(state, " ".join(line.splitlines())),
    "guess": _guess,
    "say": _say,
    "without": lambda state, rest, _: _open(state, f"without-{rest}"),
    "drop": _drop,
    "restore": _restore_rules,
}
"""The handler of each verb. It receives the rest of the action, and the typed text."""
