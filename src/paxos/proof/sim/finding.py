"""The report for a failing seed: a command that reproduces it, and a minimized scenario.

A run is shrunk by removing commands and replaying the rest: large chunks first, then single
commands (Zeller and Hildebrandt, *Simplifying and Isolating Failure-Inducing Input*, 2002). Then
whole nodes are removed, and crashes are simplified. Commands that become impossible are dropped
too. Shrinking is deterministic: the same run always gives the same result.
"""

from __future__ import annotations

import shlex
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any

from paxos.errors import MisuseError
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.commands import Crash, Ending, Instruction
from paxos.proof.scenario.happenings import Broke
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.campaign import Failure, known_faults
from paxos.proof.sim.claims import Verdicts, surprise
from paxos.proof.sim.faults import format_faults
from paxos.proof.sim.judge import CheckedStage
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.plan import LogPlan, LogSimOptions, draw_log_plan
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.player import play
from paxos.proof.sim.swarm import SimOptions

MAX_REPLAYS = 6000
"""The replay budget for shrinking one failure, about ten seconds. The best case so far is kept."""

MAX_RUNS = 60
"""The budget of full runs for shrinking a failure that depends on timing."""

WIDTH = 98
"""The width of a scenario's comments in columns, excluding the leading "# "."""


def replay_line(seed: int, options: SimOptions) -> str:
    """Return the shell command that reproduces this seed's run exactly."""
    words = ["paxos", "sim", "--seed", str(seed), "--nodes", f"{options.fewest}..{options.most}"]
    words += ["--faults", format_faults(options.faults, known_faults(options.kind))]
    if options.kind is not None:
        words += ["--kind", options.kind]
    if options.own is not None:
        words += ["--with", options.own]
    if options.rule is not None:
        words += ["--break", options.rule]
    if isinstance(options, LogSimOptions) and options.parts is not None:
        words += ["--parts", ",".join(map(str, options.parts)) or "none"]
    return shlex.join(words)


@dataclass(frozen=True)
class Finding:
    """A failure, and a scenario that reproduces it."""

    failure: Failure
    replay: str
    steps: int
    """The number of commands in the scenario."""

    was: int
    """The number of commands in the original run."""

    text: str
    """The scenario file, with the output of its commands."""


def find(seed: int, options: SimOptions, replays: int = MAX_REPLAYS) -> Finding:
    """Rerun a failing seed, and shrink its run. Raises `MisuseError` if it does not fail."""
    outcome = simulate(seed, options)
    broken, cluster, commands = outcome.broken, outcome.plan.cluster, outcome.commands
    if broken is None:
        raise MisuseError(f"seed {seed} violates no invariant: there is nothing to shrink")
    failure = Failure(seed, broken.invariant, broken.sentence, outcome.effects)
    line = replay_line(seed, options)
    case = replay(cluster, commands, broken.invariant)
    if case is None and isinstance(options, LogSimOptions):
        return _find_parts(options, failure, outcome.plan)
    if case is None:
        how = f"It depends on timing, so these are all {len(commands)} commands"
    else:
        case = shrink(case, replays)
        how = f"Shrunk from {len(commands)} commands"
        cluster, commands, broken = case.cluster, case.commands, case.broken
    text = write(
        cluster,
        commands,
        _wrapped(f"{broken.invariant} is broken: {broken.sentence}.", f"{how} of: {line}"),
    )
    return Finding(failure, line, len(commands), len(outcome.commands), play(text).text)


def _find_parts(options: LogSimOptions, failure: Failure, plan: LogPlan) -> Finding:
    """Shrink a timing-dependent failure of a log by removing faults from its plan."""
    kept = tuple(range(1, len(plan.parts) + 1)) if options.parts is None else options.parts
    was, size, runs = len(kept), len(kept), MAX_RUNS
    while size:
        for first in range(len(kept) - size, -size, -size):
            fewer = kept[: max(first, 0)] + kept[first + size :]
            runs -= 1
            broken = runs > 0 and simulate(failure.seed, replace(options, parts=fewer)).broken
            if broken and broken.invariant == failure.invariant:
                kept = fewer
        size //= 2
    options = replace(options, parts=kept)
    line = replay_line(failure.seed, options)
    about = f"It depends on timing. Of {was} parts, {len(kept)} are enough: {line}"
    parts = [str(part)[:WIDTH] for part in draw_log_plan(failure.seed, options).parts]
    story = _wrapped(f"{failure.invariant} is broken: {failure.sentence}.", about, *parts)
    text = play(write(plan.cluster, (), story)).text
    return Finding(failure, line, len(kept), was, text)


