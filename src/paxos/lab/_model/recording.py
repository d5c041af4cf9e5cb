"""Plays a scenario, and records the node states, messages and caption of each step.

This module implements no Paxos: all its data comes from nodes, disks, messages and checkers. A
*beat* is what one click shows, usually one step. Minor steps are merged into the previous beat.
"""

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from copy import copy, deepcopy
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import Any, NamedTuple

from paxos._own_files import text_of_error
from paxos.errors import MisuseError
from paxos.lab._model.explored import ExploredPlayer
from paxos.lab._model.letter import Letter
from paxos.lab._model.tally import VoteCount
from paxos.lab._model.view import view_of, view_of_explored_node, view_of_log_node
from paxos.lab._text.captions import Caption, StepFacts, caption, caption_of_links, text_of_broken
from paxos.lab._text.log_captions import log_caption
from paxos.lab._text.log_words import says, texts_of
from paxos.log.events import EntryChosen
from paxos.log.messages import Confirm
from paxos.messages import Envelope, Heartbeat, HeartbeatAnswer, LeaderChanged, ProposalID
from paxos.proof.rules.table import RULES
from paxos.proof.scenario import commands
from paxos.proof.scenario.cluster import QUORUMS_MEET, Kind
from paxos.proof.scenario.commands import Link
from paxos.proof.scenario.header import parse_opening
from paxos.proof.scenario.invariants import DURABLE_FIRST
from paxos.proof.scenario.syntax import text_of_envelope
from paxos.proof.scenario.trace import (
    Arrived,
    Broke,
    Commanded,
    Crashed,
    Heard,
    Left,
    Lost,
    Question,
    Replied,
    SaveEnded,
    TraceEvent,
)
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.commands import Applied, Arrive
from paxos.proof.sim.player import PlayedStep, Player
from paxos.proof.sim.server import NeverSentError
from paxos.proof.verify.log_scenario import is_log_scenario
from paxos.quorum import Quorums
from paxos.state_machine._calls.sessions import Outcome


@dataclass(eq=False, slots=True)
class Beat:
    """The changes that one click shows."""

    caption: Caption
    nodes: Mapping[str, Any]
    cut: frozenset[Link]
    story: str | None = None
    """The comment above its command. Empty at the start of a part that has no comment."""

    steps: int = 0
    marks: dict[str, str] = field(default_factory=dict[str, str])
    """A short label for what each node did."""

    saved: frozenset[str] = frozenset()
    """The nodes that completed a disk write."""

    lost: int = 0
    """The number of lost messages, if it shows nothing else."""

    is_quiet: bool = False
    """Whether it only shows messages that change nothing."""


class OwnCodeError(MisuseError):
    """A user-supplied class raised an exception in the middle of a step."""


class Typed(NamedTuple):
    """A line of the scenario, its comment, and the range of its steps."""

    story: str | None
    line: str
    first: int
    end: int


class Exchange(NamedTuple):
    """A request, with the beats in which a node received it and replied."""

    question: Question[Any]
    asked: int
    answered: int | None = None
    reply: Any = None


