"""Checks of the settings. Each option is honored, refused, or logged as having no effect."""

import logging
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from datetime import timedelta
from functools import cache
from typing import Any, Final, TypeAlias

from paxos import MisuseError
from paxos.runtime import find_cluster

log = logging.getLogger("paxos.contrib.celery")

Options: TypeAlias = Mapping[str, Any]

_SHARED: Final = {
    "cluster",
    "global_keyprefix",
    "key_prefix",
    "max_bytes",
    "session_ttl",
    "timeout",
}
_READ_BY_KOMBU: Final = {
    "body_encoding",
    "callback",
    "connect_retries_timeout",
    "deadletter_queue",
    "errback",
    "interval_max",
    "interval_start",
    "interval_step",
    "max_retries",
}
BROKER_OPTIONS: Final = _SHARED | _READ_BY_KOMBU | {"priority_steps", "queue_order_strategy"}
BACKEND_OPTIONS: Final = _SHARED | {"result_chord_ordered", "retry_policy"}

_DEFAULT_MAX_BYTES: Final = 16 * 1024 * 1024

_ADVICE: Final = {
    ("visibility", "unacked", "ack_emulation"): "a dead worker's tasks return after `session_ttl`",
    ("socket", "timeout", "health_check"): "`timeout` limits each call, including reconnections",
    ("password", "user", "credential"): "put a token into PAXOS_TOKEN",
    ("fanout", "_db"): "`key_prefix` and `global_keyprefix` keep applications apart",
    ("master", "sentinel", "_host", "_port"): "list all nodes in the URL",
    ("max_connections",): "a process shares one client",
}
"""What replaces the options of Redis whose names contain one of these words."""


def warn_of_unused(given: Iterable[str], honored: Collection[str]) -> None:
    """Log each option that is not honored, once per process."""
    for name in given:
        if name not in honored:
            _warn_once(name, _advice_on(name, honored))


def _advice_on(name: str, honored: Collection[str]) -> str:
    for words, advice in _ADVICE.items():
        if any(word in name for word in words):
            return advice
    return f"the options are {', '.join(sorted(honored))}"


@cache
def _warn_once(name: str, advice: str) -> None:
    log.warning("the option `%s` has no effect with paxos://: %s", name, advice)


def checked_url(url: str, options: Options) -> str:
    """Return a URL that is safe to show. One that contains a token raises `MisuseError`."""
    if "cluster" in options:
        return "paxos://"
    find_cluster(url)
    return url


def require_tls(setting: str, url: str, options: Options) -> None:
    """Refuse a setting that asks for encryption, if the connection would have none."""
    if "cluster" in options:
        _warn_once(setting, "the given `cluster` has its own connection")
        return
    cluster = find_cluster(url)
    if cluster.load_client_tls() is None:
        raise MisuseError(
            f"`{setting}` asks for TLS, but this connection would not be encrypted: set "
            "PAXOS_SECRET or PAXOS_TOKEN, name certificates in the URL, or remove the setting"
        )
    _warn_once(setting, "TLS uses the secret, the token, or the certificates in the URL")


def seconds_of(setting: str, value: Any) -> float | None:
    """Convert a duration, which may be the text of an environment variable."""
    if value is None:
        return None
    if isinstance(value, timedelta):
        return value.total_seconds()
    try:
        return float(value)
    except TypeError, ValueError:
        raise MisuseError(f"`{setting}` must be a number of seconds, not {value!r:.100}") from None


def max_bytes(options: Options) -> int:
    """Return the size limit of a message or a result."""
    value = options.get("max_bytes", _DEFAULT_MAX_BYTES)
    with suppress(OverflowError, TypeError, ValueError):
        if int(value) > 0:
            return int(value)
    raise MisuseError(f"`max_bytes` must be a positive number of bytes, not {value!r:.100}")


def priority_steps(options: Options) -> list[int]:
    """Return the first priority of each level, in the order of delivery."""
    steps = options.get("priority_steps", (0, 3, 6, 9))
    try:
        return sorted({0, *map(int, steps)})
    except TypeError, ValueError:
        raise MisuseError(f"`priority_steps` must list integers, not {steps!r:.100}") from None


def queue_order(options: Options) -> str:
    """Return the order in which a worker serves its queues."""
    strategy: str = options.get("queue_order_strategy", "round_robin")
    if strategy not in ("round_robin", "priority", "sorted"):
        _warn_once("queue_order_strategy", 'set it to "round_robin", "priority" or "sorted"')
        return "round_robin"
    return strategy
