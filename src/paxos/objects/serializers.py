"""Values of a declared type as bytes, and the type as a text that programs can compare."""

from __future__ import annotations

from dataclasses import fields, is_dataclass
from typing import Any, Generic, TypeVar

import msgspec
from msgspec import inspect

from paxos.codec.decision import UNREADABLE
from paxos.errors import MisuseError

T = TypeVar("T")

_encode_in_order = msgspec.msgpack.Encoder(order="deterministic").encode
_encode_as_is = msgspec.msgpack.Encoder().encode


class Coder(Generic[T]):
    """Encodes values of one type. Equal values give equal bytes."""

    def __init__(self, annotation: Any) -> None:
        """Read the type. Raises `MisuseError` if msgspec cannot encode it."""
        try:
            self.kind = _text(inspect.type_info(annotation))
            self._decoder = msgspec.msgpack.Decoder[T](annotation)
        except (TypeError, ValueError) as error:
            raise MisuseError(f"objects cannot hold {annotation!r}: {error}") from error

    def encode(self, value: T) -> bytes:
        """Encode a value. Raises `MisuseError` if it has another type."""
        try:
            as_declared = self._decoder.decode(_encode(value))  # 1 may become 1.0
            return _encode(as_declared)
        except (TypeError, ValueError, OverflowError, *UNREADABLE) as error:
            raise MisuseError(f"this is no {self.kind}: {value!r:.100} ({error})") from error

    def decode(self, data: bytes) -> T:
        """Decode a value. Raises `MisuseError` if it was written with another type of that name."""
        try:
            value: T = self._decoder.decode(data)
        except UNREADABLE as error:
            raise MisuseError(
                f"another program has written a {self.kind} that does not fit this one's: {error}"
            ) from error
        return value

    def decode_key(self, data: bytes) -> T:
        """Decode a key or an item for a dict or set of Python, which must be able to hash it."""
        key = self.decode(data)
        try:
            hash(key)
        except TypeError as error:
            raise MisuseError(
                f"Python can hold no {key!r:.100} as a key or in a set: {error}. Make its class "
                "frozen, or declare a tuple"
            ) from error
        return key


def check_text(what: str, text: str) -> str:
    """Return this name or note. Raises `MisuseError` for what no text stands for."""
    try:
        _TEXTS.encode(text)
    except MisuseError:
        raise MisuseError(f"{what} must be UTF-8 text, not {text!r:.100}") from None
    return text


def check_seconds(timeout: float | None) -> None:
    """Raise `MisuseError` if this is no time limit."""
    try:
        _ = timeout is None or 0.0 + timeout
    except TypeError:
        raise MisuseError(f"`timeout` is a number of seconds, not {timeout!r:.100}") from None


def _encode(value: Any) -> bytes:
    try:
        return _encode_in_order(value)
    except TypeError:  # msgspec sorts only text keys, and items that Python can compare
        return _encode_as_is(_in_order(value))


def _in_order(value: Any) -> Any:
    """Sort all dicts and sets in a value by the bytes of their keys and items."""
    known: object = value
    if isinstance(known, dict):
        return {key: _in_order(value[key]) for key in sorted(value, key=_encode)}
    if isinstance(known, set | frozenset):
        return sorted(map(_in_order, value), key=_encode_as_is)
    if isinstance(known, list | tuple):
        return [*map(_in_order, value)]
    if is_dataclass(known):
        return {each.name: _in_order(getattr(value, each.name)) for each in fields(known)}
    if isinstance(known, msgspec.Struct):
        inside = {name: _in_order(getattr(value, name)) for name in known.__struct_fields__}
        return msgspec.structs.replace(known, **inside)
    return value


def _text(found: Any) -> str:
    """Describe a type. Limits and fields are left out, so that they may change."""
    match found:
        case inspect.Metadata(type=inside):
            return _text(inside)
        case inspect.CustomType(cls=cls):
            raise TypeError(f"make {cls.__name__} a msgspec.Struct or a dataclass")
        case inspect.UnionType(types=types):
            return _union({*map(_text, types)})
        case inspect.LiteralType(values=values):
            return _union({type(value).__name__ for value in values})
        case inspect.TupleType(item_types=types):
            return f"tuple[{', '.join(map(_text, types))}]"
        case inspect.VarTupleType(item_type=inside):
            return f"tuple[{_text(inside)}, ...]"
        case inspect.DictType(key_type=key, value_type=value):
            return f"dict[{_text(key)}, {_text(value)}]"
        case inspect.AnyType() | inspect.NoneType():
            return type(found).__name__.removesuffix("Type")
        case _:
            pass
    if hasattr(found, "cls"):
        return str(found.cls.__name__)
    name = type(found).__name__.removesuffix("Type").lower()
    return f"{name}[{_text(found.item_type)}]" if hasattr(found, "item_type") else name


def _union(names: set[str]) -> str:
    return " | ".join(sorted(names, key=lambda name: (name == "None", name)))


_TEXTS = Coder[str](str)
