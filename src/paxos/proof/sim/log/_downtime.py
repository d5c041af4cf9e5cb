"""Keys with short and long TTLs, through downtimes of up to months, and wrong wall clocks.

A long downtime is simulated as a suspension of all hosts: the time of day moves on, but no
monotonic clock does.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from math import inf

from paxos.objects._machine.machine import Objects
from paxos.proof.sim.log.activity import Activity, entries_of
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.clients import operation_of
from paxos.proof.sim.log.commands import SetWallClock
from paxos.proof.sim.log.locks import ClockObserver
from paxos.proof.sim.log.plan import LogPlan
from paxos.proof.sim.log.programs import Program

TOKENS = "tokens", "dict[bytes, bytes]"

START = 1.8e9
DAY = 86_400.0
TTLS = (0.5, 5.0, 600.0, 2 * DAY, 20 * DAY, 400 * DAY)
DOWNTIMES = (3.0, 12.0, 3600.0, 3 * DAY, 30 * DAY)
ERRORS = (5.0, -5.0, 3600.0, -3600.0, 3 * DAY, 30 * DAY, -30 * DAY)

MAX_LATENESS = 2.0
"""Seconds for which a key may outlive its TTL, if all clocks are right and known."""


class _Trouble(Enum):
    DOWNTIME = auto()
    DOWNTIME_AND_ONE_WRONG_CLOCK = auto()
    ALL_CLOCKS_FAR_AHEAD = auto()


@dataclass
class _Token:
    ttl: float
    sent_at: float
    expires_by: float = inf
    is_stored: bool = False


class Downtime(Activity, ClockObserver):
    """Checks that no key is lost before its TTL has passed, and that none is read long after it."""

    claim = "keys-expire"

    def set_up(self) -> None:
        self._tokens: dict[bytes, _Token] = {}
        self._trouble = self.rng.choice(list(_Trouble))
        self._downtime = 0.0
        self._common_error = 0.0
        self._errors: dict[str, float] = {}
        """The further errors of single nodes."""

        self._hidden: list[str] = []
        self._confirmed_at = -inf

    def disturb(self, set_clock: Callable[[SetWallClock], None], plan: LogPlan) -> None:
        """Give the nodes wall clocks, and schedule their faults."""
        self._set_clock = set_clock
        self._node_ids = plan.cluster.node_ids
        self._members = plan.cluster.members
        self._set_clocks()
        for _ in range(self.rng.randint(4, 24)):
            self.time.put_in(self.rng.uniform(0.0, plan.lasts), self._strike)
        self.time.put_in(plan.lasts, self._correct_clocks)

    def _now(self) -> float:
        return START + self.time.now + self._downtime

    def _strike(self) -> None:
        if self._trouble is _Trouble.ALL_CLOCKS_FAR_AHEAD:
            self._common_error = 0.0 if self._common_error else 30 * DAY
        elif self._trouble is _Trouble.DOWNTIME or self.rng.random() < 0.3:
            self._downtime += self.rng.choice(DOWNTIMES)
        else:
            self._errors = {self.rng.choice(self._members): self.rng.choice(ERRORS)}
            self._hidden = self.rng.sample(self._node_ids, self.rng.randint(0, 1))
        self._set_clocks()

    def _correct_clocks(self) -> None:
        self._common_error = 0.0
        self._errors.clear()
        self._hidden.clear()
        self._set_clocks()

    def _set_clocks(self) -> None:
        common = START + self._downtime + self._common_error
        for node_id in self._node_ids:
            own = common + self._errors.get(node_id, 0.0)
            to_peers = "hidden" if node_id in self._hidden else "shown"
            self._set_clock(SetWallClock(node_id, own, common, to_peers))

    def act(self, program: Program) -> None:
        """Set a new key, or confirm a gap that is real."""
        draw = self.rng.random()
        if draw < 0.5:
            key = self.rng.randbytes(6).hex().encode()
            ttl = self.rng.choice(TTLS)
            self._tokens[key] = _Token(ttl, sent_at=self._now())
            call = Objects.put_for.call(*TOKENS, key, b"value", int(ttl * 1000))
            program.line.begin(operation_of(call))
        elif draw < 0.52:
            self._confirm(program)

    def _confirm(self, program: Program) -> None:
        if self._trouble is not _Trouble.ALL_CLOCKS_FAR_AHEAD:
            self._confirmed_at = self.time.now
            program.line.begin(operation_of(Objects.confirm_gap.call()))

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check each key against its TTL."""
        for call in calls:
            if call.name == Objects.put_for.name and call.arguments[0] == TOKENS[0]:
                self._record_write(self._tokens[call.arguments[2]], objects)
        entries = entries_of(objects, TOKENS[0])
        hidden = {key for held in objects.held_timers.values() for _, _, key in held}
        for key, token in list(self._tokens.items()):
            if token.is_stored and key not in entries and key not in hidden:
                self._check_age(key, self._tokens.pop(key))
            elif key in entries:
                self._check_read(key, token, objects)

    def _record_write(self, token: _Token, objects: Objects) -> None:
        token.is_stored = True
        if self._trouble is _Trouble.DOWNTIME and objects.clock_reading is not None:
            token.expires_by = self._now() + token.ttl + MAX_LATENESS

    def _check_age(self, key: bytes, token: _Token) -> None:
        self.verdicts.reach(self.claim)
        age = self._now() - token.sent_at
        if age < token.ttl / self._fastest:
            sentence = f"{key!r} has a TTL of {token.ttl} s, but lived {age:.3f} s"
            self.verdicts.report(self.claim, sentence)

    def _check_read(self, key: bytes, token: _Token, objects: Objects) -> None:
        if objects.clock_reading is None or self._fastest == inf:
            return
        late = objects.clock_reading[0] / 1000 - token.expires_by
        if late > 0 and objects.get(*TOKENS, key) is not None:
            sentence = f"{key!r} is read {late + MAX_LATENESS:.3f} s after the end of its TTL"
            self.verdicts.report(self.claim, sentence)

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Check that each gap ends, by a correction or a confirmation."""
        if not objects.held_timers:
            return None
        if self.time.now > self._confirmed_at + 1:
            self._confirm(program)
        return "timers are still held"
