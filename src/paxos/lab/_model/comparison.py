"""Compares a run that lacks a rule with the same commands on correct nodes."""

from typing import NamedTuple

from paxos.lab._model.finish import finish_decision, finish_explored_log, finish_request
from paxos.lab._model.recording import Recording
from paxos.proof.rules.table import rule_of


class Comparison(NamedTuple):
    """The correct run, and how it lines up with the one that lacks a rule."""

    correct: Recording
    counterparts: list[int]
    """For each beat of the run that lacks the rule, the beat of the correct run to show with it."""

    diverges_at: int | None
    goes_on: bool
    """Whether the correct run continues after the last command."""


def compare(run: Recording) -> Comparison:
    """Replay a run with all rules, and let the correct nodes finish their work.

    They send messages that the reader never saw, and so could not deliver. Without those, they
    would seem to hang.
    """
    correct = run.with_all_rules()
    diverges_at = parting(run, correct)
    last_command = correct.last
    end = last_command
    if diverges_at is not None:
        end = max(last_command, _finish(run, correct))
    counterparts = [*correct.counterparts[:-1], end]
    return Comparison(correct, counterparts, diverges_at, goes_on=end > last_command)


def parting(run: Recording, correct: Recording) -> int | None:
    """Return the first beat at which the runs differ or an invariant is violated, or None."""
    violations = {at for at, _ in run.broken.values()}
    for at, other in enumerate(correct.counterparts):
        if at in violations or run.beats[at].nodes != correct.beats[other].nodes:
            return at
        if run.sent_in(at) != correct.sent_in(other):
            return at
    return None


def _lacks_rule_for_progress(run: Recording) -> bool:
    rule = run.cluster.breaks
    return rule is not None and not run.own_code and rule_of(rule).breaks == "progress"


def _finish(run: Recording, correct: Recording) -> int:
    """Continue the correct run, and return the beat that shows its outcome."""
    if run.is_explored:
        return finish_explored_log(correct)
    if run.is_log:
        return finish_request(correct)
    if correct.tally.chosen and not correct.hung_disks and not _lacks_rule_for_progress(run):
        return correct.last
    return finish_decision(correct)