class Recording:
    """A run that grows line by line."""

    def __init__(self, opening: str, story: str = "") -> None:
        """Start a cluster. `opening` is the first line of a scenario."""
        self.letters: list[Letter] = []
        self.words: dict[str, int] = {}
        """The first beat in which each word, such as "votes", starts a label in the picture."""

        self.broken: dict[str, tuple[int, str]] = {}
        """The first beat and a description of each violated invariant."""

        self.unanswered: dict[Question[Any], bool] = {}
        """The pending client requests, and whether each was lost in a crash of its node."""

        self.exchanges: dict[Question[Any], Exchange] = {}
        """All client requests, oldest first."""
        self.learned: dict[tuple[str, int], ProposalID] = {}
        """The ballot in which each node learned each slot, except for slots from a snapshot."""

        self.outcomes: dict[int, Sequence[Outcome]] = {}
        """The outcomes of the commands in each slot that a node has applied."""

        self.counterparts: list[int] = []
        """If this run is from `with_all_rules`, its beat for each beat of the original."""

        self._in_flight: dict[Envelope[Any], tuple[int, ...]] = {}
        """The IDs of the in-flight copies of each message."""

        self._newest: dict[Envelope[Any], int] = {}
        """The ID of the newest copy."""

        self.has_leader: dict[str, bool] = {}
        """Whether each node follows a leader."""

        self._copies: list[Recording] = []
        """Checkpoints of this run, so that branching off does not replay it from the start."""

        self._copied_at = 0
        self._steps = [opening]
        self._typed = [Typed(story, opening, first=0, end=1)]
        self._story: str | None = None
        self._is_replay = False
        """Whether this run replays another one, which decides where each beat starts."""

        self._is_in_setup = False
        """Whether this part of the scenario is setup, which is not shown step by step."""

        self._begins_part = False
        """Whether the next line starts a new part, even without a comment."""

        self.is_explored = is_log_scenario(opening)
        self.player: Player | ExploredPlayer
        if self.is_explored:
            self.player = ExploredPlayer(opening, self._listen)
        else:
            self.player = Player(parse_opening(opening), self._listen)
        self.cluster: Any = self.player.cluster
        self.is_log = self.is_explored or isinstance(self.cluster, LogCluster)
        self.tally = VoteCount(self.cluster.real_quorums)
        self.question, comment = _split_exercise(story)
        self.beats = [
            Beat(Caption(""), self._node_views({}), cut=frozenset(), story=comment, steps=1)
        ]
        self._track_messages(self.player.happenings, at=0)

    @property
    def last(self) -> int:
        """The index of the last beat."""
        return len(self.beats) - 1

    @property
    def visible_nodes(self) -> tuple[str, ...]:
        """The nodes that the page shows: all but the spares that have been down from the start."""
        spares = self.cluster.spares if self.is_log else ()
        unused = {name for name in spares if not any(b.nodes[name].is_up for b in self.beats)}
        return tuple(name for name in self.cluster.node_ids if name not in unused)

    @property
    def has_time(self) -> bool:
        """Whether its nodes have timers."""
        return not self.is_explored and self.cluster.kind is not Kind.NODE

    @property
    def hung_disks(self) -> list[str]:
        """The nodes whose disks complete a write only on a command."""
        if isinstance(self.player, ExploredPlayer):
            return []
        return [name for name, server in self.player.servers.items() if server.hangs]

    def is_premise(self, invariant: str) -> bool:
        """Whether all nodes violate an invariant all the time, so that no step is to blame."""
        return invariant == DURABLE_FIRST.id and self.cluster.breaks == "promise-survives"

    @property
    def own_code(self) -> str:
        """The name of the user-supplied classes that the nodes run, or an empty string."""
        breaks: str | None = self.cluster.breaks
        return "" if breaks is None or breaks in {rule.id for rule in RULES} else breaks

    @property
    def has_disjoint_quorums(self) -> bool:
        """Whether the cluster was given quorum sizes that are too small to overlap."""
        return self.cluster.breaks == QUORUMS_MEET and self.cluster.own_quorums is not None

    @property
    def values(self) -> set[str]:
        """The texts that clients have supplied, as captions quote them."""
        if self.is_log:
            return {text for asked in self.exchanges for text in texts_of(asked.call)}
        performed = self.player.commands if isinstance(self.player, Player) else []
        return {step.value for step in performed if isinstance(step, commands.ProposeValue)}

    def drink(self, name: str) -> str:
        """Return the value that a node proposes by default."""
        place: int = self.cluster.node_ids.index(name)
        return DRINKS[place % len(DRINKS)]

    def perform(self, line: str, story: str | None = None) -> list[str]:
        """Play a line, and return its output. If it is impossible now, raise `MisuseError`.

        `story` is the comment above the line. It starts a new part of the scenario.
        """
        first_step = len(self._steps)
        cut_before = self.player.cut  # the network links that are cut
        if story is None and self._begins_part:
            story = ""
        if story is not None:
            self._is_in_setup = self.last == 0 and story.startswith(PREPARATION)
            self._story = None if self._is_in_setup else story  # kept for the next beat
        self._begins_part = False
        try:
            output = self.player.perform(line)
        except Exception as error:
            if isinstance(error, MisuseError) or not self.own_code:
                raise
            raise OwnCodeError(f"{line} fails: {text_of_error(error)}") from error
        if self.player.cut != cut_before:
            self._add(line, caption_of_links(cut_before, self.player.cut))
        # The player has called `_listen` for each step. With none, the last beat gets the comment.
        if len(self._steps) == first_step and story:
            self.beats[-1].story = self.beats[-1].story or story
            self._story = None
        if len(self._steps) > first_step:
            self._typed.append(Typed(story, line, first_step, len(self._steps)))
        return output

    def end_preparation(self) -> None:
        """End the setup part, if any, so that the next line starts a new part."""
        self._begins_part = self._is_in_setup

    def settle(self) -> None:
        """Deliver the messages that nodes sent to themselves, which need no network."""
        player = self.player
        while own := [
            envelope
            for envelope in player.undelivered
            if envelope.sender.node_id == envelope.recipient
            and self.beats[-1].nodes[envelope.recipient].is_up
        ]:
            self.perform(str(player.delivery_of(own[0])))

    def with_all_rules(self) -> Recording:
        """Replay this run with all rules, skipping the steps that become impossible.

        `run` is replayed as a whole, so that it delivers what the correct nodes send. It may take
        more or fewer beats there: see `counterparts`.
        """
        # The opening line names the removed rule as "breaks=RULE".
        opening = re.sub(r" breaks=\S+", "", self._steps[0])
        if self.has_disjoint_quorums:  # the rule forbids these sizes, so use majorities
            opening = re.sub(r" phase[12]=\S+", "", opening)
        replay = Recording(opening)
        replay.counterparts = [0]
        beat_of_step = [at for at, beat in enumerate(self.beats) for _ in range(beat.steps)]
        for typed in self._typed[1:]:
            last_beat = beat_of_step[typed.end - 1]
            if typed.line.split()[0] == "run":
                replay._replay_macro(typed, last_beat)
                continue
            for step in range(typed.first, typed.end):
                replay._replay_step(self._steps[step], beat_of_step[step])
        for beat in replay.beats[1:]:
            if not beat.caption.text:
                beat.caption = NOTHING_NEW
        return replay

    def _replay_macro(self, typed: Typed, last_beat: int) -> None:
        """Play a macro of another run, where it ended in `last_beat`."""
        self._is_in_setup = last_beat == 0
        with suppress(MisuseError):  # it stops at its limit of steps, and those steps count
            self.perform(typed.line, None if self._is_in_setup else typed.story)
        self._is_in_setup = False
        while len(self.counterparts) <= last_beat:
            self.counterparts.append(min(self.counterparts[-1] + 1, self.last))
        self.counterparts[last_beat] = self.last

    def _replay_step(self, line: str, at: int) -> None:
        """Play a step from beat `at` of another run, or say why it is impossible."""
        if at == len(self.counterparts):
            self.beats.append(Beat(Caption("", _BLANK_RANK), self.beats[-1].nodes, self.player.cut))
            self.counterparts.append(self.last)
        self._is_replay = True
        try:
            self.perform(line)
        except MisuseError as error:
            if self.beats[-1].caption.rank < _IMPOSSIBLE_RANK:
                text = f"That is impossible here: {_why_impossible(line, error)}."
                self.beats[-1].caption = Caption(text, _IMPOSSIBLE_RANK)
        self._is_replay = False

    def leader_at(self, at: int) -> str:
        """Return the node that leads a log with the highest ballot, or an empty string."""
        nodes = self.beats[at].nodes
        leaders = [name for name, view in nodes.items() if view.is_up and view.leads]
        return max(leaders, key=lambda name: nodes[name].ballot, default="")

    def quorums_at(self, at: int) -> Quorums:
        """Return the quorums of the first slot that no node has learned by this beat."""
        return self.tally.quorums_at(max(view.below for view in self.beats[at].nodes.values()))

    def in_flight(self, at: int) -> list[Letter]:
        """Return the messages between nodes that are in flight after this beat."""
        sent = self.letters[: bisect_right(self.letters, at, key=_sent)]
        return [letter for letter in sent if not letter.is_own and letter.is_in_flight(at)]

    def deliverable(self, at: int | None = None) -> list[Letter]:
        """Return the messages that can be delivered after a beat (by default, the last one).

        This excludes messages to a node that is down, and messages across a cut link.
        """
        at = self.last if at is None else at
        return [letter for letter in self.in_flight(at) if not self.obstacle(letter, at)]

    def obstacle(self, letter: Letter, at: int) -> str:
        """Say why a message cannot be delivered after a beat. Empty if it can."""
        sender, recipient = letter.ends
        if not self.beats[at].nodes[recipient].is_up:
            return f"{recipient} is down: restart it"
        if letter.ends in self.beats[at].cut:
            return f"The link {sender}-{recipient} is cut: restore it"
        return ""

    def sent_in(self, at: int) -> set[Envelope[Any]]:
        """Return the messages that were sent in a beat."""
        first = bisect_left(self.letters, at, key=_sent)
        end = bisect_right(self.letters, at, key=_sent)
        return {letter.envelope for letter in self.letters[first:end]}

    def line_of(self, letter: Letter, at: int) -> str:
        """Return the command that delivers a message at the end of this beat."""
        if isinstance(self.player, ExploredPlayer):
            return self.player.delivery_of(letter.envelope)
        if not self.is_log:
            return f"deliver {text_of_envelope(letter.envelope)}"
        kind = type(letter.message).__name__  # `arrive` counts messages of one kind from the newest
        later = self.letters[letter.id + 1 : bisect_right(self.letters, at, key=_sent)]
        newer = sum(m.ends == letter.ends and type(m.message).__name__ == kind for m in later)
        return f"arrive {'>'.join(letter.ends)} {kind} {newer}"

    def steps_until(self, at: int) -> list[str]:
        """Return all commands up to this beat. The first one creates the cluster."""
        return self._steps[: sum(beat.steps for beat in self.beats[: at + 1])]

    def steps_of(self, at: int) -> list[str]:
        """Return the commands of a beat."""
        steps = self.steps_until(at)
        return steps[len(steps) - self.beats[at].steps :]

    def text_until(self, at: int) -> str:
        """Return the scenario up to this beat. A macro is expanded only if it is cut short."""
        end = len(self.steps_until(at))
        lines: list[str] = []
        for story, line, first, last in self._typed:
            if first >= end:
                break
            if story is not None:
                lines += ["", *(f"# {row}".rstrip() for row in story.split("\n") if story)]
            lines += [line] if last <= end else self._steps[first:end]
        return "\n".join(lines).strip() + "\n"

    def exercise(self, at: int, question: str) -> str:
        """Return the scenario up to this beat, with a question in place of any earlier one."""
        lines = self.text_until(at).split("\n")
        if self.question:
            end = self.question.count("\n") + 1
            lines = lines[end + 1 :] if lines[end] == "#" else lines[end:]
        separator = ["#"] if lines[0].startswith("#") else []
        return "\n".join([f"# {EXERCISE}{question}", *separator, *lines])

    def until(self, at: int) -> Recording:
        """Return an independent copy of this run that ends at this beat."""
        end = len(self.steps_until(at))
        if end == len(self._steps) and (same := self._copy()):
            return same
        earlier = [checkpoint for checkpoint in self._copies if len(checkpoint._steps) <= end]
        run = (
            copy(earlier[-1]) if earlier else Recording(self._steps[0], self._typed[0].story or "")
        )
        stories = {typed.first: typed.story for typed in self._typed}
        for place in range(len(run._steps), end):
            run.perform(self._steps[place], stories.get(place))
        run._typed = [typed for typed in self._typed if typed.end <= end]
        for place in range(run._typed[-1].end, end):  # the cut is inside a macro
            run._typed.append(Typed(stories.get(place), self._steps[place], place, place + 1))
        run._copies = earlier
        return run

    def _copy(self) -> Recording | None:
        """Return a copy, or None while a node takes a snapshot: generators cannot be copied."""
        with suppress(TypeError):
            return copy(self)
        return None

    def __copy__(self) -> Recording:
        """Return an independent copy that shares only immutable values."""
        copied = object.__new__(Recording)
        for name, value in vars(self).items():
            is_mutable = isinstance(value, list | dict)
            setattr(copied, name, value.copy() if is_mutable else value)
        copied.beats[-1] = replace(self.beats[-1], marks=dict(self.beats[-1].marks))
        copied.tally = self.tally.copied()
        copied.player = deepcopy(self.player)
        copied.player.listen = copied._listen
        return copied

    # Callbacks from the player.

    def _listen(self, step: PlayedStep) -> None:
        happenings = step.happenings
        if not happenings:  # a scheduled command
            self._add(step.line, Caption(""))
        elif isinstance(happenings[0], Lost):
            self._lose(step.line, happenings[0].envelope)
        else:
            self._add_step(step.line, happenings)
        self._track_messages(happenings, self.last)
        many = len(self._steps)
        if many - self._copied_at >= max(CHECKPOINT_INTERVAL, many // 20):
            self._copied_at = many
            self._copies += filter(None, [self._copy()])

    def _add_step(self, line: str, happenings: Sequence[TraceEvent]) -> None:
        """Count the votes of a node's step, and add it with its caption."""
        before = self.beats[-1].nodes
        nodes = self._node_views(before)
        sent = _left(happenings)
        # Assume that the step gets a new beat. If it does not, `merge_into` corrects that below.
        choice = self.tally.count(happenings, self._disks_to_count(nodes), at=self.last + 1)
        violations = [event for event in happenings if isinstance(event, Broke)]
        violations = [event for event in violations if not self.is_premise(event.invariant)]
        new_violation = next((v for v in violations if v.invariant not in self.broken), None)
        if self.is_explored and violations:  # its last step must show why the run ends
            new_violation = violations[0]
        is_repeat = any(envelope in self._newest for envelope in sent)
        facts = StepFacts(self, happenings, before, nodes, choice, new_violation, is_repeat)

        summary = log_caption(facts) if self.is_log else caption(facts)
        changes_nodes = nodes != before
        has_effect = changes_nodes or new_violation is not None or self._is_progress(happenings)
        # A step without any effect is only a detail (rank 1), which may share a beat.
        if summary.rank > 1 and not has_effect:
            summary = Caption(summary.text, rank=1)
        is_quiet = False  # whether the step only shows a message that changes nothing
        if summary.rank == 1 and not changes_nodes:
            is_decided = not self.is_log and facts.is_over
            is_quiet = is_decided or not sent

        beat = self._add(line, summary, self._max_merged_rank(happenings), is_quiet=is_quiet)
        beat.nodes = nodes
        beat.saved |= {event.node_id for event in happenings if isinstance(event, SaveEnded)}
        if summary.mark and not self._is_in_setup:  # label the node's dot in the picture
            marked_node = choice.voter if choice else facts.node_id
            beat.marks[marked_node] = summary.mark
            first_word, _, _ = summary.mark.partition(" ")
            self.words.setdefault(first_word, self.last)
        if self.is_log and choice and self.tally.rivals_of(choice.candidate):
            # The checker misses this if the nodes count the votes of the wrong members.
            invariant = "agreement" if self.is_explored else "one-value-a-slot"
            self.broken.setdefault(invariant, (self.last, summary.text))
        self.tally.merge_into(self.last)
        self.tally.is_known |= any(view.knows for view in nodes.values())
        for happening in happenings:
            self._track(happening)

    def _disks_to_count(self, nodes: Mapping[str, Any]) -> dict[str, Any]:
        """Return the disks whose votes count, since a disk may hold a vote that was never sent."""
        # A log's disks also hold learned entries, and a removed rule may make a disk lose votes.
        if self.is_log or self.cluster.breaks:
            return {}
        return {name: view.disk for name, view in nodes.items() if view.is_first_disk}

    def _track(self, happening: Any) -> None:
        """Track leaders, learned slots, pending client requests and violated invariants."""
        match getattr(happening, "event", happening):  # unwrap the event that a node reports
            case LeaderChanged(leader):
                self.has_leader[happening.node_id] = leader.number > 0  # ballot 0 means no leader
            case EntryChosen(slot, proposal):
                self.learned[happening.node_id, slot] = proposal.id
            case Applied(slot=slot, outcomes=outcomes):
                self.outcomes[slot] = outcomes
            case Broke(invariant):  # a violation
                text = text_of_broken(happening, is_log=self.is_log)
                self.broken.setdefault(invariant, (self.last, text))
            case Heard() | Replied():  # a node has received or answered a client request
                # Forget this request, and any lost request that it retries.
                question = happening.question
                self.unanswered = {
                    asked: is_lost
                    for asked, is_lost in self.unanswered.items()
                    if asked is not question and not (is_lost and asked.call == question.call)
                }
                if isinstance(happening, Heard):
                    self.unanswered[question] = False  # pending, and not lost
                    self.exchanges[question] = Exchange(question, self.last)
                else:
                    asked = self.exchanges[question].asked
                    self.exchanges[question] = Exchange(question, asked, self.last, happening.reply)
            case Crashed(node_id):
                self.has_leader[node_id] = False
                # The node's pending requests are lost.
                self.unanswered |= {q: True for q in self.unanswered if q.node_id == node_id}
            case _:
                pass

    def _node_views(self, before: Mapping[str, Any]) -> dict[str, Any]:
        if isinstance(self.player, ExploredPlayer):
            return {name: view_of_explored_node(node) for name, node in self.player.nodes.items()}
        servers = self.player.servers.items()
        if self.is_log:
            return {name: view_of_log_node(server, before.get(name)) for name, server in servers}
        return {name: view_of(server) for name, server in servers}

    def _max_merged_rank(self, happenings: Sequence[TraceEvent]) -> int:
        """Return the highest rank at which this step is merged into the previous beat.

        A node's message to itself gets its own beat only if it decides something.
        """
        arrived = next((e for e in happenings if isinstance(e, Arrived)), None)
        id = self._newest.get(arrived.envelope) if arrived else None
        letter = None if id is None else self.letters[id]
        if letter is not None and letter.is_own and not self.is_log:
            return 2 if letter.sent == self.last else 1
        return 1 if self.has_time else 0

    def _lose(self, line: str, envelope: Envelope[Any]) -> None:
        """Add the loss of a message. Consecutive losses share a beat."""
        if isinstance(envelope.message, CHATTER):  # too frequent to show
            self._add(line, Caption(""))
            return
        sender = envelope.sender.node_id
        recipient = envelope.recipient
        earlier_losses = 0 if self._story else self.beats[-1].lost  # a comment starts a new beat
        text = f"A message from {sender} to {recipient} is lost."
        if self.has_time:  # give no count, since hidden heartbeats may be lost too
            text = "Messages are lost."
        elif earlier_losses:
            text = f"{earlier_losses + 1} messages are lost."
        # While time passes, messages to a crashed node are lost repeatedly.
        is_cut = (sender, recipient) in self.player.cut
        is_expected = is_cut or not self.beats[-1].nodes[recipient].is_up
        shares_beat = earlier_losses > 0 or (self.has_time and is_expected)
        summary = Caption(text, rank=2)  # worth its own beat, unless it is merged here
        beat = self._add(line, summary, max_merged_rank=summary.rank if shares_beat else 0)
        if earlier_losses or beat.caption is summary:
            beat.lost = earlier_losses + 1
            beat.caption = summary

    def _add(
        self, line: str, summary: Caption, max_merged_rank: int = 0, *, is_quiet: bool = False
    ) -> Beat:
        """Add a step, and return its beat.

        The step joins the last beat unless it has a comment, or its caption's rank (importance)
        exceeds `max_merged_rank`. Consecutive quiet steps, which change nothing, share a beat too.
        A shared beat shows the caption with the highest rank, or the last one if it is quiet.
        """
        self._steps.append(line)
        beat = self.beats[-1]
        story = self._story
        can_reuse_beat = self.last > 0 and beat.caption is NOTHING_NEW
        stays_quiet = is_quiet and beat.is_quiet
        deserves_beat = summary.rank > max_merged_rank and not can_reuse_beat and not stays_quiet
        may_add_beat = not self._is_replay and not self._is_in_setup
        if may_add_beat and (story or deserves_beat):
            beat = Beat(summary if summary.text else NOTHING_NEW, beat.nodes, beat.cut, story)
            beat.is_quiet = is_quiet
            self._story = None
            self.beats.append(beat)
        elif not self._is_in_setup:
            beat.is_quiet = stays_quiet
            wins_tie = self._is_replay and summary.rank == beat.caption.rank
            if stays_quiet or wins_tie or summary.rank > beat.caption.rank:
                beat.caption = summary
        beat.steps += 1
        beat.cut = self.player.cut
        return beat

    def _is_progress(self, happenings: Sequence[TraceEvent]) -> bool:
        """Whether this step is more than a retransmission. Only timers retransmit."""
        first = happenings[0]
        is_recurring = isinstance(first, Commanded) and isinstance(first.command, RECURRING)
        if not self.has_time or not is_recurring:
            return True
        new = _left(happenings) - self._newest.keys()
        is_answered = any(isinstance(e, Replied) for e in happenings)
        arrivals = [e.envelope.message for e in happenings if isinstance(e, Arrived)]
        has_confirm = any(isinstance(message, Confirm) for message in arrivals)
        refuses_read = has_confirm and not _left(happenings)
        return is_answered or refuses_read or not all(isinstance(e.message, CHATTER) for e in new)

    def _track_messages(self, happenings: Iterable[TraceEvent], at: int) -> None:
        """Record when each message is sent, delivered or lost."""
        for event in happenings:
            if not isinstance(event, Left | Arrived | Lost):
                continue
            envelope = event.envelope
            copy_ids = self._in_flight.get(event.envelope, ())
            if isinstance(envelope.message, CHATTER):  # too frequent to show
                continue
            if isinstance(event, Left):  # it was sent
                letter_id = len(self.letters)
                self._newest[envelope] = letter_id
                self.letters.append(Letter(letter_id, envelope, at))
                self._in_flight[envelope] = (*copy_ids, letter_id)
                continue
            # Take the oldest copy in flight. If there is none, the newest one is duplicated.
            letter_id = copy_ids[0] if copy_ids else self._newest[envelope]
            letter = self.letters[letter_id]
            self._in_flight[envelope] = copy_ids[1:]
            if isinstance(event, Arrived):
                self.letters[letter.id] = replace(letter, arrived=(*letter.arrived, at))
            else:
                self.letters[letter.id] = replace(letter, lost=at)


PREPARATION = "Before the story"
"""Starts the comment above setup commands, which the page applies before the first step."""

OWN_STEP = "A step of its own."
"""A comment that only starts a new beat. The page does not show it."""

EXERCISE = "Exercise: "
"""Starts the first comment of a run that somebody has shared with a question."""

LET_TIME_PASS = "run 0.5"  # noqa: S105 - a command, not a password

NOTHING_NEW = Caption("Time passes, and nothing new happens.")

_IMPOSSIBLE_RANK = -1
_BLANK_RANK = -2
"""Caption ranks in a replay. The caption of any step that is possible replaces both."""

_sent = attrgetter("sent")

CHECKPOINT_INTERVAL = 100
"""The minimum number of steps between checkpoints. Long runs use more."""

CHATTER = (Heartbeat, HeartbeatAnswer)
"""Messages that are too frequent to show."""

RECURRING = (commands.Deliver, Arrive, commands.TickNode, commands.Timer, commands.At)
"""The commands that recur while time passes."""


def _split_exercise(story: str) -> tuple[str, str]:
    """Return the question of an exercise, if any, and the rest of a run's first comment."""
    if not story.startswith(EXERCISE):
        return "", story
    question, _, rest = story.removeprefix(EXERCISE).partition("\n\n")
    return question, rest


def _why_impossible(line: str, error: MisuseError) -> str:
    """Say why a command of another run is impossible in this one."""
    if not isinstance(error, NeverSentError):
        first_sentence, _, _ = str(error).partition(". ")
        return first_sentence
    verb, link, *_ = line.split()
    sender, _, _ = link.partition(">")
    command = commands.parse(line) if verb == "deliver" else None
    said = says(command.envelope.message) if isinstance(command, commands.Deliver) else ""
    if said:
        return f"{sender} never said: \u201c{said.rstrip('.')}\u201d"
    return f"{sender} never sent that message"


def _left(happenings: Iterable[TraceEvent]) -> set[Envelope[Any]]:
    """Return the messages that were sent in a step."""
    return {e.envelope for e in happenings if isinstance(e, Left)}


DRINKS = ("tea", "coffee", "cocoa", "milk", "water", "juice", "soup")
