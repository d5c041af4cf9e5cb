# ruff: noqa: D102 - the class docstring describes each mutant
"""Mutants that each break one lock rule in the client, the node or the replicated state.

The rules are described in the Markdown file of the same name.
"""

from typing import Any

from paxos.heartbeat import NEVER
from paxos.objects._client.fences import Fence, FencedWrite, Fencing, Scope
from paxos.objects._leases.ephemeral_keys import Ephemeral, EphemeralKeys
from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._leases.pending_call import PendingCall
from paxos.objects._machine.ephemeral import EphemeralStore
from paxos.objects._machine.history import HistoryStore
from paxos.objects._machine.keys import KeyStore
from paxos.objects._machine.locks import LockStore
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.many_keys import ManyKeys
from paxos.objects._machine.state import BULK_WRITES, Wait
from paxos.objects._machine.structs import QueuedClaim, RawChange, Stored, Taken
from paxos.objects._machine.timers import TimerStore
from paxos.objects._machine.transactions import PlainWrite, Reads, TransactionStore
from paxos.objects._node.ticking import Ticker
from paxos.state_machine._classes.application import Call, command, query
from paxos.state_machine._fenced_calls import Fences


class HoldsUntilNotified(LeaseClient):
    """Assumes that it holds its locks until the log reports them lost."""

    def _extend(self, sent_at: float) -> None:
        super()._extend(sent_at)
        self.good_until = NEVER


class StartsLeaseAtReply(LeaseClient):
    """Measures a lease from the reply to its renewal, not from the request."""

    def _renew(self, now: float) -> PendingCall:
        order = super()._renew(now)

        def answered(answer: Any, received_at: float) -> None:
            before = self.good_until
            order.answered(answer, received_at)
            if self.good_until != before:
                self._extend(received_at)

        return PendingCall(order.call, answered, order.failed)


class IgnoresEarlierTicks(Ticker):
    """Ignores earlier ticks, its own and those of other nodes, when it measures elapsed time."""

    def elapsed(self, objects: Objects, now: float) -> int:
        if self._seen >= 0:
            self._seen = objects.now
        return super().elapsed(objects, now)


class NeverTicks(Ticker):
    """Never advances log time."""

    def due(self, objects: Objects, now: float) -> Call[Any] | None:
        return None


class CountsTheWholeFirstTick(Objects):
    """Measures a TTL or a renewed lease from the tick before it was set."""

    @command(since=3)
    def elapse(self: TimerStore, seen: int, passed: int, timers_set: int) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride] - only `self` differs
        is_next = TimerStore.elapse.function(self, seen, 1, timers_set)
        return is_next and TimerStore.elapse.function(self, seen + 1, passed - 1, timers_set)


class CountsEveryTick(Objects):
    """Applies a tick even if another tick has already advanced from the same log time."""

    @command(since=3)
    def elapse(self: TimerStore, seen: int, passed: int, timers_set: int) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride] - only `self` differs
        return TimerStore.elapse.function(self, self.now, passed, timers_set)

    @command(since=4)
    def elapse_after(
        self: TimerStore, seen: int, passed: int, timers_set: int, waits: list[Wait]
    ) -> bool:
        return TimerStore.elapse_after.function(self, self.now, passed, timers_set, waits)


class StartsUnseenTimers(Objects):
    """Lets a tick start the timers that were set while it was in flight."""

    @command(since=3)
    def elapse(self: TimerStore, seen: int, passed: int, timers_set: int) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride] - only `self` differs
        is_next = TimerStore.elapse.function(self, seen, passed, self.timers_set)
        self.last_tick = (seen, passed, timers_set) if is_next else self.last_tick
        return is_next


class KeepsOldTTLs(Objects):
    """Leaves the TTL of a key in force when the key is overwritten."""

    def _set(self, stored: Stored, name: str, key: bytes, value: bytes | None) -> None:
        self._write(stored, name, key, value)


class ReusesFencingToken(Objects):
    """Gives the same fencing token to the next holder."""

    def _grant(self, lock: str) -> None:
        self.token = 0
        super()._grant(lock)


class GrantsAPermitTooMany(Objects):
    """Does not count the new holder against the limit of a semaphore."""

    def _has_room(self, line: list[QueuedClaim], holders: int) -> bool:
        return super()._has_room(line, holders) or holders == line[0].limit > 1


class LetsReadersJoinAWriter(Objects):
    """Checks only the waiter's limit on holders, and not the limits of the current holders."""

    def _has_room(self, line: list[QueuedClaim], holders: int) -> bool:
        return holders < line[holders].limit


