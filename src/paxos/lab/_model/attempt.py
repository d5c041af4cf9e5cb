"""Performs a reader's command, under the rules that the page shows."""

from collections.abc import Collection
from typing import NamedTuple

from paxos.errors import MisuseError
from paxos.lab._model.recording import OWN_STEP, Recording
from paxos.proof.scenario import commands
from paxos.proof.scenario.syntax import text_of_envelope
from paxos.proof.scenario.trace import Arrived
from paxos.proof.sim.player import MAX_STEPS, Player


class Attempt(NamedTuple):
    """What a command did."""

    has_effect: bool
    output: list[str]


def attempt(run: Recording, line: str) -> Attempt:
    """Perform a command on a copy of a run, which is worth keeping only if it has an effect.

    Raises:
        MisuseError: The command is impossible, or delivers a message across a cut link. Only a
            scenario may do that.
    """
    before = _state_of(run)
    first_happening = len(run.player.happenings)
    output = _perform(run, line)
    arrivals = [it for it in run.player.happenings[first_happening:] if isinstance(it, Arrived)]
    for arrival in arrivals:
        sender = arrival.envelope.sender.node_id
        recipient = arrival.envelope.recipient
        if (sender, recipient) in run.player.cut:
            raise MisuseError(f"The link {sender}-{recipient} is cut: restore it first.")
    has_effect = bool(arrivals) or _state_of(run) != before  # an ignored message is shown too
    run.settle()
    return Attempt(has_effect, output)


def _perform(run: Recording, line: str) -> list[str]:
    """Perform a command as the page describes it, by lines that mean the same in a scenario."""
    if line.startswith("lose "):
        return run.perform(line, OWN_STEP)  # otherwise, consecutive drops would share a beat
    if run.player.cut and not run.has_time:
        match commands.parse(line):
            case commands.RunUntilQuiet():
                return _deliver_around_cuts(run, run.cluster.node_ids)
            case commands.DeliverAll(node_id) if node_id in run.cluster.node_ids:
                return _deliver_around_cuts(run, [node_id])
            case _:
                pass
    return run.perform(line)


def _deliver_around_cuts(run: Recording, recipients: Collection[str]) -> list[str]:
    """Do what `run` does for these nodes, except that a cut link holds its messages."""
    player = run.player
    for _ in range(MAX_STEPS):
        waiting = (it for it in player.undelivered if it.recipient in recipients)
        free = (it for it in waiting if (it.sender.node_id, it.recipient) not in player.cut)
        envelope = next(free, None)
        if envelope is None:
            return []
        verb = "deliver" if run.beats[-1].nodes[envelope.recipient].is_up else "lose"
        run.perform(f"{verb} {text_of_envelope(envelope)}")
    raise MisuseError(f"The nodes are still busy after {MAX_STEPS} steps: deliver one at a time.")


def _state_of(run: Recording) -> list[object]:
    """Return everything that a command can change."""
    shown = [list(run.letters), list(run.player.undelivered)]
    if isinstance(run.player, Player):
        return [shown, run.player.state(with_clocks=run.has_time)]
    return [shown, run.steps_until(run.last)]  # the explorer offers only steps that have an effect
