"""Reads the key-value state machine that `paxos node` runs in log mode."""

from collections.abc import Awaitable, Callable
from typing import Any

from paxos.state_machine._classes.application import Call
from paxos.state_machine._classes.key_values import KeyValues


async def all_keys(ask: Callable[[Call[Any]], Awaitable[Any]]) -> list[str]:
    """List all keys in insertion order. `ask` is a client's `ask` method.

    Pages are read from last to first. Removing a key meanwhile shifts the later keys down, so a
    page may repeat some keys. Reading from first to last would skip keys instead.
    """
    end, _ = await ask(KeyValues.count.call())
    found: dict[str, None] = {}
    while page := await ask(KeyValues.keys_before.call(end)):
        found |= dict.fromkeys(page)
        end -= len(page)
    return list(reversed(found))
