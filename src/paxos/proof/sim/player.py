"""Plays a scenario file on a simulated cluster, and produces its transcript.

    played = play(text)
    played.text    # the scenario, with the actual output of its commands
    played.broken  # the violated invariants, each with a description and a step number

Invariants are checked along the way, so the transcript shows where one is violated.

`copy.deepcopy(player)` takes a few milliseconds, and gives an independent player that continues
from the same state.
"""

import math
from collections import deque
from collections.abc import Callable, Mapping
from copy import deepcopy
from itertools import permutations
from typing import Any, NamedTuple

from paxos.errors import MisuseError
from paxos.proof.scenario import commands, trace
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.commands import Instruction, Link
from paxos.proof.scenario.header import parse_opening
from paxos.proof.scenario.trace import AnyEnvelope, Broke, Left, Lost, Narrator, TraceEvent
from paxos.proof.scenario.transcript import NO_EFFECT, Block, Line, numbered, parse, render, rewrite
from paxos.proof.sim.checked_cluster import CheckedStage
from paxos.proof.sim.claims import Verdicts, surprise
from paxos.proof.sim.decision.nodes import text_of_server
from paxos.proof.sim.log import commands as of_a_log
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.narrator import LogNarrator, text_of_log_server
from paxos.proof.sim.server import NeverSentError, Server
from paxos.quorum import Quorums

MAX_STEPS = 10_000
"""The maximum number of steps in one `run`, which guards against clusters that never go quiet."""
MAX_LISTED = 12
"""The maximum number of pending messages that an error lists."""


class PlayedStep(NamedTuple):
    """One command, and the events that it caused. Dropping a message also counts as a step."""

    line: str
    happenings: list[TraceEvent]


class Broken(Broke):
    """A violated invariant, and the step that violated it."""

    step: int
    """The index of the command in `Player.commands`."""


def play(text: str) -> Player:
    """Play a scenario.

    If a node raises an unexpected exception, as a user-supplied class might, playing stops at that
    command and the exception is recorded in `Player.broken`.

    Args:
        text: The contents of a scenario file.

    Returns:
        The player after the last command. Its `text` is the transcript.

    Raises:
        MisuseError: A command is invalid, or impossible at that point. The message gives the line
            number.
    """
    blocks = parse(text)
    opening_line = next((line for block in blocks for line in block.commands), None)
    if opening_line is None:
        raise MisuseError("there is no command in this scenario: begin with cluster node A B C")
    # The first command describes the cluster. `numbered` adds the line number to any error.
    cluster = numbered(opening_line, lambda line: parse_opening(line.text))
    player = Player(cluster)

    def output_of(line: Line) -> list[str]:
        if line == opening_line:
            return [_text_of_cluster(cluster)]
        return [] if player.has_failed else player.perform_or_fail(line.text)

    # A block is a group of commands with their output. `rewrite` replaces that output.
    transcript_blocks: list[Block] = []
    for block in blocks:
        if not player.has_failed:
            transcript_blocks += rewrite([block], output_of)
    player.text = render(transcript_blocks)
    return player


