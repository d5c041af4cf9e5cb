"""The report for a failing seed: a command that reproduces it, and a minimized scenario.

A run is shrunk by removing commands and replaying the rest: large chunks first, then single
commands (Zeller and Hildebrandt, *Simplifying and Isolating Failure-Inducing Input*, 2002). Then
whole nodes are removed, and crashes are simplified. Commands that become impossible are dropped
too. Shrinking is deterministic: the same run always gives the same result.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields, replace
from textwrap import wrap
from typing import Any

from paxos.errors import MisuseError
from paxos.proof._shell import shell_command
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.commands import Crash, Ending, Instruction
from paxos.proof.scenario.trace import Broke
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.campaign import Failure
from paxos.proof.sim.checked_cluster import CheckedStage
from paxos.proof.sim.claims import Verdicts, surprise
from paxos.proof.sim.faults import format_faults
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.plan import LogPlan, LogSimOptions
from paxos.proof.sim.log.short_plan import plan_of_seed
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.plan import SimOptions
from paxos.proof.sim.player import play

MAX_REPLAYS = 6000
"""The maximum number of replays for shrinking one failure. Those of a log can take minutes."""

MAX_RUNS = 60
"""The maximum number of full runs for shrinking a failure that depends on timing."""

WIDTH = 98
"""The width of a scenario's comments in columns, excluding the leading "# "."""


def replay_line(seed: int, options: SimOptions) -> str:
    """Return the shell command that reproduces this seed's run exactly."""
    words = ["paxos", "sim", "--seed", str(seed), "--nodes", f"{options.fewest}..{options.most}"]
    words += ["--faults", format_faults(options.faults, options.kind)]
    for flag, value in ("--kind", options.kind), ("--with", options.own), ("--break", options.rule):
        if value is not None:
            words += [flag, value]
    if isinstance(options, LogSimOptions) and options.plan != "mixed":
        words += ["--plan", options.plan]
    if isinstance(options, LogSimOptions) and options.parts is not None:
        words += ["--parts", ",".join(map(str, options.parts)) or "none"]
    return shell_command(words)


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
    violation = outcome.broken
    cluster = outcome.plan.cluster
    commands = outcome.commands
    if violation is None:
        raise MisuseError(f"seed {seed} violates no invariant: there is nothing to shrink")
    failure = Failure(seed, violation.invariant, violation.sentence, outcome.effects)
    replay_command = replay_line(seed, options)
    # The result is None if replaying the commands alone does not reproduce the violation.
    case = replay(cluster, commands, violation.invariant)
    if case is None and isinstance(options, LogSimOptions):
        # Shrink the plan instead of the commands, and rerun the whole simulation each time.
        return _find_parts(options, failure, outcome.plan)
    if case is None:
        heading = f"It depends on timing, so these are all {len(commands)} commands"
    else:
        case = shrink(case, replays)
        heading = f"Shrunk from {len(commands)} commands"
        cluster = case.cluster
        commands = case.commands
        violation = case.broken
    text = _scenario(cluster, commands, violation, f"{heading} of: {replay_command}")
    return Finding(
        failure, replay_command, steps=len(commands), was=len(outcome.commands), text=text
    )


def _find_parts(options: LogSimOptions, failure: Failure, plan: LogPlan) -> Finding:
    """Shrink a timing-dependent failure of a log by removing parts from its plan.

    A part is a period of network conditions, an injected fault or an administrative operation.
    """
    kept = options.parts  # the numbers of the plan's parts, counted from 1, or None for all
    if kept is None:
        kept = tuple(range(1, len(plan.parts) + 1))
    original_count = len(kept)
    chunk_size = len(kept)
    runs_left = MAX_RUNS
    while chunk_size:  # remove chunks of parts, working backward
        # The chunk at the front may be partial, in which case `chunk_start` is negative.
        for chunk_start in range(len(kept) - chunk_size, -chunk_size, -chunk_size):
            runs_left -= 1
            if runs_left <= 0:
                break
            candidate = kept[: max(chunk_start, 0)] + kept[chunk_start + chunk_size :]
            violation = simulate(failure.seed, replace(options, parts=candidate)).broken
            if violation is not None and violation.invariant == failure.invariant:
                kept = candidate
        chunk_size //= 2
    options = replace(options, parts=kept)
    replay_command = replay_line(failure.seed, options)
    heading = (
        f"It depends on timing. Of {original_count} parts, {len(kept)} are enough: {replay_command}"
    )
    part_descriptions = [str(part)[:WIDTH] for part in plan_of_seed(failure.seed, options).parts]
    no_commands = ()  # the scenario only describes the parts, in its comment
    text = _scenario(plan.cluster, no_commands, failure, heading, *part_descriptions)
    return Finding(failure, replay_command, steps=len(kept), was=original_count, text=text)


def _scenario(
    cluster: AnyCluster, commands: Sequence[Instruction], broken: Broke | Failure, *about: str
) -> str:
    """Return a scenario with its output, under a comment with the violation and `about`."""
    paragraphs = f"{broken.invariant} is broken: {broken.sentence}.", *about
    rows = [row for text in paragraphs for row in wrap(text, WIDTH, break_on_hyphens=False)]
    return play(write(cluster, commands, "\n".join(rows))).text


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

    Return a `Case` with only the commands that were played, or None if the invariant holds.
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
    """Return the shortest case with the same violation that `replays` attempts can find."""

    def keep_if_failing(cluster: AnyCluster, commands: Sequence[Instruction]) -> bool:
        """Replay a candidate, and keep it as `case` if it still violates the invariant."""
        nonlocal case, replays
        replays -= 1
        shorter = replay(cluster, commands, case.broken.invariant) if replays >= 0 else None
        case = shorter or case
        return shorter is not None

    previous_case = None
    while previous_case != case:  # repeat until a whole pass changes nothing
        previous_case = case
        chunk_size = len(case.commands) // 2
        while chunk_size:  # remove chunks of commands, working backward
            end = len(case.commands)
            while end > 0:
                begin = max(0, end - chunk_size)
                keep_if_failing(case.cluster, case.commands[:begin] + case.commands[end:])
                end = min(begin, len(case.commands))
            chunk_size //= 2
        for node_id in reversed(case.cluster.node_ids):  # remove nodes, with their commands
            other_commands = [command for command in case.commands if node_id not in command.about]
            # Take the first of the smaller clusters that still fails.
            for cluster in _without(case.cluster, node_id):
                if keep_if_failing(cluster, other_commands):
                    break
        for index, command in enumerate(case.commands):  # turn crashes into plain kills
            if isinstance(command, Crash) and command.ending is not Ending.KILL_WRITTEN:
                kill = replace(command, ending=Ending.KILL_WRITTEN, step=None)
                simpler = (*case.commands[:index], kill, *case.commands[index + 1 :])
                keep_if_failing(case.cluster, simpler)
    return case


def _without(cluster: AnyCluster, node_id: str) -> Iterator[AnyCluster]:
    """Yield the cluster minus one node, first with majority quorums, then with the old sizes."""
    names = vars(cluster).keys() & {"members", "proposers", "spares"}
    left: dict[str, Any] = {
        name: tuple(other for other in getattr(cluster, name) if other != node_id) for name in names
    }
    majorities = {e.name: e.default for e in fields(cluster) if e.name in ("phase1", "phase2")}
    for changes in (left | majorities, left):
        with suppress(MisuseError):  # no member is left, or the quorum sizes need more members
            yield replace(cluster, **changes)
