"""Handles a click: `answer` applies it to the page's state, and returns the whole page.

A page is a function of its request. So the same function serves `paxos lab`, the static site, and
tests without a browser.
"""

import re
import zlib
from collections.abc import Iterable
from functools import lru_cache

import msgspec

from paxos._history.scenario_behavior import CURRENT_BEHAVIOR
from paxos.codec._decoders import json_decoder
from paxos.errors import MisuseError
from paxos.lab._html import page
from paxos.lab._html.dialogs import ORDER
from paxos.lab._html.header import is_secret
from paxos.lab._model.attempt import attempt
from paxos.lab._model.comparison import compare
from paxos.lab._model.log_search import LogFailureSearch
from paxos.lab._model.quiz import can_quiz, possible_answers, replayed_without
from paxos.lab._model.recording import LET_TIME_PASS, PREPARATION, OwnCodeError, Recording
from paxos.lab._model.search import FailureSearch
from paxos.lab._text import typed
from paxos.lab._text.lessons import COURSE, LESSONS
from paxos.lab._text.stories import headline_of, is_story, parts
from paxos.lab.state import (
    COMPARE,
    FRESH,
    SHOWN,
    PageState,
    argument_for,
    fragment_for,
    pack,
    unpack,
)
from paxos.log.log import Log
from paxos.log.proposer import LogProposer
from paxos.proof.rules.mutants import LOG_MUTANTS
from paxos.proof.rules.own_code import ADOPTED_FROM
from paxos.proof.rules.rule import Rule
from paxos.proof.rules.table import rule_of
from paxos.proof.scenario.transcript import lab_command, numbered, shipped

SNAPSHOT_EVERY = 8
NODES = "ABCDEFGH"
YOUR_TURN = "Your turn: click a message to deliver it, drop it with ✕, or crash a node."

QUIZ_IS_ON = "Quiz is on: before a message arrives, predict the reply."
QUIZ_IS_PAUSED = "The quiz is about one decision with all rules, so it pauses here."

NEED_THEIR_CLUSTER = ("quorums-meet", "only-members-count")
"""Three plain nodes do not miss these rules."""

KEEPS_SEARCH = ("look", "seek")
"""The verbs that let a search for a failure continue: a redraw, and the search's next slice."""

KEEPS_PLAYBACK = ("look", "on", "terms")
"""The verbs that let playback continue: a redraw, its next step, and a switch of terminology."""

KEEPS_QUESTION = ("look", "guess", "say", "drop", "terms")
"""The verbs that leave the quiz question open. `guess`, `say` and `drop` respond to it."""

CACHE_SIZE = 4
_cache: dict[str, Recording] = {}
"""An LRU cache of runs, by their packed text. Any other run is replayed."""