def _wrapped(*paragraphs: str) -> str:
    wrapped = (textwrap.wrap(paragraph, WIDTH, break_on_hyphens=False) for paragraph in paragraphs)
    return "\n".join(row for rows in wrapped for row in rows)


# Shrinking.

AnyCluster = ClusterModel | LogCluster


@dataclass(frozen=True)
class Case:
    """A cluster, a list of commands, and the violation that the last command causes."""

    cluster: AnyCluster
    commands: tuple[Instruction, ...]
    broken: Broke


def replay(cluster: AnyCluster, commands: Sequence[Instruction], invariant: str) -> Case | None:
    """Play the commands, skipping impossible ones, until the given invariant is violated.

    Return a case with only the commands that were played, or None if the invariant holds.
    """
    verdicts = Verdicts()
    stage = CheckedStage(cluster, verdicts)
    played: list[Instruction] = []
    for command in commands:
        try:
            stage.perform(command)
        except MisuseError:  # the command is impossible now, and had no effect
            continue
        except Exception as error:  # noqa: BLE001 - any other exception is a violation
            verdicts.broken.append(surprise(error))
        played.append(command)
        for broken in verdicts.broken:
            if broken.invariant == invariant:
                return Case(cluster, tuple(played), broken)
    return None


def shrink(case: Case, replays: int = MAX_REPLAYS) -> Case:
    """Return the shortest case found within `replays` that violates the same invariant."""
    return _Shrinker(case, replays).shrink()


class _Shrinker:
    """Tracks the best case so far, and the remaining replay budget."""

    def __init__(self, case: Case, replays: int) -> None:
        self._best = case
        self._invariant = case.broken.invariant
        self._replays = replays

    def shrink(self) -> Case:
        before = None
        while before != self._best:
            before = self._best
            self._drop_commands()
            self._drop_nodes()
            self._soften_crashes()
        return self._best

    def _drop_commands(self) -> None:
        """Remove chunks of commands, working backward and halving the chunk size each pass."""
        size = len(self._best.commands) // 2
        while size:
            end = len(self._best.commands)
            while end > 0:
                commands = self._best.commands
                begin = max(0, end - size)
                self._try(self._best.cluster, commands[:begin] + commands[end:])
                end = min(begin, len(self._best.commands))
            size //= 2

    def _drop_nodes(self) -> None:
        for node_id in reversed(self._best.cluster.node_ids):
            rest = [c for c in self._best.commands if node_id not in c.about]
            for cluster in _without(self._best.cluster, node_id):
                if self._try(cluster, rest):
                    break

    def _soften_crashes(self) -> None:
        for place, command in enumerate(self._best.commands):
            if isinstance(command, Crash) and command.ending is not Ending.KILL_WRITTEN:
                softer = list(self._best.commands)
                softer[place] = replace(command, ending=Ending.KILL_WRITTEN, step=None)
                self._try(self._best.cluster, softer)

    def _try(self, cluster: AnyCluster, commands: Sequence[Instruction]) -> bool:
        """Replay a candidate, and keep it as the best case if it still violates the invariant."""
        if self._replays <= 0:
            return False
        self._replays -= 1
        case = replay(cluster, commands, self._invariant)
        if case is None:
            return False
        self._best = case
        return True


def _without(cluster: AnyCluster, node_id: str) -> Iterator[AnyCluster]:
    """Yield the cluster without a node: with majority quorums, then with the original sizes."""
    left: dict[str, Any] = {}
    for field in fields(cluster):
        if field.name in ("members", "proposers", "spares"):
            nodes: tuple[str, ...] = getattr(cluster, field.name)
            left[field.name] = tuple(other for other in nodes if other != node_id)
    majorities = {e.name: e.default for e in fields(cluster) if e.name in ("phase1", "phase2")}
    for changes in (left | majorities, left):
        try:
            yield replace(cluster, **changes)
        except MisuseError:  # no member is left, or the quorum sizes need more members
            continue
