"""Looks for a failure from where a reader stands, with the explorer of `paxos.proof.verify`.

There are no threads in a browser's Python. So each question does a part of the search, and the page
asks again by itself. Any other click ends it.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import replace
from typing import Any

from paxos.errors import MisuseError
from paxos.lab._html.board import DRINKS, drink
from paxos.lab._model.recording import Recording
from paxos.proof.rules.rule import FoundBy
from paxos.proof.rules.table import rule_of
from paxos.proof.scenario import commands
from paxos.proof.scenario.cluster import Kind
from paxos.proof.scenario.invariants import INVARIANTS
from paxos.proof.verify import Bounds, Counterexample, bounds_of
from paxos.proof.verify.counterexample import counterexample
from paxos.proof.verify.decision_model import DecisionModel
from paxos.proof.verify.search import Search
from paxos.proof.verify.table import Table
from paxos.proof.verify.verdicts import DECIDES

KNOWN = (commands.ProposeValue, commands.Deliver, commands.Crash, commands.Restart)
"""The commands that the explorer can start after."""

WITHOUT_EFFECT = (
    commands.Lose,
    commands.LoseAll,
    commands.Cut,
    commands.Heal,
    commands.TickNode,
)
"""Lost messages are like late ones, and repeated ones like those that arrive twice."""

A_QUESTION = 8_000
"""How many states one question explores: a tenth of a second's work."""

MAX_STATES = 400_000
MAX_KEPT = 2


class FailureSearch:
    """One search, which goes on with each `go_on`."""

    def __init__(self, run: Recording, at: int) -> None:
        """Prepare the search. Raises `MisuseError` if the explorer cannot start there."""
        if run.is_log or run.cluster.kind is not Kind.NODE:
            raise MisuseError("the search needs nodes without timers: start over")
        steps: list[Any] = []
        for line in run.steps_until(at)[1:]:
            step = commands.parse(line)
            if isinstance(step, KNOWN):
                steps.append(step)
            elif not isinstance(step, WITHOUT_EFFECT):
                raise MisuseError(
                    f"the search cannot start after \u201c{line}\u201d: go back first"
                )
        bounds, only = _bounds(run, steps)
        table = Table(DecisionModel(bounds), only, steps)
        self._search = Search(table, look_after=A_QUESTION)
        self._parts = self._search.parts()
        self.is_over = False

    @property
    def told(self) -> str:
        """A sentence about its progress."""
        states, ballots = self._search.progress.states, self._search.table.model.bounds.ballots
        tried = f"{states:,} reachable states were checked, with up to {ballots} ballots"
        return f"{tried}: {'no failure' if self.is_over else 'no failure yet'}."

    def go_on(self) -> None:
        """Search for a while."""
        self.is_over = next(self._parts, self) is self or self._search.progress.states > MAX_STATES

    @property
    def failure(self) -> Counterexample | None:
        """The shortest way to a failure, if it was found."""
        return self._search.broken and counterexample(self._search, self._search.broken)


def _bounds(run: Recording, steps: list[Any]) -> tuple[Bounds, str | None]:
    """Return how much may happen, and the ID of the invariant to break; None for any."""
    named, only = Bounds(run.cluster, (), ballots=1, hints=False), None
    if run.cluster.breaks and not run.own_code:
        rule = rule_of(run.cluster.breaks)
        if rule.breaks == "progress":
            only = DECIDES
        elif rule.breaks in {each.id for each in INVARIANTS}:
            only = rule.breaks
        if rule.found_by is FoundBy.EXPLORER:
            named = bounds_of(rule)
            if not steps:
                return _with_drinks(named), only
    proposed = [step for step in steps if isinstance(step, commands.ProposeValue)]
    wishes = list(dict.fromkeys((step.node_id, step.value) for step in proposed))
    silent = [name for name in run.cluster.node_ids if name not in dict(wishes)]
    more = max(2, len(named.proposals)) - len(wishes)
    wishes += [(name, drink(run, name)) for name in silent[: max(0, more)]]
    ballots = max(2, len(proposed) + named.ballots)
    crashes = named.crashes + sum(isinstance(step, commands.Crash) for step in steps)
    bounds = replace(named, cluster=run.cluster, proposals=tuple(wishes), number=None)
    return replace(bounds, ballots=ballots, crashes=crashes), only


def _with_drinks(bounds: Bounds) -> Bounds:
    """Let nodes ask for drinks, in the same alphabetical order as their values."""
    values = sorted({value for _, value in bounds.proposals})
    drinks = dict(zip(values, sorted(DRINKS[: len(values)]), strict=True))
    return replace(bounds, proposals=tuple((name, drinks[v]) for name, v in bounds.proposals))


_kept: OrderedDict[tuple[str, int], FailureSearch] = OrderedDict()
"""The newest searches, by the run and the place."""


def search_at(place: tuple[str, int], run: Recording) -> FailureSearch:
    """Return the search that began at this place, or begin one."""
    if place not in _kept:
        _kept[place] = FailureSearch(run, place[1])
        while len(_kept) > MAX_KEPT:
            _kept.popitem(last=False)
    return _kept[place]
