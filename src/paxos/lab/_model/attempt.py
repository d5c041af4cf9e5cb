"""Performs a reader's command, under the rules that the page shows."""

from typing import NamedTuple

from paxos.errors import MisuseError
from paxos.lab._model.recording import Recording
from paxos.proof.scenario.trace import Arrived
from paxos.proof.sim.player import Player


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
    output = run.perform(line)
    arrivals = [it for it in run.player.happenings[first_happening:] if isinstance(it, Arrived)]
    for arrival in arrivals:
        sender = arrival.envelope.sender.node_id
        recipient = arrival.envelope.recipient
        if (sender, recipient) in run.player.cut:
            raise MisuseError(f"The link {sender}-{recipient} is cut: restore it first.")
    has_effect = bool(arrivals) or _state_of(run) != before  # an ignored message is shown too
    run.settle()
    return Attempt(has_effect, output)


def _state_of(run: Recording) -> list[object]:
    """Return everything that a command can change."""
    shown = [list(run.letters), list(run.player.undelivered)]
    if isinstance(run.player, Player):
        return [shown, run.player.state(with_clocks=run.has_time)]
    return [shown, run.steps_until(run.last)]  # the explorer offers only steps that have an effect
