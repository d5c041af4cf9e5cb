"""The classes that the earlier rows of `BEHAVIORS` run in place of the real ones."""

from functools import lru_cache
from typing import Any

from msgspec.structs import replace

from paxos._engine.events import Client, PeerConnected
from paxos._engine.log_service import LogService
from paxos._engine.peers.gate import PeerGate
from paxos._engine.peers.rules import OTHER_DIRECTORY
from paxos._history.scenario_behavior import Behavior
from paxos._wire import rpc as calls
from paxos._wire.handshakes import LogPeerHandshake
from paxos._wire.peers import DiskReport
from paxos.heartbeat import Heartbeats
from paxos.log.proposer import LogProposer, ProposerStep
from paxos.log.slots import Slots
from paxos.proof.rules.breakage import Breakage, with_mutant
from paxos.proof.rules.connections import peer_rules_without
from paxos.proof.rules.members import PipelinesChanges
from paxos.proof.rules.progress import CountsStalePreVotes
from paxos.proof.sim.log.key_value import KeyValueMachine


class LenientGate(PeerGate):
    """The gate that scenarios without `handshakes` need in order to replay exactly.

    It leaves incarnations to the log, and saves the peers' positions after a refusal too.
    """

    rules = peer_rules_without(*OTHER_DIRECTORY)

    def admit(self, peer: LogPeerHandshake) -> PeerConnected:
        return replace(super().admit(peer), incarnation="")

    def _compare_disks(self, peer: LogPeerHandshake, report: DiskReport) -> None:
        try:
            super()._compare_disks(peer, report)
        finally:
            self.save_when_due()


class LeavesGaps(LogProposer[bytes]):
    """A proposer that fills a gap only with its next proposal."""

    def fill_gaps(self, slots: Slots[bytes]) -> ProposerStep[bytes]:
        return ProposerStep(self, slots)


def with_stand_ins(breakage: Breakage, features: Behavior) -> Breakage:
    """Add a stand-in for each missing feature of the algorithm."""
    if not features.serial_changes:
        breakage = with_mutant(breakage, LogProposer, PipelinesChanges)
    if not features.fills_gaps:
        breakage = with_mutant(breakage, LogProposer, LeavesGaps)
    if not features.fresh_pre_votes:
        breakage = with_mutant(breakage, Heartbeats, CountsStalePreVotes)
    return breakage


class FixedService(LogService[KeyValueMachine]):
    """A service that measures no delays: its election timeout is fixed, and it admits by size."""

    def _measure(self, peer: str, sent_at: float) -> None:
        pass

    def _propose(self, client: Client, call: calls.Submit) -> None:
        if self._requests.waiting >= self._max_waiting:
            self._reply(client, calls.Overloaded(call.number))
        elif self._requests.wait_for(call.request, client, call.number):
            self._proposing.waiting.append(call.request)


@lru_cache
def fixed_service(mutant: Any) -> type[FixedService]:
    """Return the `FixedService` class for this mutant."""
    is_unbroken = mutant is LogService[KeyValueMachine]
    return FixedService if is_unbroken else type("Fixed", (mutant, FixedService), {})