class Page(PageState):
    """A page's state, with the actions that change it.

    A click sends a verb and an argument. The method `do_VERB` receives that argument, and the text
    that the reader typed.
    """

    @property
    def recording(self) -> Recording:
        """The page's run."""
        return _recording_of(self.run)

    def click(self, action: str, value: str) -> None:
        """Apply a click, or say in the note why that is impossible.

        `action` is a verb and its argument, and `value` is the text that the reader typed.
        """
        verb, _, argument = action.partition(" ")
        self.note = ""
        self.offer = ""
        self.is_trouble = False  # the note is not an error message
        # Most clicks interrupt whatever is in progress.
        if verb not in KEEPS_SEARCH:
            self.seeks = False  # stop the search for a failure
        if verb not in KEEPS_PLAYBACK:
            self.plays = False  # pause playback
        if verb not in KEEPS_QUESTION:
            self.asked = ""  # close the quiz question
            self.guess = -1  # no guess
        try:
            if not hasattr(self, f"do_{verb}"):
                raise MisuseError(f"the lab has no action {verb!r}")
            getattr(self, f"do_{verb}")(argument, value)
        except MisuseError as error:
            self.note = typed.readable(str(error))
            self.is_trouble = True
        # Keep the beat that is shown within the run.
        self.at = max(0, min(self.at, self.recording.last))
        if self.recording.cluster.breaks is None or is_secret(self.recording, self):
            self.beside = False  # there is no rule to compare with

    # Opening a run.

    def do_start(self, name: str, _: str = "") -> None:
        """Open a story, a lesson or a new cluster by its link name. By default, start over."""
        if not name:
            # Keep running the user's own classes, if any. The option `breaks` names them.
            self._begin(new_cluster(self.recording.own_code))
            return
        kind, _, argument = name.partition("-")
        if name == "log":
            self._begin(_new_log())
        elif kind == "lesson" and argument.isdecimal():
            number = int(argument)
            if not 1 <= number <= len(LESSONS):
                raise MisuseError(f"there is no lesson {number}")
            self._begin(LESSONS[number - 1].start, settles=True)
            self.lesson = number - 1
        elif kind == "without":  # a new cluster that drops the named rule
            self._begin(_cluster_without(rule_of(argument)))
        else:
            self._begin(story(name))
            # Rewind the story, and start playback unless it has no steps.
            has_steps = self.at > 0  # `_begin` shows the last beat
            self.plays = has_steps
            self.at = 0
        self.name = name
        self.home = self.at  # the beat at which the link opens

    def do_lesson(self, index: str, _: str) -> None:
        """Open a lesson. Another attempt at a shared one keeps its question."""
        question = self.recording.question if _place(index) == self.lesson else ""
        self.do_start(f"lesson-{_place(index) + 1}")
        self._put_question(question)

    def do_without(self, rule: str, _: str) -> None:
        """Open a new cluster that ignores a rule."""
        self.do_start(f"without-{rule}")

    def do_cluster(self, _: str, fields: str) -> None:
        """Start a cluster from the dialog's fields: its kind, its size, and both quorum sizes."""
        parsed = re.fullmatch(r"(node|log) ([1-7]) (\d) (\d)", fields)
        if parsed is None:
            raise MisuseError(f"{fields!r} is not a cluster: choose one in the dialog")
        self.dialog = ""
        kind = parsed[1]
        node_count = int(parsed[2])
        # A quorum size of 0 stands for a majority.
        phase1_size = int(parsed[3])
        phase2_size = int(parsed[4])
        majority = node_count // 2 + 1
        promises_needed = phase1_size or majority
        votes_needed = phase2_size or majority
        options = (
            f"phase1={promises_needed} phase2={votes_needed}" if phase1_size or phase2_size else ""
        )
        if max(promises_needed, votes_needed) > node_count:
            raise MisuseError(
                f"A quorum cannot be larger than the cluster: choose at most {node_count}."
            )
        if promises_needed + votes_needed <= node_count:  # the quorums need not intersect
            if kind == "log":
                raise MisuseError(
                    f"In a log, the two quorum sizes must add up to more than {node_count}."
                )
            options += " breaks=quorums-meet"  # drop the rule that forbids such quorums
        if kind == "log":
            self._begin(_new_log(NODES[:node_count], options))
            return
        sizes = f"Phase 1 needs {promises_needed} of them, and phase 2 needs {votes_needed}."
        opening = f"cluster node {' '.join(NODES[:node_count])} {options}"
        self._begin(f"# {node_count} nodes must agree on one value. {sizes}\n{opening}")

    def do_lecture(self, place: str, _: str = "") -> None:
        """Open one story of the lecture, paused. The summary follows the last story."""
        playlist = self.playlist
        stories = self.stories
        number = max(1, min(_place(place.removesuffix(" end"), 1), len(stories) + 1))
        self.do_start(stories[min(number, len(stories)) - 1])
        self.lecture = number
        self.playlist = playlist
        self.plays = False
        if place.endswith(" end"):
            self.at = self.recording.last

    def do_playlist(self, _: str, names: str) -> None:
        """Start a lecture of these stories."""
        for name in names.split():
            story(name)  # raises for an unknown one
        self.playlist = "".join(f"+{name}" for name in names.split())
        self.do_lecture("1")

    def do_demo(self, step: str, _: str) -> None:
        """Continue the run of the first screen from one of its steps."""
        self._begin("\n".join(page.demo().steps_until(max(1, _place(step, 1)))))
        self.note = YOUR_TURN if self.at > 1 else ""
        self.is_shown = bool(self.recording.tally.chosen)

    def do_link(self, _: str, link: str) -> None:
        """Open a link: see `PageState.link`. Punctuation after it is ignored."""
        # A link has the form `#NAME.STEP.PACKED_RUN`. A lecture also has a playlist and a
        # position: `#lecture+NAME+NAME.POSITION.STEP.PACKED_RUN`. Flags may follow, as in `&shown`.
        fragment = fragment_for(link.lstrip("#").rstrip(".,;:!?)]>'\""))
        place, *flags = fragment.split("&")
        fields = place.split(".")
        starts_with_step = fields[0].isdecimal()  # the name is optional
        name = "" if starts_with_step else fields.pop(0)
        kind, *playlist = name.split("+")
        if kind == "lecture":
            self.do_playlist("", names=" ".join(playlist))
            position = fields.pop(0) if fields else "1"
            self.do_lecture(position)
        elif name:
            self.do_start(name)
            self.plays = False  # a link opens with playback paused
        else:
            self._begin(FRESH)
        try:  # the remaining fields are the step, and then the packed run
            if len(fields) > 1:
                scenario = unpack(fields[1])
                self._keep(played(scenario))  # replay it, and make it the page's run
            if fields:
                self.at = int(fields[0])
            self.is_shown = SHOWN in flags
            self.beside = COMPARE in flags
        except (MisuseError, ValueError, zlib.error) as error:
            self._begin(FRESH)
            why = f" ({error})" if isinstance(error, MisuseError) else ""
            self.note = f"That link is damaged, so here is a new run.{why}"
            self.is_trouble = True

    def do_share(self, _: str, field: str) -> None:
        """Make a link to this step, without the steps that follow. This page stays as it is."""
        question = typed.question_of(field)
        run = self.recording
        text = run.exercise(self.at, question) if question else run.text_until(self.at)
        if text == FRESH:  # that would open the first screen
            text = f"# {headline_of(run, 0)}\n{text}"
        is_shown = self.is_shown and self.at > self.home
        exercise = PageState(
            pack(text), self.at, lesson=self.lesson, is_shown=is_shown, beside=self.beside
        )
        self.shared = exercise.link

    def do_copied(self, *_: str) -> None:
        """Confirm that the clipboard has taken the exercise."""
        self.do_close("", "")
        self.note = "Copied. It opens this run at this step."
        if self.recording.own_code:
            self.note += " The others need your file, too."

    def do_restore(self, *_: str) -> None:
        """Replay the run with all rules, skipping the steps that become impossible."""
        comparison = compare(self.recording)
        at = comparison.counterparts[self.at]
        self._go_on_with(comparison.correct.text_until(at))
        self.note = "All rules hold now. These are the same steps, as far as they are possible."

    def do_seek(self, step: str, _: str) -> None:
        """Run one slice of the search for a failure. The page polls until the search finishes."""
        if step:
            self.do_go(step, "")
        search = _search_at(self.run, self.at)
        search.go_on()
        self.seeks = not search.is_over
        self.note = search.description
        if search.is_over and search.scenario:
            question = self.recording.question
            self._begin(search.scenario)
            self._put_question(question)
            self.note = f"Found, in {self.at - search.start} steps. {search.violation} Watch."
            self.plays = self.at > 0
            self.at = search.start
        elif search.start > 0 and self.recording.cluster.breaks:
            self.offer = "seek 0"  # from there, the search may use a cluster that fails sooner

    # Changing the run.

    def do_act(self, line: str, _: str) -> None:
        """Perform the command of a button. During a quiz, first ask for the outcome."""
        if self.quiz and line.startswith("deliver"):
            attempt(self._branch(), line)  # ask nothing about an impossible delivery
            self.asked = line if possible_answers(self._branch(), line) else ""
        if not self.asked:
            self._perform(line)

    def do_propose(self, name: str, field: str) -> None:
        """Let a node propose the value that the reader typed."""
        self._perform(f"propose {name} {typed.value_of(field)}")

    def do_write(self, name: str, field: str) -> None:
        """Ask a node of a log for the write that the reader typed."""
        self._perform(f"ask {name} put {typed.write_of(field)}")

    def do_type(self, _: str, field: str) -> None:
        """Perform a command that the reader typed. It always gets an answer."""
        line = typed.command_of(field)
        start = self.at
        self._perform(line)
        if self.at == start and not self.note:
            self.note = f"Done: {typed.readable(line)}. That adds no step to the picture."

    def do_join(self, argument: str, _: str) -> None:
        """Restart a node if it is down, then request the membership change after its name."""
        name, _, line = argument.partition(" ")
        start = self.at
        view = self.recording.beats[self.at].nodes.get(name)
        if view is not None and not view.is_up:
            self._skip_through([f"restart {name}", "run 1"])  # it must connect first
        self._skip_through([line])
        self._play_from(start)

    def do_snapshot(self, leader: str, _: str) -> None:
        """Write entries until the next snapshot is due. Nodes take one every few slots."""
        run = self.recording
        has_snapshots = run.is_log and not run.is_explored
        if not has_snapshots or leader not in run.cluster.node_ids or run.cluster.snapshot > 20:
            raise MisuseError("this run takes no early snapshots: start a new log")
        below = run.beats[self.at].nodes[leader].below
        every = run.cluster.snapshot
        for slot in range(below, below - below % every + every):
            self._skip_through([f"ask {leader} put count {slot}", "run 0.01"])
        self.note = (
            f"Each node saves a snapshot every {every} slots, so that it can drop old entries."
        )

    def do_solve(self, *_: str) -> None:
        """Restart the lesson, and play a solution."""
        self.do_lesson(str(self.lesson), "")
        self._skip_through(LESSONS[self.lesson].solution)
        self.is_shown = True
        self.note = ""
        self._play_from(self.home)

    def do_take(self, *_: str) -> None:
        """Turn a story into the reader's own run, so that its messages can be clicked."""
        self.name = ""
        self.note = YOUR_TURN

    # Playback and display.

    def do_go(self, step: str, slider: str) -> None:
        """Show another step."""
        self.at = _place(slider or step, self.at)

    def do_play(self, *_: str) -> None:
        """Start or continue playback. At the end of the run, extend it."""
        if self.at < self.recording.last:
            self._play_from(self.at)
        else:
            self._extend()

    def do_look(self, *_: str) -> None:
        """Only render the page."""

    def do_open(self, dialog: str, _: str) -> None:
        """Open a dialog or, without a name, close it."""
        self.dialog = dialog
        self.shared = ""
        self.picked = -1
        if self.lesson < 0:  # in a lesson, the rule is the reader's answer
            self.rule = ""

    do_on = do_play
    do_pause = do_look
    do_close = do_open

    def do_beside(self, *_: str) -> None:
        """Toggle the comparison with a run that obeys all rules."""
        self.beside = not self.beside

    def do_terms(self, *_: str) -> None:
        """Toggle the terms of the paper."""
        self.paper = not self.paper

    def do_hint(self, *_: str) -> None:
        """Toggle a lesson's hint."""
        self.shows_hint = not self.shows_hint

    # Quizzes.

    def do_rule(self, rule: str, _: str) -> None:
        """Select a rule."""
        self.rule = rule_of(rule).id
        self.picked = -1

    def do_pick(self, index: str, value: str) -> None:
        """Select an answer to the question about a rule. Only the first one counts."""
        is_first = self.picked < 0
        self.picked = _place(value or index)
        if is_first:
            self.guesses += 1
            if self.picked == rule_of(self.rule or ORDER[0]).lesson.right:
                self.right += 1

    def do_quiz(self, argument: str, _: str) -> None:
        """Toggle the quiz. `quiz begin` also opens a run for it."""
        self.quiz = argument == "begin" or not self.quiz
        if argument == "begin":
            self._begin(FRESH)
            self._perform("propose A tea")
        if not self.quiz:
            self.guesses = self.right = 0
        elif not can_quiz(self.recording):
            self._pause_quiz()
        else:
            self.note = f"{QUIZ_IS_ON} Click a drink to begin." if self.is_home else QUIZ_IS_ON

    def do_guess(self, index: str, value: str) -> None:
        """Check the first answer to a question. If it is right, deliver the message."""
        if not self.asked or self.guess >= 0:
            return
        self.guess = _place(value or index)
        overlooked = list(possible_answers(self._branch(), self.asked).values())
        self.guesses += 1
        if 0 <= self.guess < len(overlooked) and not overlooked[self.guess]:
            self.right += 1
            self.do_say("", "Right.")

    def do_say(self, _: str, note: str) -> None:
        """Deliver the message that the quiz asked about, unless an earlier click has."""
        line = self.asked
        if not line:
            return
        self.asked = ""
        self.guess = -1
        self._perform(line)
        self.note = note

    def do_drop(self, rule: str, _: str) -> None:
        """Replay the run without a rule, then deliver the message that the quiz asked about."""
        line = self.asked
        if not line:
            return
        run = replayed_without(self._branch(), rule)
        self._go_on_with(run.text_until(run.last))
        try:
            self._perform(line)
        except MisuseError:
            self.note = "Without the rule, the earlier steps differ, so that message is not sent."
        self.at = self.recording.last  # playback would clear the note
        self.plays = False
        self._pause_quiz()

    def _pause_quiz(self) -> None:
        self.note = f"{self.note} {QUIZ_IS_PAUSED}".lstrip()
        self.offer = "quiz begin"

    # The steps that actions share.

    def _begin(self, text: str, *, settles: bool = False) -> None:
        """Show the end of another run, and reset the state except for settings and score."""
        run = played(text)
        if settles:
            run.settle()
        fresh = PageState(
            at=run.last, quiz=self.quiz, paper=self.paper, guesses=self.guesses, right=self.right
        )
        for name, value in msgspec.structs.asdict(fresh).items():
            setattr(self, name, value)
        self._keep(run)

    def _go_on_with(self, text: str) -> None:
        """Show the end of a variant of this run. A lecture or an exercise goes on."""
        lecture = self.lecture
        playlist = self.playlist
        question = self.recording.question
        self._begin(text, settles=True)
        self._put_question(question)
        self.lecture = lecture
        self.playlist = playlist
        self.is_shown = True

    def _put_question(self, question: str) -> None:
        """Give a new run the question of the exercise that it comes from, if any."""
        run = self.recording
        if question and not run.question:
            self._keep(played(run.exercise(run.last, question)))

    def _branch(self) -> Recording:
        """Return a copy of the run without the steps after the current one."""
        run = self.recording.until(self.at)
        run.end_preparation()
        return run

    def _play_from(self, step: int) -> None:
        self.at = min(step + 1, self.recording.last)
        self.plays = self.at < self.recording.last

    def _perform(self, line: str) -> None:
        """Perform a command at this step. Only one that has an effect replaces the later steps."""
        run = self._branch()
        start = run.last
        has_effect, output = attempt(run, line)
        if has_effect:
            self._keep(run)
            self._play_from(start)
        else:
            self.note = typed.readable("\n".join(output) or f"{line} has no effect here.")

    def _skip_through(self, lines: Iterable[str]) -> None:
        """Perform commands, and show their last step. The command `play` extends the run."""
        for line in lines:
            if line == "play":
                self._extend()
            else:
                self._perform(line)
            self.at = self.recording.last
            self.plays = False

    def _extend(self) -> None:
        """Let time pass or, if there are no timers, deliver everything that can be delivered.

        The newest ballot goes first, so that a new proposer sees the old votes.
        """
        run = self._branch()
        start = run.last
        try:
            if run.has_time:
                run.perform(LET_TIME_PASS)
            while not run.has_time and (ready := run.deliverable()):
                run.perform(run.line_of(max(ready, key=lambda letter: letter.ballot), run.last))
                run.settle()
        except OwnCodeError:
            # Show the steps before the error. The run is half changed, so it must be replayed.
            self._keep(played(run.text_until(run.last)))
            self.at = self.recording.last
            raise
        self._keep(run)
        self._play_from(start)
        if run.last == start:
            what = "Half a second passes" if run.has_time else "The messages arrive"
            self.note = f"{what}, and nothing new happens."

    def _keep(self, run: Recording) -> None:
        """Make this the page's run. A run that was changed loses its link name."""
        text = run.text_until(run.last)
        packed = "" if text == FRESH else pack(text)
        if packed != self.run:
            self.run = packed
            self.name = ""
        _recording_of(packed, run)


