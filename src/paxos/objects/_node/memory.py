"""Estimates the memory of the objects, and tells which commands would add to it."""

from heapq import nlargest
from typing import Any, Final

from msgspec.structs import asdict

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import ONLY
from paxos.objects._machine.timers import KEY
from paxos.state_machine._calls.combined import Usage
from paxos.state_machine._classes.application import command_table_of
from paxos.state_machine._errors import CommandError

# The overhead per instance, excluding the keys and values that `Sizes` counts.
OBJECT_BYTES: Final = 900
TIMER_BYTES: Final = 460
BUCKET_BYTES: Final = 330
LEASE_BYTES: Final = 1000
LOCK_BYTES: Final = 500
CHANGE_BYTES: Final = 200
LAPSED_KEY_BYTES: Final = 150

APPENDS: Final = frozenset({"append", "append_later", "append_attempted"})
PUTS: Final = frozenset({"put", "put_for", "put_keeping", "put_under", "put_fitting"})
SWAPS: Final = frozenset({"replace", "swap", "swap_for", "swap_keeping", "swap_under"})
UPDATES: Final = frozenset({"add", "add_for", "increment", "set_ttl"})
HITS: Final = frozenset({"hit_moving", "hit_sliding"})
GUARDS: Final = frozenset({"guarded", "fenced", "while_leased"})
TRANSACTIONS: Final = frozenset({"transact", "transact_4"})

MAX_NESTING: Final = 4
"""Clients wrap a write in at most a transaction and both guards."""


def usage_of(objects: Objects) -> Usage:
    """Estimate the memory of all objects, in constant time."""
    data = (
        objects.sizes.total
        + OBJECT_BYTES * len(objects.objects)
        + TIMER_BYTES * (len(objects.starting) + len(objects.deadlines))
        + BUCKET_BYTES * len(objects.buckets)
        + LEASE_BYTES * len(objects.leases)
        + LOCK_BYTES * len(objects.locks)
    )
    changes = objects.change_bytes + CHANGE_BYTES * len(objects.changes)
    lapsed_keys = objects.lapsed_bytes + LAPSED_KEY_BYTES * len(objects.lapsed_keys)
    return Usage(
        data,
        history=changes + lapsed_keys,
        loaded=data - objects.sizes.total + objects.sizes.loaded,
        history_growth=objects.change_bytes - objects.sizes.loaded_changes,
        objects=len(objects.objects),
        empty_objects=len(objects.objects) - len(objects.sizes.by_name),
    )


def largest_of(objects: Objects, count: int) -> dict[str, int]:
    """Return the bytes of the largest objects with their timers, largest first."""

    def size_of(name: str) -> int:
        timers = objects.timers_of.get(name, ())
        return objects.sizes.by_name[name] + TIMER_BYTES * len(timers)

    return {name: size_of(name) for name in nlargest(count, objects.sizes.large, key=size_of)}


def adds_data(objects: Objects, command: bytes, depth: int = 0) -> bool:
    """Whether a command may add an object, a key, an item or a TTL, or enlarge a value."""
    if depth > MAX_NESTING:
        return True
    try:
        method, decoded = command_table_of(objects).decode(command, Objects.version)
    except CommandError:
        return False  # it will fail without an effect
    name = method.name
    arguments = asdict(decoded)
    if name in GUARDS:
        return adds_data(objects, arguments["call"], depth + 1)
    if name in TRANSACTIONS:
        return any(adds_data(objects, write, depth + 1) for write in arguments["writes"])
    if name == "transact_plain":
        return any(_enlarges_object(objects, *write) for write in arguments["writes"])
    if name in PUTS or name in SWAPS or name in UPDATES:
        return _enlarges_key(objects, name, arguments)
    if name in HITS:
        return _enlarges_window(objects, name, arguments)
    if name == "put_many":
        writes = (arguments | {"key": key, "value": value} for key, value in arguments["entries"])
        return any(_enlarges_key(objects, "put", write) for write in writes)
    if name == "create":
        return arguments["name"] not in objects.objects
    return name in APPENDS


def _enlarges_object(objects: Objects, name: str, key: bytes | None, value: bytes) -> bool:
    return key is None or _enlarges_key(objects, "put", {"name": name, "key": key, "value": value})


def _enlarges_window(objects: Objects, command: str, arguments: dict[str, Any]) -> bool:
    """A moving window grows with each hit, and a sliding one only with its first."""
    stored = objects.objects.get(arguments["name"])
    return command == "hit_moving" or stored is None or arguments["keys"][1] not in stored.entries


def _enlarges_key(objects: Objects, command: str, arguments: dict[str, Any]) -> bool:
    new = arguments.get("new" if command in SWAPS else "value", b"")
    restores_ephemeral_key = bool(arguments.get("earlier"))
    if new is None or restores_ephemeral_key:
        return False
    name = arguments["name"]
    key = arguments.get("key", ONLY)
    stored = objects.objects.get(name)
    if stored is None or key not in stored.entries:
        return command != "set_ttl"
    timer = KEY, name, key
    has_ttl = timer in objects.starting or timer in objects.deadlines
    if arguments.get("ttl") and not has_ttl:
        return True
    return len(new) > len(stored.entries[key])
