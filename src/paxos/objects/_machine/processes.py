"""Records which process holds each lock. This is for operators, and never affects locking."""

from paxos.objects._machine.leases import QUEUE, LeaseStore
from paxos.objects._machine.state import query_since, size_of
from paxos.objects.records import Contender, LockInfo, QueuedClaim
from paxos.state_machine.application import command


class ProcessStore(LeaseStore):
    """Adds the host and process ID of each lease, and the list of locks."""

    @command(since=3)
    def identify(self, lease: int, host: str, pid: int) -> None:
        """Record the process that owns a lease.

        This is separate from `open_lease`, so that locks also work before version 3 is active.
        """
        if lease in self.leases:
            self.leases[lease].process = host, pid

    @query_since(3)
    def lock_page(self, end: int | None) -> tuple[int, list[LockInfo]]:
        """Return the cursor for the next call, and one page of locks.

        Start with `end=None`, and stop when the cursor is 0. Pages run backward, as in `page`.
        """
        end, names = self._names_before(end, self.locks)
        page = self._page(map(self._described, names))
        return end - len(page), [lock for lock in page if not lock.name.startswith(QUEUE)]

    def _described(self, name: str) -> tuple[int, LockInfo]:
        """Return the size and the description of a lock, with as many claims as fit into a page."""
        line = self.locks[name]
        contenders = map(self._contender, line)
        claims = self._page((_size(claim), claim) for claim in contenders)
        holders = [claim for claim in claims if claim.token]
        waiters = [claim for claim in claims if not claim.token]
        size = len(name) + sum(map(_size, claims))
        return size, LockInfo(name, line[0].kind, holders, waiters)

    def _contender(self, claim: QueuedClaim) -> Contender:
        host, pid = self.leases[claim.lease].process or (None, None)
        is_exclusive = claim.limit == 1
        return Contender(
            claim.lease, claim.number, claim.note, claim.token, is_exclusive, host, pid
        )


def _size(claim: Contender) -> int:
    return size_of(claim.note + (claim.host or ""), None, None)
