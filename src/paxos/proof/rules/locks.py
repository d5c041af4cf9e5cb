# ruff: noqa: D102 - what a method of a mutant does wrong, its class says
"""Locks that each break one rule: on the side of a program, of a node, or in the replicated state.

The Markdown file of the same name has the rules.
"""

from __future__ import annotations

from typing import Any

from paxos.heartbeat import NEVER
from paxos.objects._machine.leases import LeaseStore
from paxos.objects._machine.store import ObjectStore
from paxos.objects.lease_client import Holder, Order
from paxos.objects.machine import Objects
from paxos.objects.records import RawChange, Taken
from paxos.objects.ticking import Ticker
from paxos.state_machine.application import Call, command, query


class HoldsUntilItIsTold(Holder):
    """Believes in its locks until the log says that they are lost."""

    def _extend(self, sent_at: float) -> None:
        super()._extend(sent_at)
        self.good_until = NEVER


class CountsFromTheAnswer(Holder):
    """Takes a lease to be as young as the answer to its renewal."""

    def _renew(self, now: float) -> Order:
        order = super()._renew(now)

        def answered(answer: Any, heard_at: float) -> None:
            before = self.good_until
            order.answered(answer, heard_at)
            if self.good_until != before:
                self._extend(heard_at)

        return Order(order.call, answered, order.failed)


class CountsSinceItsStart(Ticker):
    """Does not notice that time has passed in the log, by its own ticks or those of others."""

    def due(self, objects: Objects, now: float) -> Call[None] | None:
        if self._seen >= 0:
            self._seen = objects.now
        return super().due(objects, now)


class NeverTicks(Ticker):
    """Lets no time pass in the log."""

    def due(self, objects: Objects, now: float) -> Call[None] | None:
        return None


class CountsTheWholeFirstTick(Objects):
    """Takes a renewed lease to be as old as the tick before it."""

    @command
    def tick(self: LeaseStore, seen: int, passed: int) -> None:
        for lease in self.leases.values():
            if lease.ends is None:
                lease.ends = self.now + lease.length
        LeaseStore.tick.function(self, seen, passed)


class CountsEveryTick(Objects):
    """Lets time pass although another tick has done so for the same moment."""

    @command
    def tick(self: LeaseStore, seen: int, passed: int) -> None:
        LeaseStore.tick.function(self, self.now, passed)


class GrantsOneTokenForAll(Objects):
    """Gives the same token to the next holder."""

    def _grant(self, lock: str) -> None:
        self.token = 0
        super()._grant(lock)


class HeedsOldTokens(Objects):
    """Carries out a write whose program has lost the lock."""

    @command
    def guarded(self: LeaseStore, lock: str, token: int, call: bytes) -> bytes:
        return self.apply(call)


class KeepsEphemeralKeys(Objects):
    """Forgets which lease owns a key."""

    @command(since=2)
    def put_under(
        self: LeaseStore,
        name: str,
        kind: str,
        key: bytes,
        value: bytes,
        lease: int,
        earlier: list[int],
    ) -> bool | None:
        ObjectStore.put.function(self, name, kind, key, value)
        return lease in self.leases or None


class SetsKeysOnce(Holder):
    """Gives up its ephemeral keys with its lease."""

    def _end_lease(self) -> None:
        super()._end_lease()
        self._keys.clear()


class HidesGaps(Objects):
    """Answers a watcher with the changes that are still kept, although some are gone."""

    @query
    def since(self: ObjectStore, name: str, kind: str, number: int) -> list[RawChange] | None:
        return ObjectStore.since.function(
            self, name, kind, max(number, self.last - len(self.changes))
        )


class LosesTakenItems(Objects):
    """Takes an item out of its queue for good, whoever dies."""

    def _put_back(self, taken: Taken) -> None:
        pass
