"""Checks the evidence for a seal, because a simulated class converts alike on all nodes anyway."""

from typing import Any, cast

from paxos._wire.peers import ConversionReport
from paxos.log.entries import Commands
from paxos.log.messages import AcceptIn
from paxos.proof.scenario import trace
from paxos.proof.scenario.log_checker import Witness
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.cluster import Stage
from paxos.proof.sim.log.nodes import store_of
from paxos.state_machine._calls.sessions import Seal, decode_requests
from paxos.state_machine._once.recorded import recorded_of


class SealChecker:
    """Follows the digests that nodes report, up to the first proposal of a seal."""

    def __init__(self, stage: Stage, witness: Witness, verdicts: Verdicts) -> None:
        self._stage = stage
        self._witness = witness
        self._verdicts = verdicts
        self._saved: set[str] = set()
        self._is_proposed = False

    def on_left(self, left: trace.Left) -> None:
        node_id = left.envelope.sender.node_id
        message = cast("AcceptIn[bytes] | ConversionReport | None", left.envelope.message)
        if isinstance(message, ConversionReport) and message.digest:
            self._check_saved(node_id)
        elif isinstance(message, AcceptIn) and not self._is_proposed:
            entry = message.proposal.value
            commands = entry.commands if isinstance(entry, Commands) else ()
            if any(isinstance(request, Seal) for request in decode_requests(commands)):
                self._check_seal(node_id)

    def _has_saved(self, node_id: str) -> bool:
        memory = store_of(self._stage.servers[node_id])
        machine: Any = memory.replica.machine
        recorded = recorded_of(machine)
        snapshot = memory.archive.store.snapshot
        if recorded is None or recorded.conversion is None or snapshot is None:
            return False
        return snapshot.chosen_below > recorded.conversion.slot

    def _check_saved(self, node_id: str) -> None:
        if self._has_saved(node_id):
            self._saved.add(node_id)
        else:
            sentence = f"{node_id} reports the digest of a conversion that it has not saved"
            self._verdicts.report("seals-are-earned", sentence)

    def _check_seal(self, leader: str) -> None:
        self._is_proposed = True
        self._verdicts.reach("seals-are-earned")
        if self._has_saved(leader):
            self._saved.add(leader)
        for _, configuration in self._witness.configurations.steps:
            quorums = configuration.quorums
            if quorums.has_phase1(self._saved) and quorums.has_phase2(self._saved):
                return
        sentence = f"{leader} proposes a seal, but only {sorted(self._saved)} have saved"
        self._verdicts.report("seals-are-earned", sentence)