class Player:
    """Runs scenario commands on a simulated cluster, checking the invariants at each step.

    Args:
        cluster: The cluster to simulate. All its nodes start immediately.
        listen: Called with each step as soon as it completes.
    """

    def __init__(
        self,
        cluster: ClusterModel | LogCluster,
        listen: Callable[[PlayedStep], object] | None = None,
    ) -> None:
        self.cluster: Any = cluster

        self.text = ""
        """The scenario with the actual output of its commands. `play` sets it when it finishes."""

        self.commands: list[Instruction] = []
        """The primitive commands performed so far, with macros such as `run` expanded."""

        self.happenings: list[TraceEvent] = []
        """All trace events so far."""

        self.broken: list[Broken] = []
        """The invariant violations so far."""

        self.has_failed = False
        """Whether a node has raised an unexpected exception."""

        self.listen = listen
        """The callback that receives each step. You can replace it at any time."""

        self._undelivered: deque[AnyEnvelope] = deque()
        self._outputs = 0
        """The number of messages that nodes have sent, plus the calls that they have received."""

        self._cut: set[Link] = set()
        """The links that are currently disconnected."""

        # A log and a single-decree cluster differ in their commands ("forms") and their output.
        is_log = isinstance(cluster, LogCluster)
        self._forms = of_a_log.FORMS if is_log else commands.FORMS
        self._narrator = LogNarrator() if is_log else Narrator()
        self._describe = text_of_log_server if is_log else text_of_server
        self._stage = CheckedStage(cluster, Verdicts(self._record_violation), listen=self._watch)

    def __deepcopy__(self, memo: dict[int, Any]) -> Player:
        """Return an independent copy of the player, without a listener."""
        copied = memo[id(self)] = object.__new__(Player)
        memo.update({id(past): past.copy() for past in (self.commands, self.happenings)})
        copied.__dict__.update(deepcopy({**self.__dict__, "listen": None}, memo))
        return copied

    @property
    def reached(self) -> frozenset[str]:
        """The IDs of the invariants that were exercised."""
        return self._stage.checker.reached

    @property
    def now(self) -> float:
        """The simulated time, in seconds."""
        return self._stage.now

    @property
    def servers(self) -> Mapping[str, Server]:
        """The simulated servers by node ID, each with its process and its disk."""
        return self._stage.servers

    @property
    def cut(self) -> frozenset[Link]:
        """The links that are cut. The `run` command drops the messages on them."""
        return frozenset(self._cut)

    @property
    def undelivered(self) -> tuple[AnyEnvelope, ...]:
        """The messages that were neither delivered nor dropped, oldest first."""
        return tuple(self._undelivered)

    def delivery_of(self, envelope: AnyEnvelope) -> commands.Instruction | None:
        """Return the command that delivers a message, or None if it is no longer retained."""
        return self._stage.nodes.delivery_of(envelope)

    def perform(self, line: str) -> list[str]:
        """Perform one command or macro, and return its lines of output.

        Raises:
            MisuseError: The line is invalid, or the command is impossible in the current state.
        """
        command: Any = commands.parse(line, self._forms)
        match command:
            case commands.RunUntilQuiet(seconds):
                return self._run(seconds)
            case commands.DeliverAll(node_id):
                server = self._stage.known(node_id)  # rejects an unknown node
                return self._deliver_all(_Journal(), server.node_id).lines
            case commands.Cut() | commands.Isolate() | commands.ConnectOnly() | commands.Heal():
                self._cut = self._cut_after(command)
                return []
            case commands.Lose() | of_a_log.LoseNewest():
                return self._lose(command)
            case commands.LoseAll(sender, recipient):
                return self._lose_all(sender, recipient)
            case commands.Show(shown):
                names = list(self.servers) if shown is None else [shown]
                return [self._describe(self._stage.known(name)) for name in names]
            case _:  # a primitive command
                return self._step(command)

    def perform_or_fail(self, line: str) -> list[str]:
        """Like `perform`, but record an unexpected exception in a node as a violation.

        Returns:
            The lines of output, up to any exception. If the command changes nothing, the only line
                starts with "no effect".
        """
        commands_before = len(self.commands)
        state_before = self.state()
        try:
            output = self.perform(line)
        except MisuseError:
            raise
        except Exception as error:  # noqa: BLE001 - the transcript shows it in context
            self.has_failed = True
            self._record_violation(surprise(error))
            steps = [str(command) for command in self.commands[commands_before:]]
            if steps == [line]:  # only a macro needs its steps listed
                steps = []
            output_before_error = self._narrator.take()
            return [*steps, *output_before_error]
        if not output and self.state() == state_before:
            return [f"{NO_EFFECT} {line}"]
        return output

    def state(self, *, with_clocks: bool = True) -> list[object]:
        """Return all state that a command can change without producing output."""
        state: list[object] = [self.cut, self._stage.around.alarm, self._outputs]
        if with_clocks:
            state.append(self.now)
            state += [(server.clock.rate, server.now()) for server in self.servers.values()]
        for server in self._stage.servers.values():
            disk = server.disk
            process = server.process
            machine: Any = server.machine
            state += [server.hangs, server.copy]
            state += [disk.state, disk.fault, disk.taken_by_a_write, disk.refused, disk.capacity]
            if process is not None:
                state += [process.machine.node, len(process.works), len(process.connected)]
                state += [process.is_stopping, len(process.unreported)]
            if not isinstance(self.cluster, LogCluster) and machine is not None:
                state.append(machine.snapshot().waiting)
        return state

    # Primitive commands.

    def _step(self, command: Instruction) -> list[str]:
        if isinstance(command, commands.Deliver):
            self._find(command)
        first = len(self.happenings)
        self.commands.append(command)
        try:
            self._stage.perform(command)
        except MisuseError:
            self.commands.pop()  # the command had no effect
            raise
        if self.listen is not None:
            self.listen(PlayedStep(str(command), self.happenings[first:]))
        return self._narrator.take()

    def _find(self, named: commands.Deliver | commands.Lose | of_a_log.Arrive) -> AnyEnvelope:
        """Return the message that a command names."""
        try:
            return self._stage.nodes.find(named)
        except NeverSentError as error:
            there = list(dict.fromkeys(map(self._name, self._undelivered))) or ["nothing"]
            listed = ", ".join(there[:MAX_LISTED]) + (", ..." if len(there) > MAX_LISTED else "")
            raise NeverSentError(f"{error}. Not delivered yet: {listed}") from error

    def _name(self, envelope: AnyEnvelope) -> str:
        """Name a message as commands do: `A>B prepare 1.A`, or `A>B AcceptIn` in a log."""
        return str(self.delivery_of(envelope)).partition(" ")[2]

    def _watch(self, event: TraceEvent) -> None:
        self.happenings.append(event)
        self._narrator(event)
        if isinstance(event, Left | trace.Heard):
            self._outputs += 1
        if isinstance(event, Left):
            self._undelivered.append(event.envelope)
        elif isinstance(event, trace.Arrived | Lost) and event.envelope in self._undelivered:
            self._undelivered.remove(event.envelope)

    def _record_violation(self, broke: Broke) -> None:
        self._watch(broke)
        self.broken.append(Broken(broke.invariant, broke.sentence, len(self.commands) - 1))

    # Macros that expand to primitive commands.

    def _run(self, seconds: float | None) -> list[str]:
        """Deliver all messages. If `seconds` is given, also run the timers for that long."""
        journal = self._deliver_all(_Journal())
        if seconds is None:
            return journal.lines
        end = self.now + seconds
        while True:
            deadlines = {node_id: self._due(server) for node_id, server in self.servers.items()}
            advance_clock = commands.At(min(*deadlines.values(), end))
            self._step(advance_clock)
            journal.time = str(advance_clock)  # printed only if a visible step follows
            if min(deadlines.values()) > end:
                return journal.lines
            for node_id, deadline in deadlines.items():
                if deadline == advance_clock.seconds:
                    self._journaled(journal, commands.TickNode(node_id))
            self._deliver_all(journal)

    def _due(self, server: Server) -> float:
        deadline = None if server.machine is None else server.machine.deadline
        if deadline is None or deadline == math.inf:
            return math.inf
        # Round up to whole milliseconds, which are easier to read. A timer may fire late.
        milliseconds = math.ceil(server.clock.instant_of(deadline, self._stage.now) * 1000)
        while server.clock.reading(milliseconds / 1000) < deadline:
            milliseconds += 1
        return max(milliseconds / 1000, self._stage.now)

    def _deliver_all(self, journal: _Journal, recipient: str | None = None) -> _Journal:
        """Deliver or drop all pending messages (or those to `recipient`) until none is left."""
        pending = self._undelivered
        while envelope := next((e for e in pending if recipient in (None, e.recipient)), None):
            command = self.delivery_of(envelope)
            is_cut = (envelope.sender.node_id, envelope.recipient) in self._cut
            if command is not None and not is_cut and self.servers[envelope.recipient].is_up:
                self._journaled(journal, command)
            else:
                self._drop(envelope)
                journal.add(self._narrator.take(), is_new=self._narrator.is_notable())
        return journal

    def _journaled(self, journal: _Journal, command: Instruction) -> None:
        lines = [f"  {line}" for line in self._step(command)]
        journal.add([str(command), *lines], is_new=self._narrator.is_notable())

    def _lose(self, lose: commands.Lose | of_a_log.LoseNewest) -> list[str]:
        envelope = self._find(lose)
        if envelope not in self._undelivered:
            raise MisuseError(f"{self._name(envelope)!r} was already delivered or lost")
        self._drop(envelope)
        return self._narrator.take()

    def _drop(self, envelope: AnyEnvelope) -> None:
        name = self._name(envelope)
        self._watch(Lost(envelope))
        if self.listen is not None and name:
            self.listen(PlayedStep(f"lose {name}", self.happenings[-1:]))

    def _lose_all(self, sender: str | None, recipient: str | None) -> list[str]:
        for node_id in filter(None, (sender, recipient)):
            self._stage.known(node_id)
        for sent in self.undelivered:
            if sender in (None, sent.sender.node_id) and recipient in (None, sent.recipient):
                self._drop(sent)
        return self._narrator.take()

    def _cut_after(
        self, macro: commands.Cut | commands.Isolate | commands.ConnectOnly | commands.Heal
    ) -> set[Link]:
        """Return the links that are cut after a macro."""
        every = set(permutations(self.servers, 2))
        if isinstance(macro, commands.Isolate):
            self._stage.known(macro.node_id)
            return self._cut | {link for link in every if macro.node_id in link}
        links = set(macro.links)
        if unknown := links - every:
            names = ", ".join(self.servers)
            raise MisuseError(f"{'>'.join(min(unknown))} is not a link between two of {names}")
        if isinstance(macro, commands.Heal):
            return self._cut - (links or every)
        return self._cut | links if isinstance(macro, commands.Cut) else every - links


