"""Writes the explorer's runs of a log as scenarios, and replays them.

    cluster explored-log members=A+B+C proposers=A+B reads=1 elected=1 breaks=read-asks-a-quorum

    B begins a ballot

    B -> C: prepare 2.B from slot 0 on

The first line has the fields of `LogBounds`, and each other line is one step. A persist completes
at once, unless `hang NODE` comes before the step that starts it. A replay uses none of the
reductions in `table`, so it also checks that a search has reported a possible run.
"""

from collections.abc import Iterator, Sequence
from dataclasses import fields
from typing import Any

from paxos.errors import MisuseError
from paxos.proof.rules.mutants import LOG_MUTANTS, mutants_of_a_log
from paxos.proof.scenario.header import EXPLORED_LOG
from paxos.proof.scenario.invariants import NO_CONFLICT
from paxos.proof.scenario.syntax import parse_count
from paxos.proof.scenario.transcript import Line, numbered, parse, render, rewrite, write
from paxos.proof.sim.player import Broken
from paxos.proof.verify.counterexample import LogCounterexample, text_of_action
from paxos.proof.verify.log_bounds import NOBODY, LogBounds, LogRules, parse_nodes
from paxos.proof.verify.log_node_model import model_of
from paxos.proof.verify.model import Action, Local
from paxos.proof.verify.table import StepResult, Table
from paxos.proof.verify.verdicts import DECIDES, NO_ERROR, Violation

OPENING = f"cluster {EXPLORED_LOG}"
DEFAULTS = {field.name: field.default for field in fields(LogBounds) if field.name != "rules"}


class LogReplay:
    """Plays a scenario. Raises `MisuseError` for a line that is invalid or impossible."""

    has_failed = False
    """Unlike a `Player`, it continues after a node's exception, which it reports as a violation."""

    def __init__(self, text: str) -> None:
        blocks = parse(text)
        self._opening = next(line for block in blocks for line in block.commands)
        self._table = numbered(self._opening, _table_of)
        self._state = numbered(self._opening, lambda _: self._table.start())
        self.hung = frozenset[str]()
        """The nodes whose next persist does not complete immediately."""

        self.commands: list[Action] = []
        self.broken: list[Broken] = []
        self.text = render(rewrite(blocks, self._play))
        """The scenario with the output of each step: new messages, and violations."""

    def __copy__(self) -> LogReplay:
        """Return an independent replay. The table is only a cache, so it is shared."""
        copied = object.__new__(LogReplay)
        vars(copied).update(vars(self))
        copied.commands = self.commands.copy()
        copied.broken = self.broken.copy()
        return copied

    @property
    def bounds(self) -> LogBounds:
        """The bounds in the first line."""
        bounds: LogBounds = self._table.model.bounds
        return bounds

    @property
    def nodes(self) -> dict[str, Local]:
        """The state of each node."""
        encoding = self._table.encoding
        return {name: encoding.local(self._state, at) for at, name in enumerate(encoding.node_ids)}

    @property
    def possible_steps(self) -> dict[str, Action]:
        """The steps that can follow, keyed by their line in a scenario."""
        return _possible_steps(self._table, self._state)

    def perform(self, line: str) -> list[str]:
        """Play one more line, and return its output."""
        verb, _, node_id = line.partition(" ")
        if verb == "hang" and node_id in self.bounds.node_ids:
            self.hung |= {node_id}
            return []
        possible = self.possible_steps
        if line not in possible:
            listed = "\n  ".join(possible)
            raise MisuseError(f"{line!r} cannot happen now. These steps can:\n  {listed}")
        return self._perform(possible[line])

    def _play(self, line: Line) -> list[str]:
        if line == self._opening:
            return [f"{', '.join(self.bounds.node_ids)} are up"]
        return self.perform(line.text)

    def _perform(self, action: Action) -> list[str]:
        table = self._table
        node_id = table.model.node_of(action)
        before = self._state
        self._state, result = table.apply(before, action, at_once=node_id not in self.hung)
        self.hung -= {node_id}
        output = sorted(map(text_of_action, table.encoding.sent(result.sent & ~before)))
        if violation := _violation(table, before, result, self._state):
            self.broken.append(Broken(*violation, step=len(self.commands)))
            output.append(f"BROKEN {violation.invariant}: {violation.sentence}")
        self.commands.append(action)
        return output


