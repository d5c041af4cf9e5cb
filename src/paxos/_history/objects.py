"""How the shared objects behave under earlier versions, so that old entries keep their effect.

`objects/_machine` has only the current rules. `OldVersions` overrides each method that an earlier
version ran differently, or that may meet the state that such a version has left. The constants here
are copies, because they must not follow a change of the current ones.
"""

from typing import TYPE_CHECKING, ClassVar, Final

from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.state_machine._classes.application import TypedStateMachine, command, validates_first

if TYPE_CHECKING:  # the objects import this module
    from paxos.objects._machine.failed_calls import FailedCallStore
    from paxos.objects._machine.lifecycle import Lifecycle
    from paxos.objects._machine.queue_admin import QueueAdminStore
    from paxos.objects._machine.state import ObjectState, Timer
    from paxos.objects._machine.structs import Retry, Stored, Taken
    from paxos.objects._machine.transactions import TransactionStore

    class _Current(Lifecycle, FailedCallStore, QueueAdminStore, TransactionStore): ...

else:
    _Current = TypedStateMachine

KEEPS_REWRITTEN: Final = 1 << 62
"""A flag in a lease ID, which every client sets. Without it, a rewritten key becomes permanent."""

_LONGEST_TICK: Final = 2000
_MAX_DELAY: Final = 1 << 50
_RESOLUTION_OF_3: Final = 100


def check_effects_were_allowed(objects: ObjectState) -> None:
    """Fail a command that used a timer or an outbox before the log had them."""
    if objects.active_version < 6:
        raise MisuseError(
            "Timers and Outbox need version 6 of the objects, which was not "
            "active for this command. In a class that already has a log, mark them with `Since`"
        )