class _Journal:
    """Collects the output of a macro. Routine steps, such as heartbeats, are only counted."""

    def __init__(self) -> None:
        self.time: str | None = None
        """The pending `at` line, which is written just before the next visible step."""

        self._lines: list[str] = []
        self._steps = 0
        self._old = 0

    def add(self, lines: list[str], *, is_new: bool) -> None:
        """Add the output of a step, or only count the step if it shows nothing new."""
        self._steps += 1
        if self._steps > MAX_STEPS:
            raise MisuseError(f"still busy after {MAX_STEPS} steps: run for a shorter time")
        if not is_new:
            self._old += 1
            return
        if self.time is not None:
            self._lines.append(self.time)
            self.time = None
        self._lines.extend(lines)

    @property
    def lines(self) -> list[str]:
        """The collected output, followed by a count of the omitted steps."""
        note = f"({self._old} more: heartbeats and repetitions)"
        return [*self._lines, note] if self._old else self._lines


def _text_of_cluster(cluster: ClusterModel | LogCluster) -> str:
    quorums = cluster.real_quorums
    total = len(quorums.members)
    if type(quorums) is not Quorums:
        needed = f"{type(quorums).__name__} defines the quorums"
    elif quorums.phase1 == quorums.phase2:
        needed = f"a quorum is {quorums.phase1} of {total}"
    else:
        needed = f"{quorums.phase1} of {total} must promise, {quorums.phase2} of {total} accept"
    node_ids = cluster.node_ids
    return f"{', '.join(node_ids)} {'is' if len(node_ids) == 1 else 'are'} up; {needed}"
