"""The effect of one action on one node and its disk, computed by the real machine.

A node is an immutable value here: its machine's snapshot, its disk, and the messages that wait for
its persist. An action runs the real machine once, and yields a new value and some messages. `table`
and `search` only number and combine these results.

Each of the following is one atomic step, because splitting it would only add states:

- The node handles an input, sends the messages that need not wait, and starts a persist. A crash in
  between is equivalent to a run in which those messages never arrive.
- A persist completes, and the messages that waited for it are sent. The same argument applies.
- A restart reads, writes and syncs. Nothing is sent before that is done.

A crash loses unsynced data. A crash that keeps it is equivalent to a run in which the persist
completed first, and its messages never arrive.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import field
from typing import Any, NamedTuple, TypeAlias

from paxos._own_files import text_of_error
from paxos.errors import MisuseError
from paxos.immutable import Encodable
from paxos.machine import Machine, Propose, Snapshot, Tick
from paxos.messages import Envelope, ProposalID, Stopped, flaw_in
from paxos.proof.scenario import commands
from paxos.proof.scenario.abstract_time import NOW, fired
from paxos.proof.scenario.invariants import NO_CONFLICT
from paxos.proof.verify.log_bare import AskNode, CrashTorn
from paxos.proof.verify.verdicts import NO_ERROR, Judgement, Rulebook, Violation
from paxos.service import Save, World, perform

Action: TypeAlias = (
    commands.ProposeValue
    | commands.Deliver
    | commands.Timer
    | commands.Persist
    | commands.Crash
    | commands.Restart
    | AskNode
    | CrashTorn
)
"""An event at one node. Single-decree actions are scenario commands, so paths can be replayed."""

CRASHES = (commands.Crash, CrashTorn)
CHOICES = (commands.ProposeValue, commands.Timer, AskNode, *CRASHES)
"""The actions that may never happen, unlike deliveries, persists and restarts in a fair run."""

Node: TypeAlias = Any  # a single-decree node, with or without heartbeats, or a log node
Disk: TypeAlias = Any
State: TypeAlias = Snapshot[Node, Disk]
AnyEnvelope: TypeAlias = Envelope[Any]
AnyMachine: TypeAlias = Machine[Node, Disk, Any]

MAX_COUNT = 63
"""The maximum number of ballots, crashes or timeouts, since each counter has six bits."""

MAX_SAVES = 100
"""The maximum number of persists in one step. The library's own nodes need at most two."""


def option[T](default: T, what: str, name: str | None = None) -> T:
    """Return a dataclass field that `paxos explore` exposes as a command-line option."""
    made: T = field(default=default, metadata={"help": what, "option": name})
    return made


def check_counts(*counts: int) -> None:
    """Raise `MisuseError` if a bound does not fit in the counters of a state."""
    if min(counts) < 0 or max(counts) > MAX_COUNT:
        raise MisuseError(f"each bound must be between 0 and {MAX_COUNT}")


class Running(NamedTuple):
    """A running node."""

    snapshot: State
    disk: Disk
    """The actual contents of the node's stable storage, which a mutant may misjudge."""

    writing: Disk = None
    """The data being written, or None."""

    leaving: tuple[AnyEnvelope, ...] = ()
    """The messages to send once the write completes."""


class Down(NamedTuple):
    """A node that crashed."""

    durable: Disk
    """The state that the node will recover on restart."""


Local: TypeAlias = Running | Down


def is_saving(local: Local) -> bool:
    """Whether a persist is in progress."""
    return isinstance(local, Running) and local.writing is not None


class Sending(NamedTuple):
    """A sent message, and the contents of its sender's stable storage at that time."""

    envelope: AnyEnvelope
    disk: Disk


class ModelStep(NamedTuple):
    """One step of a node. `after` is its normalized local state, and `node` is its actual one."""

    before: Running
    action: Action
    after: Running
    node: Node
    events: list[Any]
    sent: list[Sending]


