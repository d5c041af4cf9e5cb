"""Plays a scenario, and records the node states, messages and caption of each step.

This module implements no Paxos: all its data comes from nodes, disks, messages and checkers. A
*beat* is what one click shows, usually one step. Minor steps are merged into the previous beat.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy, deepcopy
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import Any, NamedTuple

from paxos.engine.rpc import LogCall
from paxos.errors import MisuseError
from paxos.lab._model.tally import Choice, VoteCount
from paxos.lab._model.view import view_of, view_of_log_node
from paxos.lab._text.captions import (
    Caption,
    StepFacts,
    caption,
    caption_of_links,
    caption_of_losses,
    text_of_broken,
)
from paxos.lab._text.log_captions import log_caption, log_says
from paxos.log.events import EntryChosen
from paxos.log.messages import Confirm, Confirmed
from paxos.messages import Envelope, Heartbeat, HeartbeatAnswer, LeaderChanged, ProposalID
from paxos.proof.rules.own_code import text_of_error
from paxos.proof.rules.table import RULES
from paxos.proof.scenario import commands
from paxos.proof.scenario.cluster import Kind
from paxos.proof.scenario.commands import Link
from paxos.proof.scenario.happenings import (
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
    Told,
    TraceEvent,
)
from paxos.proof.scenario.opening import parse_opening
from paxos.proof.scenario.words import says, text_of_envelope
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.commands import Arrive
from paxos.proof.sim.player import PlayedStep, Player


@dataclass(eq=False, slots=True, frozen=True)
class Letter:
    """One copy of a message between two nodes, or from a node to itself."""

    id: int
    envelope: Envelope[Any]
    sent: int
    """The beat in which it was sent."""

    arrived: tuple[int, ...] = ()
    """The beats in which it arrived: a message may arrive more than once."""

    lost: int | None = None

    @property
    def ends(self) -> tuple[str, str]:
        """Its sender and its recipient."""
        return self.envelope.sender.node_id, self.envelope.recipient

    @property
    def is_own(self) -> bool:
        """Whether a node sent it to itself."""
        return self.ends[0] == self.ends[1]

    def is_in_flight(self, at: int) -> bool:
        """Whether it is in flight at the end of this beat."""
        gone = min([*self.arrived, at + 1 if self.lost is None else self.lost])
        return self.sent <= at < gone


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


class Recording:
    """A run that grows line by line."""

    def __init__(self, opening: str, story: str = "") -> None:
        """Start a cluster. `opening` is the first line of a scenario."""
        self.letters: list[Letter] = []
        self.words: dict[str, int] = {}
        """The beat in which each word first starts a label."""

        self.broken: dict[str, tuple[int, str]] = {}
        """The first beat and a description of each violated invariant."""

        self.unanswered: dict[Question[Any], int | None] = {}
        """The pending client requests, each with the beat in which its node crashed, if it did."""

        self.learned: dict[tuple[str, int], ProposalID] = {}
        """The ballot in which each node learned each slot, except for slots from a snapshot."""

        self._in_flight: dict[Envelope[Any], tuple[int, ...]] = {}
        """The IDs of the in-flight copies of each message."""

        self._newest: dict[Envelope[Any], int] = {}
        """The ID of the newest copy."""

        self._followers: dict[str, bool] = {}
        """Whether each node follows a leader."""

        self._copies: list[Recording] = []
        """Checkpoints of this run, so that branching off does not replay it from the start."""

        self._copied_at = 0
        self._steps = [opening]
        self._typed = [Typed(story, opening, 0, 1)]
        self._story: str | None = None
        self._keeps_pace = False
        self._prepares = False
        """Whether this part of the scenario is setup, which is not shown step by step."""

        self._begins_part = False
        cluster = parse_opening(opening)
        self.is_log = isinstance(cluster, LogCluster)
        self.cluster: Any = cluster
        self.tally = VoteCount(
            cluster.initial.at(0).quorums
            if isinstance(cluster, LogCluster)
            else cluster.real_quorums
        )
        self.player = Player(cluster, self._listen)
        self.beats = [Beat(Caption(""), self._look(), frozenset(), story, steps=1)]
        self._track_messages(self.player.happenings, 0)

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
        return self.is_log or self.cluster.kind is not Kind.NODE

    @property
    def own_code(self) -> str:
        """The name of the user-supplied classes that the nodes run, or an empty string."""
        breaks: str | None = self.cluster.breaks
        return "" if breaks is None or breaks in {rule.id for rule in RULES} else breaks

    def perform(self, line: str, story: str | None = None) -> None:
        """Play a line. If it is impossible now, raise `MisuseError` and change nothing.

        `story` is the comment above the line. It starts a new part of the scenario.
        """
        first, cut = len(self._steps), self.player.cut
        if story is None and self._begins_part:
            story = ""
        if story is not None:
            self._prepares = self.last == 0 and story.startswith(PREPARATION)
            self._story = None if self._prepares else story
        self._begins_part = False
        try:
            self.player.perform(line)
        except MisuseError:
            raise
        except Exception as error:
            if not self.own_code:
                raise
            raise OwnCodeError(f"{line} fails: {text_of_error(error)}") from error
        if self.player.cut != cut:
            self._add(line, caption_of_links(cut, self.player.cut), self.beats[-1].nodes, 0)
        if len(self._steps) == first and story:  # the comment describes the last beat
            self.beats[-1].story, self._story = self.beats[-1].story or story, None
        if len(self._steps) > first:
            self._typed.append(Typed(story, line, first, len(self._steps)))

    def end_preparation(self) -> None:
        """End the setup part, if any, so that the next line starts a new part."""
        self._begins_part = self._prepares

    def settle(self) -> None:
        """Deliver the messages that nodes sent to themselves, which need no network."""
        while line := next(self._own_deliveries(), ""):
            self.perform(line)

    def keep_pace(self, steps: Iterable[str], *, is_first: bool = False) -> None:
        """Play the steps of another run's beat as one beat, skipping impossible ones."""
        if not is_first:
            self.beats.append(Beat(Caption("", -2), self.beats[-1].nodes, self.player.cut))
        self._keeps_pace = True
        for line in steps:
            try:
                self.perform(line)
            except MisuseError as error:
                told = Caption(f"That is impossible here: {_why_impossible(line, error)}.", -1)
                self.beats[-1].caption = max(self.beats[-1].caption, told, key=_rank)
        self._keeps_pace = False
        self.beats[-1].cut = self.player.cut
        if not self.beats[-1].caption.text:
            self.beats[-1].caption = NOTHING_NEW

    def _own_deliveries(self) -> Iterator[str]:
        for envelope in self.player.undelivered:
            node_id = envelope.recipient
            if envelope.sender.node_id == node_id and self.player.servers[node_id].is_up:
                yield str(self.player.delivery_of(envelope))

    def in_flight(self, at: int) -> list[Letter]:
        """Return the messages between nodes that are in flight after this beat."""
        sent = self.letters[: bisect_right(self.letters, at, key=_sent)]
        return [letter for letter in sent if not letter.is_own and letter.is_in_flight(at)]

    def deliverable(self, at: int | None = None) -> list[Letter]:
        """Return the messages that can be delivered after a beat (by default, the last one).

        This excludes messages to a node that is down, and messages across a cut link.
        """
        at = self.last if at is None else at
        cut, nodes = self.beats[at].cut, self.beats[at].nodes
        return [
            letter
            for letter in self.in_flight(at)
            if letter.ends not in cut and nodes[letter.ends[1]].is_up
        ]

    def sent_in(self, at: int) -> set[Envelope[Any]]:
        """Return the messages that were sent in a beat."""
        first, end = (side(self.letters, at, key=_sent) for side in (bisect_left, bisect_right))
        return {letter.envelope for letter in self.letters[first:end]}

    @property
    def says(self) -> Callable[[Any], str]:
        """The function that puts a message into words."""
        return log_says if self.is_log else says

    def line_of(self, letter: Letter, at: int) -> str:
        """Return the command that delivers a message at the end of this beat."""
        if not self.is_log:
            return f"deliver {text_of_envelope(letter.envelope)}"
        kind = type(letter.envelope.message).__name__
        sent = self.letters[letter.id + 1 : bisect_right(self.letters, at, key=_sent)]
        newer = [  # `arrive` counts messages of one kind from the newest
            other
            for other in sent
            if other.ends == letter.ends and type(other.envelope.message).__name__ == kind
        ]
        return f"arrive {'>'.join(letter.ends)} {kind} {len(newer)}"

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

    def until(self, at: int) -> Recording:
        """Return an independent copy of this run that ends at this beat."""
        end = len(self.steps_until(at))
        if end == len(self._steps) and (same := self._copy()):
            return same
        earlier = [checkpoint for checkpoint in self._copies if len(checkpoint._steps) <= end]
        run = copy(earlier[-1]) if earlier else Recording(self._steps[0], self.beats[0].story or "")
        stories = {typed.first: typed.story for typed in self._typed}
        for place in range(len(run._steps), end):
            run.perform(self._steps[place], stories.get(place))
        run._typed = [entry for entry in self._typed if entry.end <= end]
        for typed in self._typed:
            if typed.first < end < typed.end:  # the cut is inside a macro
                run._typed += [
                    Typed(stories.get(place), self._steps[place], place, place + 1)
                    for place in range(typed.first, end)
                ]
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
            self._add(step.line, Caption(""), self.beats[-1].nodes, 0)
        elif isinstance(happenings[0], Lost):
            self._lose(step.line, happenings[0].envelope)
        else:
            nodes = self._look()
            votes = self.tally.new_votes(happenings, self._disks(nodes))
            choices = [self.tally.count(vote) for vote in votes]
            chosen = next(filter(None, choices), None)
            facts = self._facts(happenings, nodes, chosen)
            told = log_caption(facts) if self.is_log else caption(facts)
            is_new = nodes != facts.before or facts.broke or self._is_progress(happenings)
            if told.rank > 1 and not is_new:
                told = told._replace(rank=1, mark="")
            is_quiet = told.rank == 1 and nodes == facts.before
            is_quiet &= (not self.is_log and facts.is_over) or not _left(happenings)
            at = self._add(step.line, told, nodes, self._joins(happenings), is_quiet=is_quiet)
            self.tally.note(happenings, votes, at)
            self.beats[at].saved |= {e.node_id for e in happenings if isinstance(e, SaveEnded)}
            self.tally.is_known |= any(view.knows for view in nodes.values())
            self._track_clients(happenings, at)
        self._track_messages(happenings, self.last)
        many = len(self._steps)
        if many - self._copied_at >= max(CHECKPOINT_INTERVAL, many // 20):
            self._copied_at = many
            self._copies += filter(None, [self._copy()])

    def _track_clients(self, happenings: Iterable[TraceEvent], at: int) -> None:
        """Track pending client requests and violated invariants."""
        for happening in happenings:
            if isinstance(happening, Told):
                self._track_event(happening.node_id, happening.event)
            elif isinstance(happening, Broke):
                told = text_of_broken(happening, is_log=self.is_log)
                self.broken.setdefault(happening.invariant, (at, told))
            elif (question := getattr(happening, "question", None)) is not None:
                again = [
                    asked
                    for asked, since in self.unanswered.items()
                    if asked is question or (since is not None and asked.call == question.call)
                ]
                for asked in again:
                    del self.unanswered[asked]
                if isinstance(happening, Heard):
                    self.unanswered[question] = None
            elif isinstance(happening, Crashed):
                self._followers[happening.node_id] = False
                for asked, since in self.unanswered.items():
                    if asked.node_id == happening.node_id and since is None:
                        self.unanswered[asked] = at

    def _track_event(self, node_id: str, event: Any) -> None:
        """Track whether a node follows a leader, and which slots it learns."""
        whole = event  # type checkers cannot infer the entry type
        if isinstance(event, LeaderChanged):
            self._followers[node_id] = event.leader.number > 0
        elif isinstance(event, EntryChosen):
            self.learned[node_id, whole.slot] = whole.proposal.id

    def asked_of(self, node_id: str) -> tuple[LogCall, ...]:
        """Return the client requests that are pending at this node."""
        return tuple(
            question.call
            for question, since in self.unanswered.items()
            if question.node_id == node_id and since is None
        )

    def _look(self) -> dict[str, Any]:
        look = view_of_log_node if self.is_log else view_of
        return {name: look(server) for name, server in self.player.servers.items()}

    def _disks(self, nodes: Mapping[str, Any]) -> dict[str, Any]:
        """Return the disks that may hold votes that were never sent.

        A log's disks also hold learned entries, and a removed rule may make a disk lose votes, so
        neither is searched.
        """
        if self.is_log or self.cluster.breaks:
            return {}
        return {name: view.disk for name, view in nodes.items() if view.is_first_disk}

    def _facts(
        self, happenings: Sequence[TraceEvent], nodes: Mapping[str, Any], chosen: Choice | None
    ) -> StepFacts:
        """Collect the facts for a step's caption."""
        before = self.beats[-1].nodes
        broken = (e for e in happenings if isinstance(e, Broke))
        broke = next((b for b in broken if b.invariant not in self.broken), None)
        has_said = frozenset(_left(happenings) & self._newest.keys())
        facts = StepFacts(happenings, before, nodes, self.cluster, chosen, broke)
        return replace(
            facts,
            has_said=has_said,
            has_voted=facts.node_id in self.tally.voters,
            has_leader=self._followers.get(facts.node_id, False),
            unanswered=self.asked_of(facts.node_id),
        )

    def _joins(self, happenings: Sequence[TraceEvent]) -> int:
        """Return the highest rank at which this step is merged into the previous beat.

        A node's message to itself gets its own beat only if it decides something.
        """
        arrived = next((e for e in happenings if isinstance(e, Arrived)), None)
        id = self._newest.get(arrived.envelope) if arrived else None
        letter = None if id is None else self.letters[id]
        if letter is not None and letter.is_own and not self.is_log:
            return 2 if letter.sent == self.last else 1
        return int(self.has_time)

    def _lose(self, line: str, envelope: Envelope[Any]) -> None:
        nodes = self.beats[-1].nodes
        if isinstance(envelope.message, CHATTER):
            self._add(line, Caption(""), nodes, 0)
            return
        lost = 0 if self._story else self.beats[-1].lost
        told = caption_of_losses(lost + 1, envelope)
        # While time passes, messages to a crashed node are lost repeatedly.
        ends = envelope.sender.node_id, envelope.recipient
        is_usual = ends in self.player.cut or not self.player.servers[ends[1]].is_up
        if self.has_time:  # give no count, since hidden heartbeats may be lost too
            told = Caption("Messages are lost.", 2)
        at = self._add(line, told, nodes, 2 if lost or (self.has_time and is_usual) else 0)
        if lost or self.beats[at].caption is told:
            self.beats[at].lost, self.beats[at].caption = lost + 1, told

    def _add(
        self,
        line: str,
        told: Caption,
        nodes: Mapping[str, Any],
        joins: int,
        *,
        is_quiet: bool = False,
    ) -> int:
        """Add a step, and return the index of its beat.

        The step is merged into the last beat unless its rank exceeds `joins`. Consecutive messages
        that change nothing also share a beat.
        """
        self._steps.append(line)
        beat, story = self.beats[-1], self._story
        is_empty = self.last > 0 and beat.caption is NOTHING_NEW
        shares = is_quiet and beat.is_quiet
        begins = story or (told.rank > joins and not is_empty and not shares)
        if self._prepares:
            told = beat.caption
        elif begins and not self._keeps_pace:
            beat = Beat(told if told.text else NOTHING_NEW, nodes, self.player.cut, story)
            beat.is_quiet = is_quiet
            self.beats.append(beat)
            self._story = None
        else:
            beat.is_quiet = shares
            if shares or told.rank + self._keeps_pace > beat.caption.rank:
                beat.caption = told
        beat.steps += 1
        beat.nodes, beat.cut = nodes, self.player.cut
        if told.mark:
            beat.marks[told.node_id] = told.mark
            self.words.setdefault(told.mark.partition(" ")[0], self.last)
        return self.last

    def _is_progress(self, happenings: Sequence[TraceEvent]) -> bool:
        """Whether this step is more than a retransmission. Only timers retransmit."""
        first = happenings[0]
        is_recurring = isinstance(first, Commanded) and isinstance(first.command, RECURRING)
        if not self.has_time or not is_recurring:
            return True
        new = _left(happenings) - self._newest.keys()
        is_answered = any(isinstance(e, Replied) for e in happenings)
        return is_answered or not all(isinstance(e.message, CHATTER) for e in new)

    def _track_messages(self, happenings: Iterable[TraceEvent], at: int) -> None:
        """Record when each message is sent, delivered or lost."""
        for happening in happenings:
            if not isinstance(happening, Left | Arrived | Lost):
                continue
            envelope = happening.envelope
            if isinstance(envelope.message, CHATTER):
                continue
            copies = self._in_flight.get(envelope, ())
            if isinstance(happening, Left):
                id = len(self.letters)
                self.letters.append(Letter(id, envelope, at))
                self._in_flight[envelope] = (*copies, id)
                self._newest[envelope] = id
                continue
            id = copies[0] if copies else self._newest[envelope]
            self._in_flight[envelope] = copies[1:]
            letter = self.letters[id]
            self.letters[id] = (
                replace(letter, arrived=(*letter.arrived, at))
                if isinstance(happening, Arrived)
                else replace(letter, lost=at)
            )


PREPARATION = "Before the story"
"""Starts the comment above setup commands, which the page applies before the first step."""

NOTHING_NEW = Caption("Time passes, and nothing new happens.")

_sent = attrgetter("sent")
_rank = attrgetter("rank")

CHECKPOINT_INTERVAL = 100
"""The minimum number of steps between checkpoints. Long runs use more."""

CHATTER = (Heartbeat, HeartbeatAnswer, Confirm, Confirmed)
"""Messages that are too frequent to show."""

RECURRING = (commands.Deliver, Arrive, commands.TickNode, commands.Timer, commands.At)
"""The commands that recur while time passes."""


def _why_impossible(line: str, error: MisuseError) -> str:
    """Say why a command of another run is impossible in this one."""
    why, ends = str(error).partition(". ")[0], line.split()[1:2]
    if " was never sent" in why or why.startswith("no such "):
        command = commands.parse(line) if line.startswith("deliver") else None
        said = isinstance(command, commands.Deliver) and says(command.envelope.message)
        what = f"said: \u201c{said.rstrip('.')}\u201d" if said else "sent that message"
        return f"{ends[0].partition('>')[0]} never {what}"
    return why


def _left(happenings: Iterable[TraceEvent]) -> set[Envelope[Any]]:
    """Return the messages that were sent in a step."""
    return {e.envelope for e in happenings if isinstance(e, Left)}
