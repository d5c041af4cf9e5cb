"""Compares each outcome with a reference model of sessions, to find bugs that all replicas have."""

from dataclasses import dataclass, field

from msgspec.structs import replace

from paxos.log.entries import Commands
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.commands import Applied
from paxos.state_machine._calls.sessions import (
    ANSWER_OVERHEAD,
    ClientRequest,
    CloseSession,
    OpenSession,
    Outcome,
    SessionID,
    SessionLimits,
    Verdict,
    answered,
    decode_requests,
)

NOT_APPLIED = (Verdict.SESSION_EXPIRED, Verdict.FORGOTTEN, Verdict.TOO_FAR_AHEAD)
"""The verdicts of a command that its session did not pass to the state machine."""


@dataclass
class _Session:
    """What the log must remember about one client."""

    opened_by: int
    acknowledged_below: int = 0
    results: dict[int, Outcome] = field(default_factory=dict[int, Outcome])

    def acknowledge(self, below: int) -> None:
        self.acknowledged_below = max(self.acknowledged_below, below)
        self.results = {number: each for number, each in self.results.items() if number >= below}


class SessionChecker:
    """Checks the first node that applies each slot. `Ledger` compares the others with it."""

    def __init__(self, limits: SessionLimits, verdicts: Verdicts) -> None:
        self._limits = limits
        self._verdicts = verdicts
        self._next_slot = 0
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
        if sequence >= session.acknowledged_below + self._limits.window:
            return outcome.verdict is Verdict.TOO_FAR_AHEAD
        session.results[sequence] = self._as_cached(outcome)
        return not outcome.repeated and outcome.verdict not in NOT_APPLIED

    def _as_cached(self, outcome: Outcome) -> Outcome:
        """Replace a result that is too large with the notice that a duplicate gets."""
        if outcome.verdict is not Verdict.ANSWERED:
            return outcome
        result = outcome.answer
        return answered(outcome.session, outcome.sequence, lambda _: result, b"", self._limits)

    def _touch(self, session_id: SessionID) -> _Session:
        """Mark a session as the most recently used, and return it."""
        session = self._sessions.pop(session_id)
        self._sessions[session_id] = session
        return session

    def _evict(self) -> None:
        while len(self._sessions) > 1 and self._exceeds_limits():
            oldest = next(iter(self._sessions))
            del self._sessions[oldest]

    def _exceeds_limits(self) -> bool:
        results = [each for session in self._sessions.values() for each in session.results.values()]
        size = sum(len(result.answer) + ANSWER_OVERHEAD for result in results)
        return len(self._sessions) > self._limits.sessions or size > self._limits.kept_bytes
