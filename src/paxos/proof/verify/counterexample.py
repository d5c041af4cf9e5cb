"""Turns a path to a violation into the commands of a scenario or, for a log, into sentences."""

from dataclasses import replace

from paxos.immutable import Immutable
from paxos.log.messages import AskToRead, Confirm, Confirmed, ReadFrom
from paxos.messages import Nack
from paxos.proof.scenario.cluster import ClusterModel, Kind
from paxos.proof.scenario.commands import Command, Deliver, Hang, Persist, Restart
from paxos.proof.verify.model import CRASHES, Action, is_saving
from paxos.proof.verify.search import BrokenStep, Search
from paxos.proof.verify.table import Move, Table
from paxos.proof.verify.verdicts import Violation


class Counterexample(Immutable):
    """A shortest path to a violation."""

    opening: ClusterModel
    """The cluster, which is the first line of the scenario."""

    commands: tuple[Action | Command, ...]
    violation: Violation

    @property
    def steps(self) -> int:
        """The length of the path, not counting commands that only pause a disk."""
        return sum(not isinstance(command, Hang) for command in self.commands)


def counterexample(search: Search, broken: BrokenStep) -> Counterexample:
    """Return the path to the violation that a search found, as a scenario."""
    bounds = search.table.model.bounds
    actions, violation = actions_to(search, broken)
    by_hand = bounds.crashes > 0 or bounds.slow_disks
    hangs = [Hang(node_id) for node_id in bounds.node_ids if by_hand]
    commands = _with_persists(search.table, actions) if by_hand else actions
    cluster = replace(bounds.cluster, abstract_time=bounds.cluster.kind is Kind.HEARTBEAT)
    return Counterexample(cluster, (*hangs, *commands), violation)


def actions_to(search: Search, broken: BrokenStep) -> tuple[list[Action], Violation]:
    """Return a shortest path to a violation, and the violation in terms of that path's nodes."""
    table = search.table
    moves = _replies(table, table.start())
    state = table.with_replies(table.start())
    for wanted in path_to(search, broken.state)[1:]:
        after, move = next(it for it in table.successors(state) if search.named(it[0]) == wanted)
        moves += [move, *_replies(table, state + move.delta | move.sent)]
        state = after
    actions, violation = _last_steps(table, state, broken)
    for move in reversed(moves):  # leave out replies that are never delivered on this path
        if not move.is_reply or any(sent in actions for sent in table.encoding.sent(move.sent)):
            actions[:0] = move.actions
    return actions, violation


def _last_steps(table: Table, state: int, broken: BrokenStep) -> tuple[list[Action], Violation]:
    """Return the steps that cause the violation from `state`, in which nodes may be renamed."""
    if broken.move is None:
        silent = [table.encoding.actions[n] for end in table.quiet_ends(state) for n in end.actions]
        return silent, table.undecided(state) or broken.violation
    if state == broken.state:
        return list(broken.move.actions), broken.violation
    for _, move in table.successors(state):
        found = move.judgement and table.judge.violation(move.judgement, state)
        if found and found.invariant == broken.violation.invariant:
            return list(move.actions), found
    raise AssertionError(f"no step from a symmetric state violates {broken.violation.invariant}")


def path_to(search: Search, state: int) -> list[int]:
    """Return the states on a shortest path from the start to a state that was seen."""
    level = next(i for i, states in enumerate(search.levels) if state in states)
    path = [state]
    for states in reversed(search.levels[:level]):
        for before in states:
            if path[-1] in {search.named(new) for new, _ in search.table.successors(before)}:
                path.append(before)
                break
    return path[::-1]


def _replies(table: Table, state: int) -> list[Move]:
    """Return the moves that `Table.with_replies` applies to a state, in a valid order."""
    given: list[Move] = []
    while True:
        before = state
        for node, keymask in enumerate(table.encoding.keymasks):
            for reply in table.replies_of(node, state & keymask):
                if reply.sent & ~state:
                    given.append(reply)
                    state |= reply.sent
        if state == before:
            return given


def _with_persists(table: Table, actions: list[Action]) -> list[Action]:
    """Add an explicit command for each persist that the search completed immediately."""
    model = table.model
    encoding = table.encoding
    start = table.start()
    # Replay the actions from the initial state, tracking the state of each node.
    local_states = {
        node_id: encoding.local(start, index) for index, node_id in enumerate(encoding.node_ids)
    }
    _ballots, crashes, _timeouts = encoding.counters(start)
    commands = list[Action]()
    for action in actions:
        if isinstance(action, CRASHES):
            crashes += 1
        # Once no crash is left, the search completes each persist at once, unless disks are slow.
        persists_at_once = crashes >= model.bounds.crashes and not model.bounds.slow_disks
        node_id = model.node_of(action)
        step = action
        while True:  # perform the action, then each persist that follows from it
            before = local_states[node_id]
            effect = model.effect(before, step, at_once=False)
            if effect is None:  # a bound forbids the step
                break
            commands.append(step)
            local_states[node_id] = effect.local
            disk_was_free = isinstance(step, Persist) or not is_saving(before)
            began_persist = disk_was_free and is_saving(effect.local)
            if not (persists_at_once and began_persist):
                break
            step = Persist(node_id)
    return commands


class LogCounterexample(Immutable):
    """A shortest path to a violation in a log."""

    actions: tuple[Action, ...]
    violation: Violation

    @property
    def steps(self) -> int:
        """The number of steps in the path."""
        return len(self.actions)

    @property
    def text(self) -> str:
        """The steps, one per line, followed by the violation."""
        lines = [f"{at:3}  {text_of_action(action)}" for at, action in enumerate(self.actions, 1)]
        return "\n".join([*lines, f"BROKEN {self.violation.invariant}: {self.violation.sentence}"])


def text_of_action(action: Action) -> str:
    """Describe a step in one sentence."""
    match action:
        case Deliver(envelope):
            message = _text_of_message(envelope.message)
            return f"{envelope.sender.node_id} -> {envelope.recipient}: {message}"
        case Persist(node_id):
            return f"{node_id}'s persist is done"
        case Restart(node_id):
            return f"{node_id} starts again"
        case _:
            return str(action)


def _text_of_message(message: object) -> str:
    match message:
        case Nack():
            return f"nack {message.id}: promised {message.promised}"
        case Confirm():
            return f"confirm {message.id} in round {message.round}"
        case Confirmed():
            return f"confirmed {message.id} in round {message.round}"
        case AskToRead((number,)):
            return f"which slots must read {number} see?"
        case ReadFrom(numbers, slot):
            return f"read {' and '.join(map(str, numbers))} must see all below slot {slot}"
        case _:
            return str(message)
