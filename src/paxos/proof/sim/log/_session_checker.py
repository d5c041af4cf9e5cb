"""Compares each outcome with a reference model of sessions, to find bugs that all replicas have."""

from dataclasses import dataclass, field

from msgspec.structs import replace

from paxos.codec._decision import MAX_VALUE_BYTES
from paxos.log.entries import Commands
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.commands import Applied
from paxos.state_machine._calls.sessions import (
    ANSWER_OVERHEAD,
    WHOLE_RESULTS,
    ActivateVersion,
    ClientRequest,
    CloseSession,
    OpenSession,
    Outcome,
    SessionID,
    SessionLimits,
    Verdict,
    answered,
    decode_requests,
    without_answer,
)
from paxos.state_machine._levels import LEVEL_2, switch_version

NOT_APPLIED = (Verdict.SESSION_EXPIRED, Verdict.FORGOTTEN, Verdict.TOO_FAR_AHEAD)
"""The verdicts of a command that its session did not pass to the state machine."""


@dataclass
class _Session:
    """What the log must remember about one client."""

    opened_by: int
    acknowledged_below: int = 0
    results: dict[int, Outcome] = field(default_factory=dict[int, Outcome])

    @property
    def size(self) -> int:
        return sum(len(result.answer) + ANSWER_OVERHEAD for result in self.results.values())

    def acknowledge(self, below: int) -> None:
        self.acknowledged_below = max(self.acknowledged_below, below)
        self.results = {number: each for number, each in self.results.items() if number >= below}


class SessionChecker:
    """Checks the first node that applies each slot. `Ledger` compares the others with it."""

    def __init__(self, limits: SessionLimits, verdicts: Verdicts) -> None:
        self._limits = limits
        self._verdicts = verdicts
        self._next_slot = 0
        self._has_switched = False
        self._used_ids: set[SessionID] = set()
        self._sessions: dict[SessionID, _Session] = {}
        """The open sessions, least recently used first."""

    def on_applied(self, applied: Applied) -> None:
        if applied.slot != applied.expected or applied.slot != self._next_slot:
            return
        self._next_slot += 1
        if not isinstance(applied.entry, Commands):
            return
        requests = decode_requests(applied.entry.commands)
        for request, outcome in zip(requests, applied.outcomes, strict=False):
            if not self._follow(request, outcome):
                result = f"{request!r:.120} has the outcome {outcome!r:.160}"
                sentence = f"in slot {applied.slot}, {result}, which its session does not explain"
                self._verdicts.report("exactly-once", sentence)
            self._evict()

    def _follow(self, request: object, outcome: Outcome) -> bool:
        """Apply a request to the model, and return whether its outcome is correct."""
        match request:
            case OpenSession(number):
                return self._open(number, outcome)
            case CloseSession(session_id):
                was_open = self._sessions.pop(session_id, None) is not None
                return outcome.verdict is (Verdict.CLOSED if was_open else Verdict.SESSION_EXPIRED)
            case ClientRequest(session_id, sequence) if session_id is not None:
                is_own_outcome = (outcome.session, outcome.sequence) == (session_id, sequence)
                return is_own_outcome and self._apply(session_id, request, outcome)
            case ActivateVersion(version):
                self._has_switched |= version == switch_version(LEVEL_2)
                return True
            case _:
                return True

    def _open(self, number: int, outcome: Outcome) -> bool:
        for session_id, session in self._sessions.items():
            if session.opened_by == number:
                self._touch(session_id)
                return outcome.session == session_id
        if outcome.session is None or outcome.session in self._used_ids:
            return False
        self._used_ids.add(outcome.session)
        self._sessions[outcome.session] = _Session(number)
        return True

    def _apply(self, session_id: SessionID, request: ClientRequest, outcome: Outcome) -> bool:
        if session_id not in self._sessions:
            return outcome.verdict is Verdict.SESSION_EXPIRED
        session = self._touch(session_id)
        session.acknowledge(request.acknowledged_below)
        sequence = request.sequence
        if sequence < session.acknowledged_below:
            return outcome.verdict is Verdict.FORGOTTEN
        if sequence in session.results:
            return outcome == replace(session.results[sequence], repeated=True)
        if sequence >= session.acknowledged_below + self._window_of(session):
            return outcome.verdict is Verdict.TOO_FAR_AHEAD
        session.results[sequence] = self._as_cached(outcome)
        return not outcome.repeated and outcome.verdict not in NOT_APPLIED

    def _as_cached(self, outcome: Outcome) -> Outcome:
        """Replace a result that is too large with the notice that a duplicate gets."""
        if outcome.verdict is not Verdict.ANSWERED:
            return outcome
        result = outcome.answer
        limits = WHOLE_RESULTS if self._has_switched else self._limits
        return answered(outcome.session, outcome.sequence, lambda _: result, b"", limits)

    def _window_of(self, session: _Session) -> int:
        limits = self._limits
        full_window = limits.window * (limits.answer_bytes + ANSWER_OVERHEAD)
        share = max(limits.kept_bytes // 4, full_window)
        if self._has_switched and session.size > share:
            return min(limits.window, max(1, share // MAX_VALUE_BYTES))
        return limits.window

    def _touch(self, session_id: SessionID) -> _Session:
        """Mark a session as the most recently used, and return it."""
        session = self._sessions.pop(session_id)
        self._sessions[session_id] = session
        return session

    def _evict(self) -> None:
        if self._has_switched and self._size > self._limits.kept_bytes:
            self._drop_large_results()
        while len(self._sessions) > 1 and self._exceeds_limits():
            oldest = next(iter(self._sessions))
            del self._sessions[oldest]

    def _drop_large_results(self) -> None:
        """Drop the oldest ones until the rest fit in half of the cache."""
        small = max(self._limits.answer_bytes, ANSWER_OVERHEAD)
        large = [
            (session, result)
            for session in self._sessions.values()
            for result in session.results.values()
            if result.verdict is Verdict.ANSWERED and len(result.answer) > small
        ]
        while sum(len(result.answer) for _, result in large) > self._limits.kept_bytes // 2:
            session, result = large.pop(0)
            session.results[result.sequence] = without_answer(result)

    def _exceeds_limits(self) -> bool:
        return len(self._sessions) > self._limits.sessions or self._size > self._limits.kept_bytes

    @property
    def _size(self) -> int:
        return sum(session.size for session in self._sessions.values())
