"""Frees the results that are cached for clients which have ended without closing. No I/O.

A client that was merely idle opens a new session, as it does after an eviction.
"""

from typing import Final

from paxos.state_machine._calls.sessions import (
    CachedResults,
    CloseSession,
    Sessions,
    encode_request,
)
from paxos.timing import NEVER

IDLE_TIME: Final = 30.0
"""Seconds without a command after which a session may be closed. By then, retries have ended."""

MIN_CACHED_BYTES: Final = 512
"""A session with less is not worth closing."""

MAX_CLOSED: Final = 2048
"""How many sessions are closed at a time."""


class IdleSessions:
    """Finds idle sessions by comparing samples, so that commands need not record a time."""

    def __init__(self) -> None:
        self._sample: set[CachedResults] = set()
        self._sample_at = -NEVER

    def closing_requests(self, sessions: Sessions, now: float) -> tuple[bytes, ...]:
        """Return requests that close the sessions which are unchanged since the last sample."""
        if now < self._sample_at:
            return ()
        self._sample_at = now + IDLE_TIME
        sample = sessions.oldest_caches(2 * MAX_CLOSED, MIN_CACHED_BYTES)
        idle = [cache.session for cache in sample if cache in self._sample]
        self._sample = set(sample)
        return tuple(encode_request(CloseSession(session)) for session in idle[:MAX_CLOSED])
