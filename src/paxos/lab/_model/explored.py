"""Plays the explorer's run of a log, and reports it with the simulator's trace events.

So one viewer shows both kinds of runs. These nodes have no timers and no state machine, and the
requests and replies of their clients are plain text.
"""

import re
from collections.abc import Callable, Iterator
from copy import copy
from typing import Any, NamedTuple

from paxos.log.entries import Change, Commands
from paxos.log.events import Append, ChangeMembers, EntryChosen, Read, ReadReady
from paxos.messages import Envelope, LeadershipAcquired
from paxos.proof.scenario import trace
from paxos.proof.scenario.commands import Deliver, Link, Restart
from paxos.proof.scenario.trace import Question, TraceEvent
from paxos.proof.sim.log.narrator import text_of_entry
from paxos.proof.sim.player import PlayedStep
from paxos.proof.verify.log_bare import AskNode, CrashTorn
from paxos.proof.verify.log_model import LogModel, log_of
from paxos.proof.verify.log_node_model import LogNodeModel
from paxos.proof.verify.log_scenario import LogReplay
from paxos.proof.verify.log_untimed import CLIENT
from paxos.proof.verify.model import Action, Effect, Local, ModelStep, Running
from paxos.quorum import Quorums

READ = "read"


class ExploredCluster(NamedTuple):
    """What the page needs to know about the nodes, named as in `LogCluster`."""

    node_ids: tuple[str, ...]
    real_quorums: Quorums
    window: int
    breaks: str | None
    proposers: tuple[str, ...]
    """The proposers that never have a vote."""

    spares: tuple[str, ...] = ()


class _ReportingModel(LogModel):
    """Returns a step's events as its facts. A search has no use for them, and drops them."""

    def observed(self, step: ModelStep) -> Effect:
        events = list(step.events)
        log = step.node.log
        if log.leads and not log_of(step.before).leads:
            events.append(LeadershipAcquired(log.ballot))
        return super().observed(step)._replace(facts=tuple(dict.fromkeys(events)))


class _ReportingNodeModel(_ReportingModel, LogNodeModel):
    """The same for whole nodes."""


class ExploredPlayer:
    """The counterpart of `Player` for a scenario that starts with `cluster explored-log`."""

    cut: frozenset[Link] = frozenset()
    happenings: tuple[TraceEvent, ...] = ()
    """The events of the start: these nodes do nothing until they are asked."""

    def __init__(self, opening: str, listen: Callable[[PlayedStep], object]) -> None:
        """Start the nodes. `listen` is called with each step."""
        self.listen = listen
        self.undelivered: list[Envelope[Any]] = []
        self._waiting: list[Question[str]] = []
        self._replay = LogReplay(opening)
        bounds = self._replay.bounds
        model_type = _ReportingNodeModel if bounds.has_whole_nodes else _ReportingModel
        self._model = model_type(bounds)
        voters = {*bounds.members, *bounds.newcomers}
        breaks = re.search(r" breaks=(\S+)", opening)
        self.cluster = ExploredCluster(
            bounds.node_ids,
            bounds.initial.at(0).quorums,
            bounds.window,
            breaks=breaks[1] if breaks else None,
            proposers=tuple(name for name in bounds.proposers if name not in voters),
        )

    def __deepcopy__(self, _: object) -> ExploredPlayer:
        copied = copy(self)
        copied.undelivered = self.undelivered.copy()
        copied._waiting = self._waiting.copy()
        copied._replay = copy(self._replay)
        return copied

    @property
    def nodes(self) -> dict[str, Local]:
        """The state of each node."""
        return self._replay.nodes

    @property
    def choices(self) -> list[str]:
        """The steps that can follow, except for deliveries from node to node."""
        steps = self._replay.possible_steps.items()
        return [line for line, step in steps if _request_in(step) or not isinstance(step, Deliver)]

    @property
    def next_delivery(self) -> str | None:
        """The line that delivers the oldest message in flight which the bounds allow, if any."""
        lines = {step: line for line, step in self._replay.possible_steps.items()}
        deliveries = map(Deliver, self.undelivered)
        return next((lines[step] for step in deliveries if step in lines), None)

    def delivery_of(self, envelope: Envelope[Any]) -> str:
        """Return the line that delivers a message that was sent."""
        steps = self._replay.possible_steps.items()
        return next(line for line, step in steps if step == Deliver(envelope))

    def perform(self, line: str) -> list[str]:
        """Play a line, which has no output. Raises `MisuseError` if it is impossible now."""
        before = copy(self._replay)
        self._replay.perform(line)
        happenings: list[TraceEvent] = []
        for action in self._replay.commands[len(before.commands) :]:  # `hang` adds none
            name = self._model.node_of(action)
            effect = self._model.effect(before.nodes[name], action, at_once=name not in before.hung)
            happenings += self._inputs(name, action)
            if effect is not None:
                happenings += self._outputs(name, before.nodes[name], effect)
        happenings += self._replay.broken[len(before.broken) :]
        self.listen(PlayedStep(line, happenings))
        return []

    def _inputs(self, name: str, action: Action) -> Iterator[TraceEvent]:
        yield trace.Commanded(action)
        if request := _request_in(action):
            self._waiting.append(Question(name, request))
            yield trace.Heard(self._waiting[-1])
        elif isinstance(action, Deliver):
            if action.envelope in self.undelivered:
                self.undelivered.remove(action.envelope)
            yield trace.Arrived(action.envelope)
        elif isinstance(action, CrashTorn):
            self._waiting = [question for question in self._waiting if question.node_id != name]
            yield trace.Crashed(name, "power")
        elif isinstance(action, Restart):
            yield trace.Restarted(name, state=None)

    def _outputs(self, name: str, before: Local, effect: Effect) -> Iterator[TraceEvent]:
        after = effect.local
        if isinstance(before, Running) and isinstance(after, Running) and before.disk != after.disk:
            yield trace.SaveEnded(name, after.disk)
        for envelope, _ in effect.sent:
            if envelope.sender.node_id != CLIENT:
                self.undelivered.append(envelope)
                yield trace.Left(envelope)
        for event in effect.facts:
            yield trace.Told(name, event)
            yield from self._reply(name, event)

    def _reply(self, name: str, event: Any) -> Iterator[TraceEvent]:
        """Answer the oldest request that this event completes."""
        match event:
            case EntryChosen(_, proposal):
                request = _request_for(proposal.value)
                reply = "done"
            case ReadReady(_, slot):
                request = READ
                reply = f"up to slot {slot - 1}" if slot else "nothing"
            case _:
                return
        for question in self._waiting:
            if (question.node_id, question.call) == (name, request):
                self._waiting.remove(question)
                yield trace.Replied(question, reply)
                return


def _request_in(action: Action) -> str:
    """Return what a client asks for in this step, or an empty string."""
    match action:
        case AskNode(_, Append(commands)):
            return _request_for(Commands(commands))
        case AskNode(_, ChangeMembers(configuration)):
            return _request_for(Change(configuration))
        case AskNode(_, Read()):
            return READ
        case Deliver(envelope) if envelope.sender.node_id == CLIENT:
            return READ
        case _:
            return ""


def _request_for(entry: Any) -> str:
    commands = getattr(entry, "commands", None)
    return text_of_entry(entry) if commands is None else f"write {' + '.join(commands)}"