def is_log_scenario(text: str) -> bool:
    """Whether `LogReplay` plays this scenario, rather than the simulator."""
    commands = (line for line in text.split("\n") if line.strip() and not line.startswith("#"))
    return next(commands, "").startswith(OPENING)


def scenario_of(bounds: LogBounds, example: LogCounterexample, comment: str = "") -> str:
    """Return a counterexample as a scenario with its output."""
    invariant = example.violation.invariant
    words = [OPENING]
    for name, default in DEFAULTS.items():
        if getattr(bounds, name) != default:
            words.append(f"{name}={_text_of_option(name, getattr(bounds, name))}")
    words.append(f"checks={invariant}")
    for name, mutant in LOG_MUTANTS.items():
        if mutant is bounds.rules.breakage:
            words.append(f"breaks={name}")
    table = Table(model_of(bounds), invariant)
    lines = next(_runs_to_violation(table, table.start(), example.actions), None)
    if lines is None:
        raise AssertionError(f"the explorer's run cannot be replayed:\n{example.text}")
    return LogReplay(write(" ".join(words), lines, comment)).text


def _runs_to_violation(table: Table, state: int, actions: Sequence[Action]) -> Iterator[list[str]]:
    """Yield the lines of the runs in which these actions end with a violation.

    A counterexample does not say which persists were slow, so this tries both speeds.
    """
    action, *rest = actions
    lines = [line for line, step in _possible_steps(table, state).items() if step == action]
    if not lines:
        return
    fast = table.apply(state, action)
    slow = table.apply(state, action, at_once=False)
    outcomes = [(lines, fast)]
    if slow != fast:
        outcomes.append(([f"hang {table.model.node_of(action)}", *lines], slow))
    for first_lines, (after, result) in outcomes:
        if rest:
            yield from (first_lines + later for later in _runs_to_violation(table, after, rest))
        elif _violation(table, state, result, after):
            yield first_lines


def _possible_steps(table: Table, state: int) -> dict[str, Action]:
    """Return the next steps by their lines. Primes tell apart messages that have the same text."""
    encoding = table.encoding
    actions: list[Action] = [*sorted(encoding.sent(state), key=repr)]
    for node, node_id in enumerate(encoding.node_ids):
        for events in table.model.events(node_id, encoding.local(state, node)):
            actions += events
    steps: dict[str, Action] = {}
    for action in actions:
        line = text_of_action(action)
        while line in steps:
            line += "'"
        steps[line] = action
    return steps


def _violation(table: Table, before: int, result: StepResult, after: int) -> Violation | None:
    """Check one step. Progress is checked only on request, once no required step is left."""
    violation = table.judge.violation(result.judgement, before) if result.judgement else None
    if violation or table.judge.only != DECIDES:
        return violation
    settled = table.with_replies(after)
    if any(move.is_duty for _, move in table.successors(settled)):
        return None
    return table.undecided(settled)


def _table_of(opening: Line) -> Table:
    options: dict[str, Any] = {}
    for word in opening.text.removeprefix(OPENING).split():
        name, _, value = word.partition("=")
        options[name] = _parse_option(name, value)
    if not options.get("members") or not options.get("proposers"):
        raise MisuseError(f"name the nodes, as in: {OPENING} members=A+B+C proposers=A+B")
    invariant = options.pop("checks", None)
    rules = options.pop("breaks", LogRules())
    model = model_of(LogBounds(**options, rules=rules))
    known = (*model.always, NO_CONFLICT.id, NO_ERROR.id)
    if invariant not in (None, *known):
        raise MisuseError(f"cannot check {invariant!r}: use one of {', '.join(known)}")
    return Table(model, invariant)


def _parse_option(name: str, value: str) -> object:
    if name == "checks":
        return value
    if name == "breaks":
        return LogRules(mutants_of_a_log(value))
    if name not in DEFAULTS:
        raise MisuseError(f"{name!r} is not an option: use {', '.join(DEFAULTS)}, checks or breaks")
    if name == "changes":
        return tuple(map(parse_nodes, value.split(",")))
    if name == "number" or isinstance(DEFAULTS[name], int):
        return parse_count(value)
    return () if value == NOBODY else parse_nodes(value)


def _text_of_option(name: str, value: Any) -> str:
    if name == "changes":
        return ",".join(map("+".join, value))
    if isinstance(value, int):
        return f"{value:d}"
    return "+".join(value) or NOBODY
