"""What the broker reads from a stored message."""

import json
import time
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Any, Final, TypeAlias

Payload: TypeAlias = dict[str, Any]
"""A message with its headers and properties. It is stored as JSON."""

SENT_AT: Final = "sent-at"
"""The key of the wall-clock time at which a transient message was sent."""

LARGE_BODY: Final = "large-body"
"""The key that says where the body is, if it is stored separately."""

LARGE_MESSAGE: Final = "large-message"
"""The key of a format version, if the headers and properties are stored with the large body."""

IS_CALLBACK: Final = ContextVar("is_callback", default=False)
"""Set while a chord's callback is sent, whose arguments grow with the chord."""

ETA_LEAD: Final = 30.0
"""Seconds before its ETA at which a task goes to a worker, which runs it by the wall clock."""

_TRANSIENT: Final = 1
"""The `delivery_mode` of events, remote control commands and replies."""

_MALFORMED: Final = KeyError, TypeError, ValueError


def peek(item: str) -> Payload:
    """Decode an item of a queue. The result is empty if it is not a JSON object."""
    try:
        return dict(json.loads(item))
    except _MALFORMED:
        return {}


def size_of(payload: Payload, text: str) -> int:
    """Return the size of a message whose JSON is `text`, without the overhead of base64."""
    if payload["properties"].get("body_encoding") == "base64":
        return len(text) - len(payload["body"]) // 4
    return len(text)


def summary_of(payload: Payload) -> Payload:
    """Strip a message with oversized headers down to the fields that the broker needs."""
    return payload | {
        "headers": _only(payload["headers"], "task", "id", "eta"),
        "properties": _only(payload["properties"], "body_encoding", "delivery_mode"),
        "body": None,
        LARGE_MESSAGE: 1,
    }


def _only(fields: dict[str, Any], *names: str) -> dict[str, Any]:
    return {name: fields[name] for name in names if name in fields}


def is_task(payload: Payload) -> bool:
    """Whether a message is a Celery task."""
    return "task" in (payload.get("headers") or ())


def is_transient(payload: Payload) -> bool:
    """Whether a message may be dropped if nobody is there to read it. Tasks never are."""
    try:
        return payload["properties"]["delivery_mode"] == _TRANSIENT and not is_task(payload)
    except _MALFORMED:
        return False


def is_disposable(payload: Payload) -> bool:
    """Whether a message ends with its queue's consumers. Another thread may wait for a reply."""
    return is_transient(payload) and not payload["properties"].get("correlation_id")


def has_eta(payload: Payload) -> bool:
    """Whether a message is a scheduled task."""
    return is_task(payload) and bool(payload["headers"].get("eta"))


def age_of(payload: Payload) -> float:
    """Return the seconds since a transient message was sent, or 0 for any other."""
    try:
        return time.time() - float(payload[SENT_AT])
    except _MALFORMED:
        return 0.0


def delay_of(payload: Payload) -> float | None:
    """Return the seconds for which a task should wait in the cluster, or None without an ETA."""
    try:
        eta = datetime.fromisoformat(payload["headers"]["eta"])
        seconds = (eta - datetime.now(UTC)).total_seconds()
    except _MALFORMED:  # no ETA, or one that only the worker can interpret
        return None
    return max(0.0, seconds - ETA_LEAD)
