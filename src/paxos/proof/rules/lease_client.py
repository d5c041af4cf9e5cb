"""Mutants that each break one rule about the failed calls of a lease.

The Markdown file of the same name has the rules.
"""

from paxos.objects._leases.ephemeral_keys import Ephemeral, EphemeralKeys, KeyWrite
from paxos.objects._leases.lease_client import MAX_RELEASES, LeaseClient
from paxos.objects._leases.lease_requests import Release
from paxos.objects._machine.machine import Objects


class _KeysThatGiveUpEarly(EphemeralKeys):
    def withdraw(self, write: KeyWrite) -> bool:
        return super().withdraw(write) or write.is_in_flight


class DeniesWritesInFlight(LeaseClient):
    """Tells a caller that its write was not applied, although the write is in flight."""

    keys_class = _KeysThatGiveUpEarly


class ReleasesOnce(LeaseClient):
    """Does not repeat a release that has failed."""

    def _retry_release(self, release: Release, now: float) -> None:
        self._end_release(release)


class ClaimsUnderSlowLeases(LeaseClient):
    """Sends its claims under each new lease, however slow that was to open."""

    def _may_send_new_claims(self) -> bool:
        return len(self._releases) < MAX_RELEASES


class _KeysWithoutTurns(EphemeralKeys):
    def _may_restore(self, ephemeral: Ephemeral) -> bool:
        return not ephemeral.is_restoring


class RestoresDuringAWrite(LeaseClient):
    """Restores a key while another write of that key is in flight."""

    keys_class = _KeysWithoutTurns


class RestoresDisplacedKeys(Objects):
    """Restores every key that is missing, even if another write had displaced it."""

    def _remembers(self, lease: int) -> bool:
        return False