class Click(msgspec.Struct):
    """A request from the page."""

    do: str
    """A verb and its argument: see `Page`."""

    state: Page | None = None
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
    click = json_decoder(Click).decode(question)
    state = click.state or Page()
    copy = ""
    state.click(click.do, click.value)
    if click.do == "share" and not state.is_trouble:
        copy = click.site + state.shared if click.site else _command_for(state)
        state.shared = copy
    html = page.body(state.recording, state, max(320, min(click.width, 4000)))
    return msgspec.json.encode(PageAnswer(str(html), state, state.link, copy)).decode()


def _command_for(state: Page) -> str:
    """Return the command that opens the shared exercise. A local address would help nobody."""
    own_code = ADOPTED_FROM.get(state.recording.own_code)
    return lab_command(argument_for(state.shared), own_code)


def _recording_of(packed: str, newer: Recording | None = None) -> Recording:
    """Return a run from the cache, or replay it. `newer` replaces the cached one."""
    cached = _cache.pop(packed, None)
    _cache[packed] = newer or cached or played(unpack(packed) if packed else FRESH)
    if len(_cache) > CACHE_SIZE:
        del _cache[next(iter(_cache))]
    return _cache[packed]


@lru_cache(maxsize=2)
def _search_at(packed: str, at: int) -> FailureSearch | LogFailureSearch:
    """Return the search that started at this run and beat, or start one."""
    run = _recording_of(packed)
    return LogFailureSearch(run) if run.is_log else FailureSearch(run, at)


