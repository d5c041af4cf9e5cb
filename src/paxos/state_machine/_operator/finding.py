"""Finds the value that the words of a command line name, such as `orders 1042 status`."""

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from paxos.state_machine._errors import CommandError
from paxos.state_machine._evaluation.schema import SCHEMA
from paxos.state_machine._operator.outline import (
    Branch,
    DictForm,
    Form,
    ListForm,
    Outline,
    Step,
    first_index,
    outline_of,
)
from paxos.state_machine._tree.nodes import Node, Root, entries_of, is_array, is_map, items_of, join


class Found(NamedTuple):
    """A place in the state, and how it was reached."""

    text: str
    """Its path, such as `orders[1042].status`."""

    outline: Outline
    node: Node | None
    """None if it has no value, but could have one."""

    link: Link | None = None
    """None for the root."""


class Link(NamedTuple):
    """How a value is part of another."""

    parent: Found
    form: Form
    parts: Branch
    step: Step


def top_of(root: Root) -> Found:
    """Return the place of the whole state."""
    schema = root.get(SCHEMA)
    attributes = {key: node for key, node in root.items() if key != SCHEMA}
    return Found("", outline_of(None if schema is None else join(schema)), attributes)


def find(start: Found, words: Sequence[str]) -> Found:
    """Follow words. Raises `CommandError` if anything but the last value is missing."""
    found = start
    for word in words:
        found = _part_of(found, word)
    return found


def require(found: Found) -> Node:
    """Return a value. Raises `CommandError` if there is none."""
    if found.node is None:
        raise CommandError(f"{found.text} does not exist")
    return found.node


def opened(outline: Outline, node: Node) -> tuple[Form, Branch] | None:
    """Return the form and the parts of a value, with any defaults. A scalar has none."""
    if isinstance(node, bytes):
        if not is_map(node) and not is_array(node):
            return None
        parts: Any = entries_of(node) if is_map(node) else items_of(node)
    else:
        parts = node
    form = outline.form_of(parts)
    defaults = form.defaults()
    if not defaults:
        return form, parts
    filled = parts.copy()
    for step, default in defaults.items():
        if isinstance(step, bytes):
            filled.setdefault(step, default)
        elif step == len(filled):
            filled.append(default)
    return form, filled


def _part_of(parent: Found, word: str) -> Found:
    form_and_parts = opened(parent.outline, require(parent))
    if form_and_parts is None:
        raise CommandError(f"{parent.text} has no parts: omit {word!r:.100}")
    form, parts = form_and_parts
    if isinstance(form, ListForm) and isinstance(parts, list):
        return _item_of(parent, form, parts, word)
    children: dict[Any, Node] = parts if isinstance(parts, dict) else dict(enumerate(parts))
    steps = form.steps_for(word)
    present = [step for step in steps if step in children]
    may_be_new = bool(parent.link) and isinstance(parts, dict)
    possible = present or [step for step in steps if may_be_new and form.has(step)]
    if not possible:
        raise _no_such_part(parent, form, children, word)
    step = possible[0]
    text = (parent.text + form.text_of(step)).removeprefix(".")
    return Found(text, form.child(step), children.get(step), Link(parent, form, parts, step))


def _item_of(parent: Found, form: Form, items: list[Node], word: str) -> Found:
    steps = range(first_index(items), len(items))
    if not re.fullmatch(r"-?[0-9]{1,18}", word) or not -len(steps) <= int(word) < len(steps):
        raise CommandError(f"{parent.text} has {len(steps)} items, and no index {word!r:.100}")
    step = steps[int(word)]
    text = f"{parent.text}[{steps.index(step)}]"
    return Found(text, form.child(step), items[step], Link(parent, form, items, step))


def _no_such_part(parent: Found, form: Form, children: dict[Any, Node], word: str) -> CommandError:
    if isinstance(form, DictForm):
        return CommandError(
            f"the keys of {parent.text} are of the type {form.key.type_text}, and {word!r:.100} "
            "is not: write the key as JSON"
        )
    names = ", ".join(map(form.name_of, children))
    return CommandError(f"{parent.text or 'the state'} has no {word!r:.100}: choose from {names}")
