"""Clients that compete for a lock while clocks drift, clients pause and calls are lost."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import count
from typing import Any

from paxos.objects._leases.lease_client import MARGIN, LeaseClient, LockRequest, PendingCall
from paxos.objects._machine.machine import Objects
from paxos.objects._node.ticking import Ticker

LENGTH = 3.0
"""The lease duration in seconds."""


@dataclass(eq=False)
class Program:
    """One client: its clock, its holder, and its lock request."""

    holder: LeaseClient
    rate: float
    offset: float
    paused_until: float = 0.0
    wanted: LockRequest | None = None
    leave_at: float = 0.0

    def clock(self, now: float) -> float:
        return now * self.rate + self.offset

    def believes(self, now: float) -> bool:
        """Whether the client considers the lock held now, even if it is paused."""
        wanted = self.wanted
        return (
            wanted is not None
            and wanted.fencing_token > 0
            and self.clock(now) < self.holder.good_until
        )


@dataclass
class Contest:
    """The whole simulation, in true time."""

    seed: int
    node_rates: tuple[float, float] = (1.0, MARGIN)
    """The slowest and the fastest clock of a node. Programs have 1.0 to 1.01."""

    trouble: float = 0.15
    """The probability that a call or its reply is lost, and that a client pauses."""

    now: float = 0.0
    grants: dict[int, Program] = field(default_factory=dict[int, Program])
    has_ended: bool = False
    meetings: int = 0
    """How often two clients considered the lock held at the same time."""

    def __post_init__(self) -> None:
        self.draw = random.Random(self.seed)
        self.log = Objects()
        self.log.active_version = Objects.version
        self.events: list[tuple[float, int, Callable[[], None]]] = []
        self.numbers = count()
        self.programs = [
            Program(
                LeaseClient(LENGTH, self.draw),
                self.draw.uniform(1.0, 1.01),
                self.draw.uniform(0, 99),
            )
            for _ in range(4)
        ]
        for program in self.programs:
            self.after(0.0, lambda program=program: self.turn(program))
        for _ in range(2):  # an old leader does not know of the new one
            self.tick(Ticker(), self.draw.uniform(*self.node_rates))

    def end(self) -> None:
        """Stop all requests for the lock, and all faults."""
        self.trouble, self.has_ended = 0.0, True

    def after(self, seconds: float, event: Callable[[], None]) -> None:
        heappush(self.events, (self.now + seconds, next(self.numbers), event))

    def run(self, until: float) -> None:
        while self.events[0][0] < until:
            self.now, _, event = heappop(self.events)
            event()
            self.meetings += sum(program.believes(self.now) for program in self.programs) > 1

    def way(self) -> float:
        """Return a message delay, which is usually short."""
        is_slow = self.draw.random() < self.trouble / 3
        return self.draw.uniform(0, 2 * LENGTH) if is_slow else self.draw.expovariate(100)

    def tick(self, ticker: Ticker, rate: float) -> None:
        """Let a node check its up-to-date replica, and send a tick if one is due."""
        call = ticker.due(self.log, self.now * rate)
        if call is not None:

            def arrive() -> None:
                self.log.apply(call.payload)
                ticker.due(self.log, self.now * rate)

            self.after(self.way(), arrive)
        pause = 0.05 if self.draw.random() > self.trouble / 99 else 5.0
        self.after(pause, lambda: self.tick(ticker, rate))

    def turn(self, program: Program) -> None:
        """Run one step of a client, unless it is paused."""
        if self.draw.random() < self.trouble / 50:
            program.paused_until = self.now + self.draw.uniform(0, 2 * LENGTH)
        if self.now >= program.paused_until:
            self.decide(program)
            for order in program.holder.orders(program.clock(self.now)):
                self.send(program, order)
        self.after(0.1, lambda: self.turn(program))

    def decide(self, program: Program) -> None:
        """Request the lock, or give it up after holding or awaiting it for a while."""
        wanted = program.wanted
        if wanted is None:
            if self.draw.random() < 0.05 and not self.has_ended:
                program.wanted = program.holder.want("lock")
                program.leave_at = self.now + self.draw.uniform(0, 3 * LENGTH)
            return
        if (
            wanted.fencing_token
            and self.grants.setdefault(wanted.fencing_token, program) is not program
        ):
            raise AssertionError(f"two programs have token {wanted.fencing_token}")
        if wanted.is_lost or self.now >= program.leave_at or self.has_ended:
            program.holder.give_back(wanted)
            program.wanted = None

    def send(self, program: Program, order: PendingCall) -> None:
        """Lose the call or its reply, or deliver both. An abandoned call may be applied later."""
        lost, timeout = self.draw.random() < self.trouble, self.draw.uniform(0.1, 1.0) * LENGTH
        run = self.log.query if order.call.kind == "query" else self.log.apply

        def arrive() -> None:
            answer = order.call.decode(run(order.call.payload))
            if not lost:
                self.after(self.way(), lambda: self.hear(program, order.answered, answer))

        if not lost or self.draw.random() < 0.7:
            self.after(self.way(), arrive)
        if lost:
            self.after(timeout, lambda: self.hear(program, order.failed))

    def hear(self, program: Program, listener: Callable[..., None], *answer: Any) -> None:
        if self.now < program.paused_until:
            later = program.paused_until - self.now
            self.after(later, lambda: self.hear(program, listener, *answer))
        else:
            listener(*answer, program.clock(self.now))
