"""Compares a run that lacks a rule with the same commands on correct nodes."""

from typing import NamedTuple

from paxos._wire.rpc import NotLeader
from paxos.lab._model.recording import LET_TIME_PASS, Recording
from paxos.proof.rules.table import rule_of
from paxos.proof.sim.log.commands import words_of_call

MAX_WAITS = 4
"""How often time passes after the last command. A node without a quorum would wait forever."""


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
    if diverges_at is not None and not run.is_explored:
        if run.is_log:
            end = max(last_command, _finish_request(correct) or 0)
        elif not correct.tally.chosen or _lacks_rule_for_progress(run):
            _finish_decision(correct)
            end = correct.last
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


def _finish_decision(run: Recording) -> None:
    """Deliver what is in flight, and let time pass until the running nodes know the decision."""
    has_clocks = run.has_time and not run.cluster.abstract_time
    for _ in range(MAX_WAITS):
        if all(view.knows for view in run.beats[-1].nodes.values() if view.is_up):
            return
        run.perform(LET_TIME_PASS if has_clocks else "run")


def _finish_request(run: Recording) -> int | None:
    """Let time pass until the last request is answered, and return that beat, if it comes.

    A client that is redirected asks the leader, as a real one does.
    """
    if not run.exchanges:
        return None
    for _ in range(MAX_WAITS):
        question, _, answered, reply = next(reversed(run.exchanges.values()))
        is_redirected = isinstance(reply, NotLeader)
        if answered is not None and not is_redirected:
            return answered
        leader = run.leader_at(run.last)
        if is_redirected and leader:
            run.perform(" ".join(["ask", leader, *words_of_call(question.call)]))
        run.perform(LET_TIME_PASS)
    return None
