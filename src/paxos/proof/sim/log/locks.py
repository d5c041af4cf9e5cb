"""The checker for locks: mutual exclusion, and the fencing of writes from former holders.

A holder uses its own clock to decide when its lock has expired. So a lock may have more holders
than it allows only if some node's clock is faster than that of an earlier holder.
"""

import math
from collections import defaultdict
from typing import Protocol

from paxos.objects._machine.machine import Objects
from paxos.proof.scenario.commands import SetClock
from paxos.proof.scenario.trace import Commanded
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.timeline import Timeline
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._fenced_calls import Fences


class Holding(Protocol):
    """A critical section in a client process, which may have lost its lock."""

    lock: str
    token: int
    limit: int
    """The maximum number of concurrent holders that this holder allows, including itself."""

    rate: float
    """The rate of the process's clock."""

    def is_held(self) -> bool:
        """Whether the process still believes that it holds the lock."""
        ...


class ClockObserver:
    """Tracks the clocks of the nodes, which bound how early a timer may fire."""

    _fastest = 1.0
    """The highest rate that any node's clock has had. A jump counts as infinite."""

    def on_commanded(self, commanded: Commanded) -> None:
        command = commanded.command
        if isinstance(command, SetClock):
            rate = command.rate if command.ahead is None else math.inf
            self._fastest = max(self._fastest, rate)


class LockChecker(ClockObserver):
    """Checks all locks of one run."""

    def __init__(self, time: Timeline, verdicts: Verdicts) -> None:
        self._time = time
        self._verdicts = verdicts
        self._holders_by_lock = defaultdict[str, list[Holding]](list)
        """The processes that acquired each lock, and may still believe that they hold it."""

        self._tokens: dict[int, Holding] = {}
        self._accepted = defaultdict[str, int](int)
        """The highest fencing token that each lock's external resource has seen."""

        self._chosen = defaultdict[str, int](int)
        """For each lock, the highest exclusive token with which the log has accepted a write."""

    def enters(self, holding: Holding) -> None:
        """Check a process that has just acquired a lock: its token, and mutual exclusion."""
        self._time.changes += 1  # makes `run_until` test its condition again
        lock = holding.lock
        token = holding.token
        first_grant = self._tokens.setdefault(token, holding)
        if first_grant is not holding:
            sentence = f"token {token} was granted twice, for {first_grant.lock!r} and {lock!r}"
            self._verdicts.report("tokens-rise", sentence)
        others = [other for other in self._holders_by_lock[lock] if other.is_held()]
        # A process with a slow clock may enter after its lease has expired and others have
        # succeeded it. In that case, only the holders of lower tokens count as its rivals.
        token_bound = math.inf if self._may_rely_on(holding) else token
        reliable = [other for other in others if self._may_rely_on(other)]
        rivals = [other for other in reliable if other.token < token_bound]
        simultaneous = [holding, *rivals]
        # `limit` is how many holders may share the lock. The strictest one applies.
        if len(simultaneous) > min(holder.limit for holder in simultaneous):
            tokens = " and ".join(f"token {holder.token}" for holder in simultaneous)
            self._verdicts.report("locks-exclude", f"{lock!r} is held with {tokens}")
        # For coverage: this is not the first grant of the run, and the lock was free.
        if len(self._tokens) > 1 and not others:
            self._verdicts.reach("locks-exclude")
        self._holders_by_lock[lock] = [*others, holding]

    def writes(self, holding: Holding) -> None:
        """Deliver a write to an external resource that rejects stale fencing tokens.

        The token of a shared holder is checked too, but does not make other tokens stale.
        """
        lock = holding.lock
        token = holding.token
        if token >= self._accepted[lock]:
            if holding.limit == 1:
                self._accepted[lock] = token
            return
        self._verdicts.reach("tokens-rise")
        if holding.is_held() and self._may_rely_on(holding):
            sentence = f"token {token} is rejected as stale while its owner holds {lock!r}"
            self._verdicts.report("tokens-rise", sentence)

    def _may_rely_on(self, holding: Holding) -> bool:
        return holding.rate >= self._fastest

    def applied(self, calls: list[AppliedCall]) -> None:
        """Check the writes in a slot that are guarded by a lock."""
        for call in calls:
            for lock, token in fences_in(call):
                if call.outcome.verdict is not Verdict.ANSWERED:
                    self._verdicts.reach("old-tokens-fail")
                elif token < self._chosen[lock]:
                    sentence = f"a write with token {token} of {lock!r} succeeds after a higher one"
                    self._verdicts.report("old-tokens-fail", sentence)
                elif token not in self._tokens or self._tokens[token].limit == 1:
                    self._chosen[lock] = token


def fences_in(call: AppliedCall) -> Fences:
    """Return the locks on which a command depends, with their tokens."""
    if call.name == Objects.guarded.name:
        lock, token, _ = call.arguments
        return [(lock, token)]
    fences: Fences = call.arguments[0] if call.name == Objects.fenced.name else []
    return fences