class Effect(NamedTuple):
    """The effect of one action."""

    local: Local
    sent: tuple[Sending, ...] = ()
    facts: tuple[Any, ...] = ()
    """Decisions that the node has just learned, or reported to its application."""

    reached: tuple[str, ...] = ()
    wrong: tuple[Violation, ...] = ()
    """Violations that do not depend on earlier events."""

    ballots: int = 0


def stopped(node_id: str, event: Stopped) -> Violation:
    """Return the violation to report when a node has stopped itself."""
    return Violation(NO_CONFLICT.id, f"{node_id} has stopped: {event.error}")


class NodeModel(ABC):
    """The nodes of one exploration, and the effect of each action on one of them.

    A model has no side effects. `DecisionModel` and `LogModel` implement the parts that differ
    between a single decision and a log.
    """

    machine: type[AnyMachine]
    rules: Rulebook

    bounds: Any
    alike: tuple[str, ...]
    """The nodes that are interchangeable, because they differ only in their names."""

    was_decision_due = False
    """Whether `undecided` has seen a state in which some node had to know a decision."""

    always: dict[str, str]
    """The description of each invariant that is checked, by ID."""

    sometimes: dict[str, str]
    """The description of each coverage condition that is reachable within the bounds, by ID."""

    opening: tuple[Action, ...] = ()
    """The actions that lead to the initial state. Their messages do not arrive again."""

    may_reply = True
    """Whether a node may send something without changing its own state."""

    checks_replies = False
    """Whether to check such replies too, because they can assert facts that no step has checked."""

    steps_wait = False
    """Whether every step that sends nothing is deferred, even if it saves state. If so, a crash may
    follow any of them.
    """

    @abstractmethod
    def undecided(self, nodes: list[Local]) -> str | None:
        """Describe a decision that is missing in a quiescent state, or return None."""

    # The possible events of a node, besides messages.

    def events(self, node_id: str, local: Local) -> tuple[list[Action], ...]:
        """Return `duties`, `choices` and `crashes`. A node that is down can only restart."""
        if isinstance(local, Down):
            return [commands.Restart(node_id)] if self.bounds.restarts else [], [], []
        return tuple(of(node_id, local) for of in (self.duties, self.choices, self.crashes))

    @abstractmethod
    def choices(self, node_id: str, local: Running) -> list[Action]:
        """Return the optional events, other than crashes."""

    def duties(self, node_id: str, local: Running) -> list[Action]:
        """Return the events that must eventually happen in a fair run."""
        return [] if local.writing is None else [commands.Persist(node_id)]

    @abstractmethod
    def crashes(self, node_id: str, local: Running) -> list[Action]:
        """Return the ways in which the node can crash."""

    @staticmethod
    def node_of(action: Action) -> str:
        """Return the node to which the action happens."""
        return action.envelope.recipient if isinstance(action, commands.Deliver) else action.node_id

    def speeds(self, node_id: str, *, can_crash: bool) -> tuple[bool, ...]:
        """Return the values of `at_once` to explore. See `effect`."""
        return (not can_crash and not self.bounds.slow_disks,)

    def is_unnoticed(self, before: Local, effect: Effect, judgement: Judgement | None) -> bool:
        """Whether an action that sends nothing and counts toward no bound may be deferred.

        By default, it may be deferred if it saves nothing and needs no invariant check.
        """
        after = effect.local
        if after is before or isinstance(before, Down) or isinstance(after, Down):
            return after is before and judgement is None
        snapshot = after.snapshot._replace(node=before.snapshot.node)
        return judgement is None and after._replace(snapshot=snapshot) == before

    # The effect of an action.

    def effect(self, local: Local, action: Action, *, at_once: bool) -> Effect | None:
        """Return the effect of an action on the node, or None if a bound forbids it.

        With `at_once`, a persist completes as soon as it starts. If no more crashes are possible,
        that reaches the same states as completing later, because the node does not depend on the
        disk's speed.

        An exception is reported as a violation, because it may come from a user's class.
        """
        try:
            effect = self._effect(local, action, at_once=at_once)
            _check_hashable(effect)
        except Exception as error:  # noqa: BLE001 - reported with the steps that led to it
            problem = f"{self.node_of(action)} fails: {text_of_error(error)}"
        else:
            if effect is None:
                return None
            flaws: list[str] = []
            for sending in effect.sent:
                flaw = flaw_in(sending.envelope.message, kinds=(Encodable,))
                if flaw:
                    flaws.append(flaw)
            if not flaws:
                return effect
            problem = f"{self.node_of(action)} sends an invalid message: {flaws[0]}"
        violation = Violation(NO_ERROR.id, problem)
        return Effect(local, wrong=(violation,))  # the node is unchanged, and sends nothing

    def _effect(self, local: Local, action: Action, *, at_once: bool) -> Effect | None:
        """Like `effect`, but without checking the result or catching exceptions."""
        if isinstance(local, Down) and isinstance(action, commands.Restart):
            return self.started(action.node_id, local.durable)
        if isinstance(local, Down) or local.snapshot.stopped is not None:
            return Effect(local)  # a node that has stopped itself does not even crash or restart
        if isinstance(action, CRASHES):
            return self.crashed(local, action)
        effect = self._stepped(local, action, at_once=at_once)
        deliverable = [sending for sending in effect.sent if self.is_delivered(sending.envelope)]
        if len(deliverable) < len(effect.sent):
            effect = effect._replace(sent=tuple(deliverable))
        if isinstance(effect.local, Down) or effect.local is local:
            return effect  # a node that is down or unchanged has started no ballot
        old_ballot = self.ballot_of(local)
        new_ballot = self.ballot_of(effect.local)
        max_ballot_number = self.bounds.number
        if max_ballot_number is not None and new_ballot.number > max_ballot_number:
            return None
        if new_ballot != old_ballot:
            return effect._replace(ballots=1)  # a new ballot counts toward the bounds
        return effect

    def _stepped(self, local: Running, action: Action, *, at_once: bool) -> Effect:
        """Run the real machine."""
        if isinstance(action, commands.Persist):
            machine = self.machine.restore(local.snapshot)
            done = self.saved(local)
            return self.performed(machine, local, done, action, local.leaving, at_once=at_once)
        snapshot, what = _input_of(local.snapshot, action)
        machine = self.machine.restore(snapshot)
        machine.receive(what, NOW)
        effect = self.performed(machine, local, local, action, at_once=at_once)
        if local.writing is not None:
            effect = effect._replace(reached=(*effect.reached, "group-commit"))
        return effect

    def performed(
        self,
        machine: AnyMachine,
        before: Running,
        local: Running,
        action: Action,
        saved: Sequence[AnyEnvelope] | None = None,
        *,
        at_once: bool = False,
    ) -> Effect:
        """Perform the machine's effects, and return the `Effect` of the whole action.

        `before` is the node before the action. `local` is the same, unless the action completes a
        persist. In that case, its disk has the new data, and `saved` holds the messages that waited
        for the persist.
        """
        world = _World(self, machine, local, at_once)
        completed_save = None if saved is None else Save(state=None, then_send=saved)
        perform(machine, world, completed_save)
        snapshot = machine.snapshot()
        after = world.node  # `local`, updated with any write that the machine has started
        if after is not local or snapshot != local.snapshot:
            # The node has changed. Normalize it, so that equivalent states compare equal.
            awaiting_persist = in_order(after.leaving)
            after = after._replace(snapshot=self.normalised(snapshot), leaving=awaiting_persist)
        step = ModelStep(before, action, after, snapshot.node, world.events, world.sent)
        return self.observed(step)

    def saved(self, local: Running) -> Running:
        """Return the node after its pending write has reached the disk."""
        disk = local.disk if local.writing is None else self.on_disk(local.disk, local.writing)
        return Running(local.snapshot, disk)

    def start(self, node_id: str, machine: AnyMachine, disk: Disk) -> Effect:
        """Perform the first effects of a machine that has just recovered from this disk."""
        fresh = Running(self.normalised(machine.snapshot()), disk)
        return self.performed(machine, fresh, fresh, commands.Restart(node_id))

    @abstractmethod
    def started(self, node_id: str, durable: Disk = None) -> Effect:
        """Start the node from this disk, or from an empty one."""

    @abstractmethod
    def crashed(self, local: Running, action: commands.Crash | CrashTorn) -> Effect:
        """Crash the node."""

    def written(self, saved: Disk, durable: Disk) -> Disk:
        """Return the data that a persist writes: the whole durable state."""
        return durable

    def on_disk(self, disk: Disk, writing: Disk) -> Disk:
        """Return the disk after this data is written to it."""
        return writing

    @abstractmethod
    def is_delivered(self, envelope: AnyEnvelope) -> bool:
        """Whether the bounds allow this message to be delivered."""

    @abstractmethod
    def ballot_of(self, local: Running) -> ProposalID:
        """Return the ID of the node's newest ballot."""

    @abstractmethod
    def normalised(self, snapshot: State) -> State:
        """Return the state without details that do not affect the exploration."""

    @abstractmethod
    def observed(self, step: ModelStep) -> Effect:
        """Return the effect of a step, with its coverage conditions and the facts to check."""