class OldVersions(_Current):
    """The first base class of `Objects`. The order of its effects must never change."""

    _is_inspected_late: ClassVar[bool] = True

    # Commands that no client or leader sends.

    @command
    def tick(self, seen: int, passed: int) -> None:
        """Advance the log time, as `elapse` does from version 3 on."""
        passed = min(passed, _LONGEST_TICK)
        if self.active_version >= 3:  # this tick was in flight during the activation
            self.elapse(seen, passed, self.timers_set)
            return
        if seen != self.now:
            return
        self.now += passed
        expired: list[int] = []
        for number, lease in self.leases.items():
            if lease.ends is None:
                lease.ends = self.now + lease.length
            elif lease.ends <= self.now:
                expired.append(number)
        self._end(*expired)

    @command(since=4)
    def transact_4(
        self, reads: dict[str, tuple[str, dict[bytes, bytes | None]]], writes: list[bytes]
    ) -> bool:
        """Run a transaction whose writes need version 4. Before that, it is refused as a whole."""
        return self.transact(reads, writes)

    # Before version 3, a lease had no timer, its claims no tickets, and its keys no index.

    @validates_first(since=5)
    @command(since=3)
    def elapse(self, seen: int, passed: int, timers_set: int) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride] - only `self` differs
        """At the first tick, give a timer to each lease that was last renewed under version 2."""
        if self.last_tick is None and self._may_advance(seen, passed):
            for number, lease in self.leases.items():
                timer = "lease", str(number), b""
                if timer not in self.starting:
                    time_left = lease.ends - self.now if lease.ends else lease.length
                    self._set_timer(timer, time_left)
        return super().elapse(seen, passed, timers_set)

    def _prolong(self, lease: int) -> None:
        self.leases[lease].ends = None
        if self.active_version >= 3:
            super()._prolong(lease)

    def _issue_ticket(self, lock: str, lease: int, number: int) -> int:
        if self.active_version < 3:
            return 0
        return super()._issue_ticket(lock, lease, number)

    def _own(self, stored: Stored, name: str, key: bytes, lease: int) -> None:
        if self.active_version >= 3:
            super()._own(stored, name, key, lease)
            return
        self.leases[lease].objects[name] = None
        stored.leased[key] = lease

    def _remove_leases(self, leases: tuple[int, ...]) -> None:
        has_unindexed_keys = any(self.leases[lease].objects for lease in leases)
        if self.active_version >= 3 and not has_unindexed_keys:
            super()._remove_leases(leases)
            return
        if self.active_version >= 3:
            self._drop_claims_of(*leases)
        unindexed_keys = self._unindexed_keys(leases)
        for lease in leases:
            self._drop_claims_of(lease)  # before version 3, a later one may get its locks
            names = self.leases[lease].objects
            self._remove_lease(lease)
            for name in names:
                for key in unindexed_keys.get((name, lease), ()):
                    if key in self.objects[name].leased:
                        self._set(self.objects[name], name, key, None)

    def _unindexed_keys(self, leases: tuple[int, ...]) -> dict[tuple[str, int], list[bytes]]:
        """Return the ephemeral keys that `owned` does not index, by object and lease."""
        names: dict[str, None] = {}
        for lease in leases:
            names.update(self.leases[lease].objects)
        keys: dict[tuple[str, int], list[bytes]] = {}
        for name in names:
            if name in self.objects:
                for key, owner in self.objects[name].leased.items():
                    keys.setdefault((name, owner), []).append(key)
        return keys

    # Before version 4, timers were coarser, unbounded, and not indexed by object.

    def _set_timer(self, timer: Timer, delay: int) -> None:
        if self.active_version >= 4:
            super()._set_timer(timer, delay)
            return
        self._cancel_timer(timer)
        self.timers_set += 1
        self.starting[timer] = self.timers_set, delay

    def _bucket_of(self, timer: Timer) -> int:
        deadline = self.deadlines[timer]
        coarse_bucket = deadline - deadline % _RESOLUTION_OF_3 + _RESOLUTION_OF_3
        if self.active_version < 4 or timer in self.buckets.get(coarse_bucket, ()):
            return coarse_bucket
        return super()._bucket_of(timer)

    @validates_first()
    @command(since=3)
    def add_for(self, name: str, kind: str, amount: int, ttl: int) -> int:  # pyright: ignore[reportIncompatibleVariableOverride] - only `self` differs
        """Under version 3, give only a new counter a TTL."""
        if self.active_version < 4 and name in self.objects:
            return self.add(name, kind, amount)
        return super().add_for(name, kind, amount, ttl)

    # What version 4 began to record or to clean up.

    def _record_expiry(self, lease: int) -> None:
        has_unindexed_keys = bool(self.leases[lease].objects)
        if self.active_version >= 4 and not has_unindexed_keys:
            super()._record_expiry(lease)

    def _record_grant_time(self) -> None:
        if self.active_version >= 4:
            super()._record_grant_time()

    def _suspect_jobs_of(self, lease: int) -> None:
        if self.active_version >= 4:
            super()._suspect_jobs_of(lease)

    def _delete_if_unused(self, name: str) -> None:
        if self.active_version >= 4:
            super()._delete_if_unused(name)

    # Version 4 protected only the last retries of suspects. If one failed while its worker lived,
    # it got back the attempt that it had lost in the crash, and so exceeded `max_attempts`.

    def _conflicting_claim(self, taken: Taken, lease: int, retry: Retry | None) -> int | None:
        if self.active_version < 5 and self._find_suspect(taken) is None:
            return None
        return super()._conflicting_claim(taken, lease, retry)

    def _record_last_retry(self, lease: int, number: int) -> None:
        if self.active_version >= 5:
            super()._record_last_retry(lease, number)

    def _record_successor(self, queue: str, lease: int, number: int) -> None:
        if self.active_version >= 5:
            super()._record_successor(queue, lease, number)

    def _record_stop(self, lease: int, number: int) -> None:
        if self.active_version < 5:
            self._restore_attempt(lease, number)
        super()._record_stop(lease, number)

    def _restore_attempt(self, lease: int, number: int) -> None:
        running = self.running_suspects.get(lease, {}).get(number)
        if running is None or not (running.is_last and running.had_neighbors):
            return
        items = self._taken_by(lease)
        taken = items.get(number)
        if taken is not None and taken.retry is not None:  # neither finished nor refunded
            items[number] = replace(taken, attempts=taken.attempts - 1)
            self._suspect(items[number], had_neighbors=False)

    # Before version 5, a lease ended in one step, and items had no marks.

    def _drain(self, leases: tuple[int, ...]) -> tuple[int, ...]:
        if self.active_version < 5:
            return leases
        return super()._drain(leases)

    def _keep_owner(self, stored: Stored, name: str, key: bytes, lease: int) -> None:
        if self.active_version >= 5 and lease & KEEPS_REWRITTEN:
            super()._keep_owner(stored, name, key, lease)

    def _start_marks(self, name: str) -> None:
        if self.active_version >= 5:
            super()._start_marks(name)

    def _mark(self, name: str, number: int, token: int, *, is_delayed: bool = False) -> None:
        if self.active_version >= 5:
            super()._mark(name, number, token, is_delayed=is_delayed)

    # Before version 5, numbers were not kept in range, so a command with extreme ones failed.

    def _may_advance(self, seen: int, passed: int) -> bool:
        if self.active_version < 5:
            return seen == self.now and passed > 0
        return super()._may_advance(seen, passed)

    def _start_countdown(self, timer: Timer, delay: int) -> None:
        if self.active_version >= 5:  # the timer may have been set under version 3
            delay = min(delay, _MAX_DELAY)
        super()._start_countdown(timer, delay)

    def _next_attempt(self, taken: Taken) -> int:
        if self.active_version < 5:
            return taken.attempts + 1
        return super()._next_attempt(taken)

    def _doublings(self, taken: Taken) -> int:
        if self.active_version < 5 and taken.attempts < 1:
            return taken.attempts - 1
        return super()._doublings(taken)

    # Before version 7, neither failed timers nor the leader's own time were kept.

    def keep_failed_call(self, timer: Timer, call: bytes, reason: bytes) -> bool:
        """Keep no timer before version 7."""
        return self.active_version >= 7 and super().keep_failed_call(timer, call, reason)

    # Before version 9, an item without retry options always returned to the front at once.

    def _count_failure(self, taken: Taken, name: str) -> int:
        if self.active_version < 9:
            return 0
        return super()._count_failure(taken, name)
