"""Compares the key-value state with a plain dict, because all replicas may share a mistake."""

from paxos.log.entries import Commands
from paxos.proof.scenario.trace import Values
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.cluster import Stage
from paxos.proof.sim.log.commands import Applied, TookOn
from paxos.proof.sim.log.key_value import RecordMachine, carry_out, decode_ask, is_ask
from paxos.proof.sim.log.nodes import store_of
from paxos.state_machine._calls.sessions import ClientRequest, Outcome, Verdict, decode_request


class StateChecker:
    """Checks the first node that applies each slot. `Ledger` compares the others with it."""

    def __init__(self, stage: Stage, verdicts: Verdicts) -> None:
        self._stage = stage
        self._verdicts = verdicts
        self._next_slot = 0
        self._values: dict[str, str] = {}
        self._last_put = ""

    def on_applied(self, applied: Applied) -> None:
        if not applied.slot == applied.expected == self._next_slot:
            return
        self._next_slot += 1
        if isinstance(applied.entry, Commands):
            for command, outcome in zip(applied.entry.commands, applied.outcomes, strict=False):
                self._follow(command, outcome)
        machine = store_of(self._stage.servers[applied.node_id]).replica.machine
        if machine.values != self._values or not self._has_last_put(machine):
            state = f"the state of {applied.node_id} after slot {applied.slot}"
            self._verdicts.report("same-state", f"{state} is not what the commands produce")

    def _has_last_put(self, machine: object) -> bool:
        return not isinstance(machine, RecordMachine) or machine.newest.text == self._last_put

    def _follow(self, command: bytes, outcome: Outcome) -> None:
        if outcome.repeated or outcome.verdict is not Verdict.ANSWERED:
            return
        request = decode_request(command)
        if not isinstance(request, ClientRequest) or not is_ask(request.command):
            return
        ask = decode_ask(request.command)
        carry_out(self._values, ask)
        operation, key, _, _ = ask
        if operation == "put":
            self._last_put = self._values[key]


class ReplicaComparer:
    """Compares the values of all nodes after each slot, before a write can hide a difference."""

    def __init__(self, stage: Stage, verdicts: Verdicts) -> None:
        self._stage = stage
        self._verdicts = verdicts
        self._values = Values[int, dict[str, str]]()

    def on_state_changed(self, changed: Applied | TookOn) -> None:
        replica = store_of(self._stage.servers[changed.node_id]).replica
        values = dict(replica.machine.values)
        expected = self._values.setdefault(replica.applied_below, values)
        if values != expected:
            state = f"the state of {changed.node_id} below slot {replica.applied_below}"
            self._verdicts.report("same-state", f"{state} is not that of another node")
