"""Logs that have entries although an initial member has never run.

Up to 0.12.0, `create_store` allowed that on loopback, so nodes still meet such logs.
"""

from contextlib import contextmanager
from unittest.mock import patch

from paxos._engine.peers.standing import Standing


@contextmanager
def starting_with_a_quorum(incarnation_prefix=""):
    """Let new logs serve before all members have run, if their incarnations have this prefix."""
    missing_members = Standing._missing_members

    def unless_exempt(standing):
        is_exempt = standing._own.incarnation.startswith(incarnation_prefix)
        return [] if is_exempt else missing_members(standing)

    with patch.object(Standing, "_missing_members", unless_exempt):
        yield
