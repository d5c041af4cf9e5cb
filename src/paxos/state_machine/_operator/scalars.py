"""The JSON forms of stored values without parts."""

import json
from base64 import b64encode
from collections.abc import Collection, Iterator
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from math import isfinite
from types import NoneType
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import ValidationError, msgpack

from paxos.codec._decoders import convert

_CLASSES: Final[dict[str, type]] = {
    "None": NoneType,
    "bool": bool,
    "int": int,
    "int choice": int,
    "float": float,
    "str": str,
    "str choice": str,
    "bytes": bytes,
    "datetime": datetime,
    "date": date,
    "time": time,
    "timedelta": timedelta,
    "UUID": UUID,
    "Decimal": Decimal,
}
"""The class of each kind in the schema. If several kinds fit a value, the first one wins."""

TEXT_KINDS: Final = frozenset(_CLASSES) - {"None", "bool", "int", "int choice", "float"}
"""The kinds that JSON shows as strings."""

_NOT_FINITE: Final = ("nan", "inf", "-inf")


def shown(value: object) -> object:
    """Return a decoded scalar as JSON can hold it."""
    match value:
        case float() if not isfinite(value):
            return str(value)
        case bytes():
            return b64encode(value).decode()
        case msgpack.Ext():
            return shown(bytes(value.data))
        case datetime():
            return msgspec.to_builtins(value)
        case _:
            return value


def parsed(text: str) -> Any:
    """Parse JSON, and keep all digits of its numbers. Raises `ValueError`."""
    try:
        return json.loads(text, parse_float=Decimal)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def encodings(value: object, kinds: Collection[str], *, is_key: bool) -> Iterator[bytes]:
    """Yield each way to store a parsed scalar as one of these kinds, the most likely first."""
    for kind, cls in _CLASSES.items():
        if kind in kinds:
            with suppress(ValidationError, OverflowError, UnicodeError):
                converted = _converted(value, cls)
                keeps_offset = cls is datetime and not is_key  # a key is only the instant
                yield msgpack.encode(value if keeps_offset else converted)
    if any(kind not in _CLASSES for kind in kinds):  # only the class can check it
        with suppress(OverflowError, UnicodeError):
            yield msgpack.encode(float(value) if isinstance(value, Decimal) else value)


def _converted(value: object, cls: type[object]) -> object:
    if cls is float and (isinstance(value, Decimal) or value in _NOT_FINITE):
        return float(str(value))
    return convert(value, cls)