def _place(word: str, at: int = 0) -> int:
    """Parse the number that a slider, a button or a key sends. A sign makes it relative to `at`."""
    if not re.fullmatch(r"[+-]?\d{1,9}", word):
        raise MisuseError(f"{word!r} is not a step")
    return at + int(word) if word[0] in "+-" else int(word)


def new_cluster(own_code: str) -> str:
    """Return a cluster that runs the user's classes, if any: a log, if they are a log's."""
    if not own_code:
        return FRESH
    option = f"breaks={own_code}"
    if own_code in LOG_MUTANTS and any(map(LOG_MUTANTS[own_code].has_own, (Log, LogProposer))):
        return _new_log(options=option)
    return f"{FRESH.strip()} {option}"


def _new_log(members: str = "ABC", options: str = "") -> str:
    """Return a log to play with: it has a leader, and a spare node that can join.

    It stays at format level 1, so that no switch of formats appears among the reader's entries.
    """
    spare = NODES[len(members)]
    return (
        "# A log is a numbered list of decisions.\n\n"
        f"cluster log {' '.join(members)} spares={spare} seed=1 disks=1 window=4 batch=1"
        f" snapshot={SNAPSHOT_EVERY} behavior={CURRENT_BEHAVIOR} level=1 {options}\n\n"
        f"# {PREPARATION}, the spare node is switched off.\ncrash {spare}\n\nrun 0.4\n"
    )


def _cluster_without(rule: Rule) -> str:
    """Return a new cluster that lacks a rule, and is of a kind that misses it."""
    option = f"breaks={rule.id}"
    if rule.is_of_a_log:
        return _new_log(options=option)
    if rule.scenario:
        opening, _ = next(parts(story(f"break-{rule.id}")))
        has_timers = opening.text.startswith("cluster heartbeat")
        if has_timers or rule.id in NEED_THEIR_CLUSTER:
            return opening.text
    return f"{FRESH.strip()} {option}"


def played(text: str) -> Recording:
    """Play a scenario. Raises `MisuseError`, with the line, for an impossible command."""
    stories = dict(parts(text))
    if not stories:
        raise MisuseError("this scenario has no commands: start it with `cluster node A B C`")
    opening, *commands = stories
    run = numbered(opening, lambda line: Recording(line.text, stories[line] or ""))
    for command in commands:
        numbered(command, lambda line: run.perform(line.text, stories[line]))
    return run


def story(name: str) -> str:
    """Return the text of a shipped scenario. Raises `MisuseError` if there is none."""
    if not is_story(name):
        raise MisuseError(f"there is no story {name!r}")
    return shipped().get(name, COURSE.agreement)
