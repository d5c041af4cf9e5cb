"""Records the clients' operations, and checks linearizability against the order of the log.

`paxos check` must search for a valid order of the operations, which can take exponential time. The
simulator already knows the order: a command takes effect in its slot, and a query just before the
first command that its node has not run. If this order respects real time and the sequential model,
the history is linearizable. So the check takes one pass, and always reaches a verdict.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping

from paxos._engine.client.operations import PendingOperation
from paxos._wire.rpc import Answered
from paxos.proof.histories.history import Event, Operation, history_of
from paxos.proof.histories.sequential import MODELS, Hint, Model, State
from paxos.proof.sim.claims import Verdicts
from paxos.state_machine._calls.sessions import SessionID

Position = tuple[int, float]
"""A slot, and the index of a command in it. A query lies between two indexes."""

Positions = Mapping[tuple[SessionID, int], Position]
"""The position at which the log applied each request, by session and sequence number."""


class Histories:
    """The histories of one run, one for each sequential model."""

    def __init__(self) -> None:
        self.events = defaultdict[str, list[Event]](list)
        self._requests = defaultdict[str, dict[int, PendingOperation]](dict)
        """The request behind each invocation, by its line in the history."""

    def invoke(self, model: str, event: Event, request: PendingOperation) -> None:
        """Record the invocation of an operation. The caller appends its completion to `events`."""
        self.events[model].append(event)
        self._requests[model][len(self.events[model])] = request

    def check(self, applied: Positions, verdicts: Verdicts) -> None:
        """Check all histories."""
        for model, events in self.events.items():
            if any(event.type == "info" for event in events):
                verdicts.reach("linearizable")
            found = {line: _position(op, applied) for line, op in self._requests[model].items()}
            positions = {line: at for line, at in found.items() if at is not None}
            flaw = flaw_in_order(MODELS[model](), history_of(events).operations, positions)
            if flaw is not None:
                verdicts.report("linearizable", flaw)

    def check_repeats(self, executions: Counter[bytes], verdicts: Verdicts) -> None:
        """Check that no retry ran again under another session or sequence number."""
        for requests in self._requests.values():
            invocations = Counter(request.command for request in requests.values())
            for command, invoked in invocations.items():
                if command is not None and executions[command] > invoked:
                    sentence = f"{command!r:.60} ran more often than clients invoked it"
                    verdicts.report("exactly-once", sentence)


def flaw_in_order(
    model: Model, operations: Iterable[Operation], positions: Mapping[int, Position]
) -> str | None:
    """Return why the log's order does not explain a history, or None if it does.

    `positions` says where each operation took effect, by the line of its invocation.
    """
    unmatched_positions = dict(positions)
    # Each applied operation, after its sort keys: its position, and the line of its invocation.
    ordered = list[tuple[Position, int, Operation]]()
    for operation in operations:
        if operation.invoked in positions:
            position = unmatched_positions.pop(operation.invoked)
            ordered.append((position, operation.invoked, operation))
        elif operation.known:  # the client saw its outcome
            return f"{_describe(operation)} was acknowledged, but never applied"
    if unmatched_positions:  # `operations` omits those that were reported as failed
        line = next(iter(unmatched_positions))
        slot, _ = unmatched_positions[line]
        return f"the operation of line {line} was reported as failed, but applied in slot {slot}"
    states: dict[object, State] = {}  # by partition of the model, such as a key
    last_invoked: Operation | None = None  # of the operations checked so far
    # In log order, check each operation against real time, and then against the model.
    for (slot, _), _, operation in sorted(ordered):
        if last_invoked is None or operation.invoked > last_invoked.invoked:
            last_invoked = operation
        elif operation.due < last_invoked.invoked:  # it returned before that one began
            return (
                f"{_describe(operation)} took effect after {_describe(last_invoked)}, a later call"
            )
        partition = model.partition(operation)
        before = states.get(partition, model.initial)
        after = model.step(before, operation)
        if after is not Hint.IMPOSSIBLE:
            states[partition] = after
        elif operation.known:  # an unknown outcome may be a no-op, such as a failed cas
            return f"{_describe(operation)} is impossible in slot {slot}: the state is {before!r}"
    return None


def _position(request: PendingOperation, applied: Positions) -> Position | None:
    if request.session is not None:
        return applied.get((request.session.id, request.sequence))
    if not isinstance(request.reply, Answered):
        return None
    outcome = request.reply.outcome  # see `WatchedReplica.query`
    commands_run = 0 if outcome.session is None else outcome.session.place
    return outcome.sequence, commands_run - 0.5


def _describe(operation: Operation) -> str:
    call = f"{operation.f} {operation.key} {operation.input!s:.20} -> {operation.output!s:.20}"
    return f"{call} (lines {operation.invoked} to {operation.returned})"