def _input_of(snapshot: State, action: Action) -> tuple[State, Any]:
    """Return the snapshot to start from, and the machine's input."""
    match action:
        case commands.Deliver(envelope):
            return snapshot, envelope
        case commands.ProposeValue(_, value):
            return snapshot, Propose(value)
        case commands.Timer(_, timer):
            return snapshot._replace(node=fired(snapshot.node, timer)), Tick()
        case AskNode(_, what):
            return snapshot, what
        case _:
            raise AssertionError(f"{action} is not an input")


def _check_hashable(effect: Effect | None) -> None:
    try:
        hash(effect)
    except TypeError as error:
        raise TypeError(f"{error}. States and messages must be hashable: use tuples") from None


class _World(World[Any]):
    """A `World` that records the effects of one step, and the disk's contents at each send."""

    def __init__(self, model: NodeModel, machine: AnyMachine, node: Running, at_once: bool) -> None:
        self.node = node
        self.sent = list[Sending]()
        self.events = list[Any]()
        self._model = model
        self._machine = machine
        self._at_once = at_once
        self._saves = 0

    def now(self) -> float:
        return NOW

    def send(self, envelopes: Sequence[AnyEnvelope]) -> None:
        self.sent += [Sending(envelope, self.node.disk) for envelope in envelopes]

    def route(self, envelopes: Sequence[AnyEnvelope]) -> Sequence[AnyEnvelope]:
        self.send(envelopes)
        return ()  # a node's messages to itself may be late, too

    def save(self, save: Save[Any]) -> bool:
        self._saves += 1
        if self._saves > MAX_SAVES:
            raise RuntimeError("it saves its state endlessly: `is_saved_by` is never true")
        writing = self._model.written(self._machine.snapshot().saved, save.state)
        self.node = self.node._replace(writing=writing, leaving=tuple(save.then_send))
        if self._at_once:
            self.node = self._model.saved(self.node)
        return self._at_once

    def tell(self, event: Any) -> None:
        self.events.append(event)


def in_order(envelopes: tuple[AnyEnvelope, ...]) -> tuple[AnyEnvelope, ...]:
    """Sort messages that are sent together: votes before promises, as machines send them."""
    if len(envelopes) < 2:
        return envelopes
    return tuple(sorted(envelopes, key=lambda sent: repr((sent.message, sent.recipient))))
