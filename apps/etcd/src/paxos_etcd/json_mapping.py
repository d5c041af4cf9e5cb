"""Messages as JSON, by the rules of etcd's gateway.

The `protobuf` package has such a mapping, but it is lenient: it skips characters that are not
base64, and ignores misspelled enum values. A request would then do something else than it says.
"""

import binascii
import json
import re
from collections.abc import Iterable, Iterator
from typing import Any, NoReturn, cast

import msgspec

from paxos_etcd import errors
from paxos_etcd.errors import EtcdError
from paxos_etcd.replies import Records, Reply
from paxos_etcd.schema import SCHEMA, Field

MAX_REQUESTS = 10_000
"""How many requests the body of a stream may hold."""

MAX_DEPTH = 100
"""How deeply messages may be nested, as in the binary encoding."""

BATCH = 100
"""How many elements of a repeated field are converted at once."""

MAX_EXACT = 1 << 53
"""A float of this size may be the rounded form of another integer."""

INTEGER = re.compile(r"\s*[+-]?[0-9]{1,20}\s*")
FLOAT = re.compile(r"[+-]?[0-9]+(\.[0-9]*)?([eE][+-]?[0-9]+)?")
NON_SPACE = re.compile(r"\S")


# Requests.


def parse(kind: Any, body: bytes) -> list[Any]:
    """Parse the requests in a body. A stream may have several, one after the other."""
    requests: list[Any] = []
    decoder = json.JSONDecoder(parse_constant=_refuse_constant)
    try:
        text = body.decode().strip() or "{}"
        end = 0
        while next_document := NON_SPACE.search(text, end):
            if len(requests) == MAX_REQUESTS:
                raise EtcdError(errors.REQUEST_TOO_LARGE)
            document, end = decoder.raw_decode(text, next_document.start())
            request = kind()
            _fill(request, document, MAX_DEPTH)
            requests.append(request)
    except (ValueError, RecursionError) as error:
        raise EtcdError(f"malformed request: {str(error)!a:.200}") from error
    return requests


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


def _fill(message: Any, document: object, depth_left: int) -> None:
    """Set the fields of a message. Unknown fields and null values are ignored."""
    if not isinstance(document, dict):
        raise ValueError("expected a JSON object")  # noqa: TRY004 - the input is wrong
    if not depth_left:
        raise ValueError("it is nested too deeply")
    json_fields = cast("dict[str, object]", document)
    message.SetInParent()
    for field in SCHEMA[message.DESCRIPTOR.name].values():
        value = json_fields.get(field.camel_name, json_fields.get(field.name))
        if value is None:
            continue
        if field.is_repeated:
            _extend(getattr(message, field.name), field, value, depth_left)
        elif field.kind in SCHEMA:  # a nested message
            _fill(getattr(message, field.name), value, depth_left - 1)
        else:
            setattr(message, field.name, _scalar(field, value))


def _extend(repeated: Any, field: Field, values: object, depth: int) -> None:
    if not isinstance(values, list):
        raise ValueError(f"{field.name} must be an array")  # noqa: TRY004 - the input is wrong
    for value in cast("list[object]", values):
        if field.kind in SCHEMA:
            _fill(repeated.add(), value, depth - 1)
        else:
            repeated.append(_scalar(field, value))


def _scalar(field: Field, value: object) -> object:
    if field.kind == "bytes":
        return _base64(field, value)
    if field.kind == "bool":
        expected = "true or false"
        is_valid = type(value) is bool
    elif field.kind == "string":
        expected = "a string"
        is_valid = type(value) is str
    elif field.choices:
        expected = f"one of {', '.join(field.choices)}"
        value = _as_integer(value)
        is_valid = type(value) is int or value in field.choices
    else:
        expected = "an integer"
        value = _as_integer(value)
        is_valid = type(value) is int
    if not is_valid:
        raise ValueError(f"{field.name} must be {expected}")
    if value in field.choices:  # the name of an enum value stands for its number
        return field.choices.index(value)
    return value


def _as_integer(value: object) -> object:
    """Convert any spelling of a whole number, such as "60" or 60.0. Other values stay invalid."""
    if isinstance(value, str) and INTEGER.fullmatch(value):
        return int(value)
    if isinstance(value, str) and FLOAT.fullmatch(value):
        value = float(value)
    if isinstance(value, float) and value.is_integer() and abs(value) < MAX_EXACT:
        return int(value)
    return value


def _base64(field: Field, value: object) -> bytes:
    problem = f"illegal base64 data in {field.name}: encode it as standard base64, with padding"
    if not isinstance(value, str):
        raise ValueError(problem)  # noqa: TRY004 - the input is wrong
    text = value.replace("\r", "").replace("\n", "")  # the `base64` command wraps its lines
    if len(text) % 4 or text.endswith("==="):
        raise ValueError(problem)
    try:
        return binascii.a2b_base64(text, strict_mode=True)
    except ValueError as error:
        raise ValueError(problem) from error


# Responses.


def pieces(response: Any) -> Iterator[bytes]:
    """Yield a response as JSON. Each piece is a bounded amount of work."""
    message, content_field, content = Reply.of(response)
    fields = SCHEMA[message.DESCRIPTOR.name]
    separator = b""
    yield b"{"
    for descriptor, value in message.ListFields():
        field = fields[descriptor.name]
        yield b'%s"%s":' % (separator, field.name.encode())
        separator = b","
        if field.is_repeated:
            starts = range(0, len(value), BATCH)
            batches = (value[start : start + BATCH] for start in starts)
            yield from _array(field, batches)
        else:
            yield msgspec.json.encode(_to_json(field, value))
    # A `Reply` keeps one field, which may be large, outside of its message.
    if content:
        yield b'%s"%s":' % (separator, content_field.encode())
        yield from _content(fields[content_field], content)
    yield b"}"


def _content(field: Field, content: Records | Reply | list[Reply]) -> Iterator[bytes]:
    if isinstance(content, Records):
        yield from _array(field, (page.key_values() for page in content.pages()))
    elif isinstance(content, Reply):
        yield from pieces(content)
    else:
        for index, child in enumerate(content):
            yield b"," if index else b"["
            yield from pieces(child)
        yield b"]"


def _array(field: Field, batches: Iterable[list[Any]]) -> Iterator[bytes]:
    """Yield an array that is not empty."""
    for index, batch in enumerate(batches):
        encoded = msgspec.json.encode([_to_json(field, value) for value in batch])
        prefix = b"," if index else b"["
        without_brackets = encoded[1:-1]
        yield prefix + without_brackets
    yield b"]"


def _to_json(field: Field, value: Any) -> object:
    """Convert one value. msgspec encodes bytes as base64."""
    if field.kind in ("int64", "uint64"):  # JSON numbers may lose precision
        return str(value)
    if field.choices:
        return field.choices[int(value)]
    if field.kind not in SCHEMA:
        return value
    document: dict[str, object] = {}
    for descriptor, subvalue in value.ListFields():
        subfield = SCHEMA[field.kind][descriptor.name]
        if subfield.is_repeated:
            document[subfield.name] = [_to_json(subfield, element) for element in subvalue]
        else:
            document[subfield.name] = _to_json(subfield, subvalue)
    return document
