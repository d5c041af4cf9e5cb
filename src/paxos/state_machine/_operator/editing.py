"""Sets or deletes one value, as a command of the user's class would.

The value and what encloses it are edited as bytes, up to the nearest large container or composite.
The class decodes those bytes, which checks them, and the result is assigned like any other object.
So frozen composites can be corrected too, and so can a value that the class cannot read.
"""

import re
from collections.abc import Callable
from dataclasses import is_dataclass
from functools import partial
from operator import delitem, getitem, setitem
from typing import Any, Final, NamedTuple

from msgspec import msgpack

from paxos.codec._decision import UNREADABLE
from paxos.state_machine._declarations.running import RUNNING
from paxos.state_machine._errors import CommandError, words
from paxos.state_machine._evaluation.composites import CompositeShape
from paxos.state_machine._evaluation.containers import DictShape, ListShape, SetShape
from paxos.state_machine._evaluation.shapes import Shape, View
from paxos.state_machine._operator import scalars
from paxos.state_machine._operator.calls import HAS_DATABASE, Edit, Edited
from paxos.state_machine._operator.finding import Found, Link, find, require, top_of
from paxos.state_machine._operator.listing import count_items, text_of
from paxos.state_machine._operator.outline import SetForm, first_index, json_text
from paxos.state_machine._operator.validators import composites_in, has_validators, run_validators
from paxos.state_machine._tree.nodes import NIL, Node, is_smaller, join

MAX_SHOWN_BYTES: Final = 16 << 10
"""The result, which goes into the log, does not repeat a larger value."""

_MEANT_AS_JSON: Final = re.compile(r"""\s*([\[{"'].*|True|False|None|)\s*""", re.DOTALL)


class _Slot(NamedTuple):
    """Where a command could assign an object."""

    shape: Shape
    get: Callable[[], Any]
    set: Callable[[Any], object]
    delete: Callable[[], object] | None = None


def set_value(machine: Any, edit: Edit) -> bytes:
    """Return the encoded `Edited`. Raises `CommandError` if the value does not fit."""
    target, link = _target_of(machine, edit)
    is_small_field = link.parent.link and not link.form.is_container and _is_leaf(target)
    if not is_small_field:
        _require_all(target, edit, "replace")
    return _correct(machine, edit, target, _encoded(target, link, edit.value))


def delete_value(machine: Any, edit: Edit) -> bytes:
    """Return the encoded `Edited`. Raises `CommandError` if there is nothing to delete."""
    target, link = _target_of(machine, edit)
    require(target)
    if link.parent.link is None:
        raise CommandError(f"{target.text} is an attribute: name one of its keys, or use --set")
    if isinstance(link.parts, list) and not link.form.is_container:
        raise CommandError(f"{link.parent.text} has a fixed length: use --set")
    _require_all(target, edit, "delete")
    return _correct(machine, edit, target, None)


def _target_of(machine: Any, edit: Edit) -> tuple[Found, Link]:
    call = getattr(machine, RUNNING)
    if call.rows is not None:
        raise CommandError(HAS_DATABASE)
    target = find(top_of(call.root), edit.words)
    if target.link is None:
        raise CommandError("a correction needs a path: name an attribute, and any keys")
    if not target.link.form.has(target.link.step):
        raise CommandError(f"{target.text} is not a declared field: set all of its record")
    return target, target.link


def _is_leaf(found: Found) -> bool:
    return isinstance(found.node, bytes)


def _require_all(target: Found, edit: Edit, verb: str) -> None:
    """A key that is missing from the command line must not mean all of them."""
    if target.node is None or edit.is_all:
        return
    if count := count_items(target.outline, target.node):
        raise CommandError(
            f"this would {verb} all of {target.text}, whose length is {count}: name one of its "
            "items, or add --all"
        )
    if not _is_leaf(target) and not is_smaller(target.node, MAX_SHOWN_BYTES):
        raise CommandError(
            f"this would {verb} all of {target.text}, which is too large to print: name one of its "
            "fields, or add --all"
        )


def _encoded(target: Found, link: Link, text: str) -> bytes:
    """Encode the text of a value. A string needs no quotes, unless it looks like other JSON."""
    try:
        value = scalars.parsed(text)
    except ValueError as error:
        if _MEANT_AS_JSON.fullmatch(text):
            raise CommandError(
                f"the value is not valid JSON ({error}): correct it, or write a string in double "
                "quotes, as in '\"text\"'"
            ) from error
        value = text
    if isinstance(link.form, SetForm):
        if value is not True:
            raise CommandError(f"{link.parent.text} is a set: use --set true, or --delete")
        return NIL
    try:
        return target.outline.stored_of(value)
    except UNREADABLE as error:
        raise CommandError(
            f"the value does not fit {target.text}, because {error}: write it as `paxos state` "
            "shows such values"
        ) from error


