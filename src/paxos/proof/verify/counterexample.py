"""Turns a path to a violation into the commands of a scenario."""

from __future__ import annotations

from dataclasses import replace
from typing import TypeAlias

from paxos.immutable import Immutable
from paxos.proof.scenario.cluster import ClusterModel, Kind
from paxos.proof.scenario.commands import Command, Deliver, Hang, Persist
from paxos.proof.verify.model import CRASHES, Action, is_saving
from paxos.proof.verify.search import BrokenStep, Search
from paxos.proof.verify.table import Move, Table
from paxos.proof.verify.verdicts import Violation

TakenStep: TypeAlias = tuple[Action, list[Deliver] | None]
"""An action on the path and, if it only sends a reply, the messages that it sends."""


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
    """Return a shortest path to a violation, and the violation with this path's node names."""
    table, violation = search.table, None
    steps, state = _steps_to(search, broken.state)
    if broken.move is not None:
        move = _same_move(search, state, broken)
        steps += [(action, None) for action in move.actions]
        if move.judgement is not None:
            violation = table.judge.violation(move.judgement, state)
    else:
        silent = (number for end in table.quiet_ends(state) for number in end.actions)
        steps += [(table.encoding.actions[number], None) for number in silent]
        violation = table.undecided(state)
    return _without_idle_replies(steps), violation or broken.violation


def _steps_to(search: Search, state: int) -> tuple[list[TakenStep], int]:
    """Return the steps to `state`, and the state they reach, which may differ in node names."""
    table, here = search.table, search.table.start()
    steps: list[TakenStep] = []
    for wanted in path_to(search, state)[1:]:
        there, move = next(
            (new, move) for new, move in table.successors(here) if search.named(new) == wanted
        )
        steps += [(action, None) for action in move.actions]
        for reply in _replies(table, here + move.delta | move.sent):
            steps += [(action, table.encoding.sent(reply.sent)) for action in reply.actions]
        here = there
    return steps, here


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
    """Return the replies that are sent immediately, in a valid order."""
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


def _without_idle_replies(steps: list[TakenStep]) -> list[Action]:
    """Leave out replies that are never delivered on this path."""
    kept: list[Action] = []
    for action, reply in reversed(steps):
        if reply is None or any(sent in kept for sent in reply):
            kept.append(action)
    return kept[::-1]


def _same_move(search: Search, state: int, broken: BrokenStep) -> Move:
    """Return the move that causes the same violation from `state`, whose node names may differ."""
    if state == broken.state and broken.move is not None:
        return broken.move
    return next(
        move
        for _, move in search.table.successors(state)
        if move.judgement is not None
        and (found := search.table.judge.violation(move.judgement, state)) is not None
        and found.invariant == broken.violation.invariant
    )


def _with_persists(table: Table, actions: list[Action]) -> list[Action]:
    """Add an explicit command for each persist that the search completed immediately."""
    model, encoding, start = table.model, table.encoding, table.start()
    nodes = {node_id: encoding.local(start, at) for at, node_id in enumerate(encoding.node_ids)}
    crashes, commands = encoding.counters(start)[1], list[Action]()
    for action in actions:
        crashes += isinstance(action, CRASHES)
        at_once = crashes >= model.bounds.crashes and not model.bounds.slow_disks
        node_id, step = model.node_of(action), action
        while (effect := model.effect(nodes[node_id], step, at_once=False)) is not None:
            commands.append(step)
            has_begun = isinstance(step, Persist) or not is_saving(nodes[node_id])
            nodes[node_id] = effect.local
            if not (at_once and has_begun and is_saving(effect.local)):
                break
            step = Persist(node_id)
    return commands
