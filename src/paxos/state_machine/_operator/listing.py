"""Writes a value of the state as JSON, in pages that each take little time and memory."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from msgspec import Struct

from paxos.state_machine._operator.finding import Found, find, opened, require, top_of
from paxos.state_machine._operator.outline import (
    Branch,
    Form,
    ListForm,
    Outline,
    SetForm,
    first_index,
    json_text,
)
from paxos.state_machine._tree.nodes import Node, Root

PAGE_LENGTH: Final = 32 << 10
"""Every page but the last has exactly this many characters."""

_SAMPLES: Final = 1000
"""From how many parts the size of an attribute is estimated."""


class Attribute(Struct):
    """What `paxos state` lists."""

    name: str
    type: str
    items: int | None
    """None unless it is a container."""

    bytes: int
    """An estimate, if it has many parts."""


def pages_of(root: Root, words: Sequence[str]) -> Iterator[str]:
    """Return the value that these words name, or else the list of attributes.

    The root must not change meanwhile. Raises `CommandError` if there is no such value.
    """
    top = top_of(root)
    if not words:
        return _in_pages([json_text(list(_attributes_of(top)))])
    found = find(top, words)
    node = require(found)
    form_and_parts = opened(found.outline, node)
    if form_and_parts is not None and form_and_parts[0].is_container:
        return _in_pages(_lines_of(*form_and_parts, indent=""))
    if isinstance(node, bytes):
        return _in_pages([text_of(found, node)])
    return _in_pages(_pieces_of(found.outline, node, indent=""))


def text_of(found: Found, node: Node) -> str:
    """Return a value of this place as one line. A member of a set is `true`."""
    is_member = found.link is not None and isinstance(found.link.form, SetForm)
    return "true" if is_member else json_text(found.outline.json_of(node))


def count_items(outline: Outline, node: Node) -> int | None:
    """Return the length of a container, or None for any other value."""
    match opened(outline, node):
        case ListForm(), list(items):
            return len(items) - first_index(items)
        case form, parts if form.is_container:
            return len(parts)
        case _:
            return None


def _attributes_of(top: Found) -> Iterator[Attribute]:
    attributes: Any = top.node
    form = top.outline.form_of(attributes)
    for step, node in attributes.items():
        outline = form.child(step)
        size = _estimated_size(node, _SAMPLES)
        yield Attribute(form.name_of(step), outline.type_text, count_items(outline, node), size)


def _estimated_size(node: Node, samples: int) -> int:
    if isinstance(node, bytes) or not node:
        return len(node)
    count = min(len(node), samples)
    children = islice(node.values() if isinstance(node, dict) else node, count)
    size = sum(_estimated_size(child, samples // count) for child in children)
    if isinstance(node, dict):
        size += sum(map(len, islice(node, count)))
    return size * len(node) // count


def _pieces_of(outline: Outline, node: Node, indent: str) -> Iterator[str]:
    form_and_parts = None if isinstance(node, bytes) else opened(outline, node)
    if form_and_parts is None:
        return iter([json_text(outline.json_of(node))])
    return _lines_of(*form_and_parts, indent=indent)


def _lines_of(form: Form, parts: Branch, *, indent: str) -> Iterator[str]:
    """Give each part a line of its own, for `grep`."""
    opening, closing = "{}" if form.is_object else "[]"
    inner = f"{indent}  "
    separator = ""
    yield opening
    for step, node in _children_of(form, parts):
        yield f"{separator}\n{inner}"
        separator = ","
        if isinstance(form, SetForm):
            yield json_text(form.key.json_of(step))
            continue
        if form.is_object:
            yield f"{json_text(form.name_of(step))}: "
        yield from _pieces_of(form.child(step), node, inner)
    yield f"\n{indent}{closing}" if separator else closing


def _children_of(form: Form, parts: Branch) -> Iterable[tuple[Any, Node]]:
    if isinstance(parts, dict):
        return parts.items()
    start = first_index(parts) if isinstance(form, ListForm) else 0
    return islice(enumerate(parts), start, None)


def _in_pages(pieces: Iterable[str]) -> Iterator[str]:
    pending: list[str] = []
    length = 0
    for piece in pieces:
        pending.append(piece)
        length += len(piece)
        if length < PAGE_LENGTH:
            continue
        text = "".join(pending)
        length %= PAGE_LENGTH
        end = len(text) - length
        for start in range(0, end, PAGE_LENGTH):
            yield text[start : start + PAGE_LENGTH]
        pending = [text[end:]]
    yield "".join(pending)