def _correct(machine: Any, edit: Edit, target: Found, data: bytes | None) -> bytes:
    trail = _trail_to(target)
    slot, depth = _innermost_slot(machine, trail, is_deletion=data is None)
    enclosing, _ = trail[depth]
    edited = _with_edit(trail[depth + 1 :], data)
    new = None
    if edited is None:
        assert slot.delete is not None  # noqa: S101 - see `_innermost_slot`
        slot.delete()
    else:
        value = _decoded(slot.shape, enclosing, join(edited), target)
        slot.set(value)
        _, link = trail[-1]
        if data is not None or not link.form.is_container:
            stored = enclosing._replace(node=slot.shape.encode(value))
            new = find(stored, edit.words[depth + 1 :]).node
    if data is not None:
        _require_effect(target, data, new)
    return msgpack.encode(Edited(target.text, _shown(target, target.node), _shown(target, new)))


def _require_effect(target: Found, wanted: bytes, new: Node | None) -> None:
    """Refuse a value that the class would put elsewhere, or would compute again."""
    if new is None:
        raise _other_spelling(target)
    old = _shown(target, target.node)
    if _shown(target, new) == old != _shown(target, wanted):
        raise CommandError(
            f"the class turns this value back into {old!s:.200}: correct what {target.text} is "
            "computed from"
        )


def _other_spelling(target: Found) -> CommandError:
    return CommandError(
        f"the class stores {target.text} under another name: write it as `paxos state` shows it"
    )


def _trail_to(target: Found) -> list[tuple[Found, Link]]:
    """Return the places from an attribute down to the target."""
    trail: list[tuple[Found, Link]] = []
    found = target
    while found.link is not None:
        trail.insert(0, (found, found.link))
        found = found.link.parent
    return trail


def _with_edit(trail: list[tuple[Found, Link]], data: Node | None) -> Node | None:
    """Return the parent of the first place, after the last one was set, or deleted for None."""
    node = data
    for _, link in reversed(trail):
        parts: Any = link.parts.copy()
        if node is None:
            del parts[link.step]
        else:
            parts[link.step] = node
        node = parts
    return node


def _decoded(shape: Shape, enclosing: Found, data: bytes, target: Found) -> Any:
    try:
        run_validators(shape, data, enclosing.node)
        value = shape.decode(data)
    except Exception as error:  # from any `__post_init__`
        raise CommandError(f"the class refuses this {target.text}: {words(error):.600}") from error
    for composite, fields in composites_in(shape, value):
        # msgspec leaves the default of an omitted field in the class, and then does not store it.
        if is_dataclass(composite) and hasattr(composite, "__dict__"):
            vars(composite).update(fields)
    return value


def _shown(target: Found, node: Node | None) -> str | None:
    if node is None:
        return None
    if is_smaller(node, MAX_SHOWN_BYTES):
        return text_of(target, node)
    return json_text("(too large to show)")


# Slots.


def _innermost_slot(
    machine: Any, trail: list[tuple[Found, Link]], *, is_deletion: bool
) -> tuple[_Slot, int]:
    """Return the last place of a trail that can be assigned by itself, and its index."""
    slot = _attribute_slot(machine, *trail[0])
    for depth, (found, link) in enumerate(trail[1:]):
        inner = None if _is_leaf(link.parent) else _part_slot(slot, found, link)
        if inner is None or (is_deletion and found is trail[-1][0] and inner.delete is None):
            return slot, depth
        slot = inner
    return slot, len(trail) - 1


def _attribute_slot(machine: Any, found: Found, link: Link) -> _Slot:
    for name, (shape, path) in getattr(machine, RUNNING).layout.attributes.items():
        if path == (link.step,):
            return _Slot(shape, partial(getattr, machine, name), partial(setattr, machine, name))
    raise CommandError(f"the leader's class has no attribute {found.text}, so it cannot check this")


def _part_slot(outer: _Slot, found: Found, link: Link) -> _Slot | None:
    """Return a place in a large value, or None if that can only be replaced whole."""
    shape = outer.shape.of_node(link.parts)
    if isinstance(shape, CompositeShape):
        is_checked_whole = has_validators(shape.kind) and not isinstance(found.node, dict | list)
        return None if is_checked_whole else _field_slot(outer, shape, link)
    if not shape.has_view or not isinstance(view := outer.get(), View):
        return None
    if isinstance(shape, ListShape) and isinstance(link.parts, list):
        return _item_slot(shape.item, view, int(link.step) - first_index(link.parts))
    if not isinstance(shape, DictShape | SetShape):
        return None
    key = _decoded(shape.key, found._replace(node=None), bytes(link.step), found)
    members: Any = view
    if found.node is None and key in members:  # such as 1.50 for 1.5
        raise _other_spelling(found)
    if isinstance(shape, DictShape):
        return _item_slot(shape.item, view, key)

    def add(_: object) -> None:
        members.add(key)

    return _Slot(shape.item, lambda: None, add, partial(members.remove, key))


def _item_slot(shape: Shape, container: Any, key: object) -> _Slot:
    return _Slot(
        shape,
        partial(getitem, container, key),
        partial(setitem, container, key),
        partial(delitem, container, key),
    )


def _field_slot(outer: _Slot, shape: CompositeShape, link: Link) -> _Slot | None:
    field = next((field for field in shape.fields if field.step == link.step), None)
    if field is None or shape.description.is_frozen or not shape.has_only_fields:
        return None
    composite = outer.get()
    assign = partial(setattr, composite, field.name)
    return _Slot(field.shape, partial(getattr, composite, field.name), assign)
