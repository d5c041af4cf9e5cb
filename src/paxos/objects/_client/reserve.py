"""Which writes may use the reserve of a full cluster, and how they get through."""

import asyncio
import logging
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from paxos._engine.client.operations import Priority
from paxos.runtime._client.log_client import LogClient
from paxos.runtime._errors import ClusterFullError
from paxos.state_machine._classes.application import Call

FIRST_DELAY: Final = 0.1
MAX_DELAY: Final = 5.0
"""Seconds between two attempts while the reserve is used up."""

log = logging.getLogger("paxos.objects")

EPHEMERAL_WRITES: Final = frozenset({"put_under", "swap_under"})
"""A program that cannot register would exit, and might take its node along."""

_is_essential: Final = ContextVar("paxos essential writes", default=False)


@contextmanager
def essential_writes() -> Generator[None]:
    """Let the writes in this block use the reserve. Beyond it, they still raise an error."""
    token = _is_essential.set(True)
    try:
        yield
    finally:
        _is_essential.reset(token)


def is_essential(call: Call[Any]) -> bool:
    """Whether a command of `Objects` may use the reserve, even without `use_reserve`."""
    return call.name in EPHEMERAL_WRITES or _is_essential.get()


async def submit_to_reserve(client: LogClient, command: bytes, timeout: float) -> bytes:
    """Repeat a refused command until there is room. `timeout` applies to each attempt."""
    delay = FIRST_DELAY
    while True:
        try:
            # The leader sees this as urgent, but it does not hold up the client's renewals.
            return await client.submit(command, timeout, Priority.RELEASE)
        except ClusterFullError as error:
            if delay == FIRST_DELAY:
                log.warning("a write waits, because the reserve is used up too: %s", error)
        await asyncio.sleep(delay * (0.5 + client.rng.random()))
        delay = min(2 * delay, MAX_DELAY)
