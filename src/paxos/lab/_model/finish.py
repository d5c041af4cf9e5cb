"""Continues a run after its last command, until its nodes have done what they can."""

from typing import cast

from paxos._wire.rpc import NotLeader
from paxos.lab._model.explored import ExploredPlayer
from paxos.lab._model.recording import LET_TIME_PASS, Recording
from paxos.messages import Accept, Prepare
from paxos.proof.scenario.syntax import text_of_value
from paxos.proof.sim.log.commands import words_of_call

MAX_WAITS = 4
"""How often time passes after the last command. A node without a quorum would wait forever."""

MAX_DELIVERIES = 100
"""The same for the messages of the explorer's nodes."""


def all_know(run: Recording) -> bool:
    """Whether some nodes are running, and all of them know a decision."""
    running = [view for view in run.beats[-1].nodes.values() if view.is_up]
    return bool(running) and all(view.knows for view in running)


def _unaware(run: Recording) -> list[str]:
    return [name for name, view in run.beats[-1].nodes.items() if view.is_up and not view.knows]


def finish_decision(run: Recording) -> int:
    """Let the running nodes learn a decision, and return the beat in which the last one does.

    Help comes only if waiting is not enough: first the disks are freed, and then each node that
    knows no decision proposes again.
    """
    if not run.values:  # there is nothing to decide
        return run.last
    _wait(run)
    for name in run.hung_disks:
        run.perform(f"free {name}")
    _wait(run)
    for name in _unaware(run):
        view = run.beats[-1].nodes[name]
        if view.is_up and not view.knows:
            run.perform(f"propose {name} {text_of_value(view.wants or min(run.values))}")
            _wait(run)
    if not all_know(run):
        return run.last
    learned = (at for at, beat in enumerate(run.beats) if "knows" in beat.marks.values())
    return max(learned, default=run.last)


def _wait(run: Recording) -> None:
    """Deliver what is in flight, and let time pass until the running nodes know the decision."""
    has_clocks = run.has_time and not run.cluster.abstract_time
    for _ in range(MAX_WAITS):
        if _unaware(run):
            run.perform(LET_TIME_PASS if has_clocks else "run")


def make_quiet(run: Recording) -> list[str]:
    """Return lines that deliver everything, and repeat open requests to nodes that know better.

    The run is played only as far as it takes to find them.
    """
    lines = [*(f"free {name}" for name in run.hung_disks), "run"]
    for line in lines:
        run.perform(line)
    nodes = run.beats[-1].nodes
    waiting = {nodes[name].ballot for name in _unaware(run)}
    requests = [it for it in run.letters if isinstance(it.message, Prepare | Accept)]
    repeats = [it for it in requests if it.ballot in waiting and nodes[it.ends[1]].knows]
    deliveries = dict.fromkeys(run.line_of(letter, run.last) for letter in repeats)
    return [*lines, *deliveries, "run"] if deliveries else lines


def finish_request(run: Recording) -> int:
    """Let time pass until the last request is answered, and return that beat, or else 0.

    A client that is redirected asks the leader, as a real one does.
    """
    if not run.exchanges:
        return 0
    for _ in range(MAX_WAITS):
        question, _, answered, reply = next(reversed(run.exchanges.values()))
        is_redirected = isinstance(reply, NotLeader)
        if answered is not None and not is_redirected:
            return answered
        leader = run.leader_at(run.last)
        if is_redirected and leader:
            run.perform(" ".join(["ask", leader, *words_of_call(question.call)]))
        run.perform(LET_TIME_PASS)
    return 0


def finish_explored_log(run: Recording) -> int:
    """Deliver all that the explorer's bounds allow. Return the last beat in which a node acts."""
    player = cast("ExploredPlayer", run.player)
    for _ in range(MAX_DELIVERIES):
        line = player.next_delivery
        if line is None:
            break
        run.perform(line)
    actions = [at for at, beat in enumerate(run.beats) if beat.marks]
    answers = [exchange.answered or 0 for exchange in run.exchanges.values()]
    return max([0, *actions, *answers])