class AcceptsStaleTokens(Objects):
    """Applies a write from a client that has lost the lock."""

    @command
    def guarded(self: LockStore, lock: str, token: int, call: bytes) -> bytes:
        return self.apply(call)


class ChecksOneFence(Objects):
    """Applies a write from nested blocks while the first of their locks is held."""

    def check_fences(self, fences: Fences) -> None:
        super().check_fences(fences[:1])


class WaitsToNoticeALoss(Fencing):
    """Fences a write from outside any block only once it knows that a generator's lock is lost."""

    def _held_open(self) -> list[Fence]:
        return [fence for fence in super()._held_open() if fence.is_lost]


class ReplacesAnyEndedBlock(Fencing):
    """Frees the code that outlives a lost block as soon as it takes any lock."""

    def _replaces(self, new: Fence, scope: Scope) -> bool:
        return scope.is_left or super()._replaces(new, scope)


class KeepsEveryLostGrant(Fencing):
    """Fences code with a lost lock even after it has taken that lock again."""

    def _replaces(self, new: Fence, scope: Scope) -> bool:
        return False


class _WriteThatBlamesReleases(FencedWrite):
    def _record_rejection(self, fence: Fence) -> None:
        fence.record_loss()


class TakesReleasesForLosses(Fencing):
    """Fails a write that the ordinary release of one of its locks has overtaken."""

    write_class = _WriteThatBlamesReleases


class KeepsEphemeralKeys(Objects):
    """Forgets which lease owns a key."""

    @command(since=2)
    def put_under(
        self: EphemeralStore,
        name: str,
        kind: str,
        key: bytes,
        value: bytes,
        lease: int,
        earlier: list[int],
    ) -> bool | None:
        KeyStore.put.function(self, name, kind, key, value)
        return lease in self.leases or None


class _KeysWithoutRestores(EphemeralKeys):
    def _may_restore(self, ephemeral: Ephemeral) -> bool:
        return False


class SetsKeysOnce(LeaseClient):
    """Does not restore its ephemeral keys after its lease expires."""

    keys_class = _KeysWithoutRestores


class HidesGaps(Objects):
    """Sends a watcher the retained changes without reporting that earlier ones are gone."""

    @query
    def since(
        self: HistoryStore, name: str, kind: str, number: int, prefix: bytes = b""
    ) -> list[RawChange] | None:
        return HistoryStore.since.function(self, name, kind, max(number, self._dropped), prefix)


class LosesTakenItems(Objects):
    """Does not put an item back in its queue when the consumer crashes."""

    def _put_back(self, taken: Taken) -> None:
        pass


class NeverBacksOff(Objects):
    """Returns an item to the front of its queue, however often it has failed."""

    def _return_unfinished(self, taken: Taken) -> None:
        self._put_back(taken)


class CommitsBlindly(Objects):
    """Applies the writes of a transaction although its reads are outdated."""

    @command(since=3)
    def transact(self: TransactionStore, reads: Reads, writes: list[bytes]) -> bool:
        return TransactionStore.transact.function(self, {}, writes)


class CommitsPlainWritesBlindly(Objects):
    """Checks only the types of the objects if a transaction has only plain writes."""

    @command(since=BULK_WRITES)
    def transact_plain(self: TransactionStore, reads: Reads, writes: list[PlainWrite]) -> bool:
        only_types: Reads = {name: (kind, {}) for name, (kind, _) in reads.items()}
        return TransactionStore.transact_plain.function(self, only_types, writes)


class CommitsWriteByWrite(Objects):
    """Validates before each write of a transaction, and keeps the earlier ones on a conflict."""

    @command(since=3)
    def transact(self: TransactionStore, reads: Reads, writes: list[bytes]) -> bool:
        return all(TransactionStore.transact.function(self, reads, [write]) for write in writes)


class TrustsReadOnlyTransactions(Objects):
    """Validates only the transactions that write."""

    def query(self, query: bytes) -> bytes:
        is_validation = query[1:].startswith(Objects.is_current.encoded_name)
        return super().query(Objects.is_current.call({}).payload if is_validation else query)


class HidesChangesBetweenPages(Objects):
    """Answers each page as if the object had not changed since the previous one."""

    @query
    def values_since(
        self: ManyKeys, name: str, kind: str, keys: list[bytes], number: int
    ) -> tuple[int | None, list[bytes | None]] | None:
        return number, self.get_many(name, kind, keys)
