"""Describes what a call has changed, and leaves out what is not about the operator's path."""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, Self

from msgspec import msgpack

from paxos.codec._decision import UNREADABLE
from paxos.state_machine._evaluation.schema import SCHEMA
from paxos.state_machine._inspection.logged_calls import name_of_call
from paxos.state_machine._once.records import JobPut, StoredEffect, TimerSet
from paxos.state_machine._once.trail import ObjectChange
from paxos.state_machine._operator.finding import opened
from paxos.state_machine._operator.outline import (
    DictForm,
    Form,
    ListForm,
    Outline,
    SetForm,
    Step,
    first_index,
    json_text,
    outline_of,
)
from paxos.state_machine._tree.changes import DELETE, MOVE_FIRST, SET
from paxos.state_machine._tree.nodes import Node, join
from paxos.state_machine._tree.tree import LARGE, MAX_REPLACED
lazy from paxos.sqlite._steps import changes as stored_sql

MAX_SHOWN: Final = 200
"""How many characters of a value a line of text has. JSON has all."""

_ITEM_KEY_BYTES: Final = 8

_ANYTHING: Final = outline_of(None).at("?")

type Words = Sequence[str]


class ShownChange(NamedTuple):
    """One change, as text and as JSON."""

    text: str
    fields: dict[str, Any]


def brief(value: object) -> str:
    """Return JSON for a line of text."""
    text = json_text(value)
    return text if len(text) <= MAX_SHOWN else f"{text[:MAX_SHOWN]}..."


def untyped(data: bytes) -> Any:
    """Return a value that has no schema as JSON. Bytes that are no value are shown in base64."""
    with suppress(*UNREADABLE, IndexError):
        return _ANYTHING.json_of(data)
    return _ANYTHING.shown(data)


def is_named_by(word: str, value: object) -> bool:
    """Whether a word of the command line means this value."""
    return word in {value if isinstance(value, str) else None, json_text(value)}


def _overlaps(words: Words, path: Sequence[object]) -> bool:
    return all(map(is_named_by, words, path))


# The state of a class.


class _Location(NamedTuple):
    """A part of the state that is above, at or below the operator's path."""

    outline: Outline
    words: Words
    """The rest of that path."""

    text: str = ""
    path: tuple[object, ...] = ()
    set_text: str = ""
    """If this is an item of a set, the text of that set."""

    def child(self, form: Form, step: Step) -> Self | None:
        """Return a part, unless the path leads elsewhere."""
        if self.words and step not in form.steps_for(self.words[0]):
            return None
        name: object = step if isinstance(form, ListForm) else form.name_of(step)
        if isinstance(form, DictForm) and isinstance(step, bytes):
            name = form.key.json_of(step)
        text = (self.text + form.text_of(step)).removeprefix(".")
        set_text = self.text if isinstance(form, SetForm) else ""
        return type(self)(form.child(step), self.words[1:], text, (*self.path, name), set_text)

    def at(self, path: Sequence[Step]) -> Self | None:
        """Follow the path of a change."""
        place: Self | None = self
        for step in path:
            place = place and place.child(place.outline.form_with(step), step)
        return place

    def is_reached_in(self, node: Node) -> bool:
        """Whether the rest of the operator's path exists in this value."""
        if not self.words:
            return True
        form, parts = _parts_of(self.outline, node)
        if form is None:
            return False
        children = {step: self.child(form, step) for step in form.steps_for(self.words[0])}
        return any(
            child and step in parts and child.is_reached_in(parts[step])
            for step, child in children.items()
        )

    def set(self, node: Node) -> ShownChange:
        if self.set_text:
            text = f"{self.set_text}.add({brief(self.path[-1])})"
            return ShownChange(text, {"op": "add", "path": self.path})
        value = self.outline.json_of(node)
        fields = {"op": "set", "path": self.path, "value": value}
        return ShownChange(f"{self.text} = {brief(value)}", fields)

    def delete(self) -> ShownChange:
        text = f"del {self.text}"
        if self.set_text:
            text = f"{self.set_text}.remove({brief(self.path[-1])})"
        return ShownChange(text, {"op": "delete", "path": self.path})

    def splice(self, start: int, stop: int, nodes: list[Node]) -> Iterator[ShownChange]:
        """A splice that changes the length also moves all later items."""
        index = int(self.words[0]) if self.words and self.words[0].isdecimal() else start
        if index < start or (index >= stop and stop - start == len(nodes) > 0):
            return
        item = self.outline.form_with(start).child(start)
        items = [item.json_of(node) for node in nodes]
        fields = {"op": "splice", "path": self.path, "start": start, "stop": stop, "value": items}
        yield ShownChange(f"{self.text}[{start}:{stop}] = {brief(items)}", fields)


def _parts_of(outline: Outline, node: Node) -> tuple[Form | None, dict[Step, Node]]:
    form_and_parts = opened(outline, node)
    if form_and_parts is None:
        return None, {}
    form, parts = form_and_parts
    if isinstance(parts, dict):
        return form, dict[Step, Node](parts.items())
    return form, dict(enumerate(parts[first_index(parts) :]))


def of_tree(
    data: bytes, replaced: dict[int, bytes] | None, outline: Outline, words: Words
) -> Iterator[ShownChange]:
    """Describe the changes of a step. `replaced` is from its trail, if the node has that."""
    root = _Location(outline, words)
    knows_all = replaced is not None and len(replaced) < MAX_REPLACED
    changes: list[Any] = msgpack.decode(data) if data else []
    for index, (kind, path, *rest) in enumerate(changes):
        place = None if path[0] == SCHEMA else root.at(path)
        old = (replaced or {}).get(index, None if knows_all else LARGE)
        if place is None:
            continue
        if kind == DELETE:
            yield place.delete()
        elif kind == MOVE_FIRST:
            yield ShownChange(f"move {place.text} first", {"op": "move_first", "path": place.path})
        elif kind != SET:
            yield from place.splice(*rest)
        elif old == LARGE:  # it may have had anything
            yield place.set(*rest)
        else:
            yield from _differences(place, old, *rest)


def _differences(place: _Location, old: Node | None, new: Node) -> Iterator[ShownChange]:
    """The log replaces a small container or composite as a whole. Find the parts that differ."""
    if old is not None and join(old) == join(new):
        return
    old_form, before = (None, {}) if old is None else _parts_of(place.outline, old)
    form, after = _parts_of(place.outline, new)
    if form is None or form is not old_form or not _is_told_by_parts(form, before, after):
        if place.is_reached_in(new) or (old is not None and place.is_reached_in(old)):
            yield place.set(new)
    elif isinstance(form, ListForm) and len(before) != len(after):
        yield from _splice_between(place, [*before.values()], [*after.values()])
    else:
        for step in before | after:
            if (child := place.child(form, step)) is None:
                continue
            if step in after:
                yield from _differences(child, before.get(step), after[step])
            else:
                yield child.delete()


def _is_told_by_parts(form: Form, before: dict[Step, Node], after: dict[Step, Node]) -> bool:
    """Whether setting and deleting keys gives the new order of a dict."""
    if type(form) is not DictForm:
        return True
    kept = [key for key in before if key in after]
    return kept == [*after][: len(kept)]


def _splice_between(place: _Location, old: list[Node], new: list[Node]) -> Iterator[ShownChange]:
    shared = min(len(old), len(new))
    start = 0
    while start < shared and join(old[start]) == join(new[start]):
        start += 1
    same_end = 0
    while start + same_end < shared and join(old[-1 - same_end]) == join(new[-1 - same_end]):
        same_end += 1
    return place.splice(start, len(old) - same_end, new[start : len(new) - same_end])


def of_effects(effects: Sequence[StoredEffect], words: Words) -> Iterator[ShownChange]:
    """Describe the timers and jobs of a step."""
    for effect in effects:
        change = _of_effect(effect)
        if _overlaps(words, change.fields["path"]):
            yield change


def _of_effect(effect: StoredEffect) -> ShownChange:
    if isinstance(effect, JobPut):
        job = untyped(effect.job)
        fields = {"op": "put", "path": [effect.queue], "value": job}
        return ShownChange(f"{effect.queue}.put({brief(job)})", fields)
    key = untyped(effect.key)
    path = [effect.attribute, key]
    timer = f"{effect.attribute}[{brief(key)}]"
    if not isinstance(effect, TimerSet):
        return ShownChange(f"cancel the timer {timer}", {"op": "cancel_timer", "path": path})
    command = name_of_call(effect.call)
    seconds = effect.delay_ms / 1000
    fields = {"op": "set_timer", "path": path, "command": command, "seconds": seconds}
    return ShownChange(f"set the timer {timer} to {command} in {seconds:g} s", fields)


# SQL.


def of_statements(data: bytes, words: Words) -> Iterator[ShownChange]:
    """Describe each run of a statement. A path is a name in it, and then values that it uses."""
    if not data:
        return
    _, changes = stored_sql.decode(data)
    for statement in changes.statements:
        sql = changes.texts[statement.text]
        missing = [word for word in words if not _has_word(sql, word)]
        if words and words[0] in missing:
            continue
        for number, row in enumerate(statement.rows, start=1):
            parameters = _ANYTHING.shown(row)
            values = [*parameters.values()] if isinstance(row, dict) else parameters
            if len(statement.rows) == 1 and statement.rowid is not None:
                values = [*values, statement.rowid]  # SQLite may have chosen the key of a new row
            if all(any(is_named_by(word, value) for value in values) for word in missing):
                has_failed = bool(statement.error) and number == len(statement.rows)
                count = statement.count if len(statement.rows) == 1 else None
                yield _of_run(sql, parameters, count, has_failed=has_failed)


def _has_word(sql: str, word: str) -> bool:
    return re.search(rf"(?<!\w){re.escape(word)}(?!\w)", sql, re.IGNORECASE) is not None


def _of_run(sql: str, parameters: object, count: int | None, *, has_failed: bool) -> ShownChange:
    text = " ".join(sql.split())
    if parameters:
        text += f"  {brief(parameters)}"
    if has_failed:
        text += "  (failed)"
    elif count == 0:
        text += "  (no rows)"
    fields = {"op": "sql", "sql": sql, "parameters": parameters, "rows": count}
    return ShownChange(text, fields | {"failed": has_failed})


# The shared objects.


def of_objects(changes: list[ObjectChange], words: Words) -> Iterator[ShownChange]:
    """Describe changes of the shared objects."""
    for each in changes:
        if _overlaps(words[:1], [each.name]):
            text, fields = _of_object(each)
            if _overlaps(words, fields["path"]):
                yield ShownChange(text, fields | {"shared": True})


def _of_object(change: ObjectChange) -> ShownChange:
    name = change.name
    if change.key is None:
        return ShownChange(f"del {name}", {"op": "delete", "path": [name]})
    is_queue = len(change.key) == _ITEM_KEY_BYTES and change.key[0] == 0  # no value starts so
    path = [name, untyped(change.key)] if change.key and not is_queue else [name]
    place = f"{name}[{brief(path[1])}]" if path[1:] else name
    if change.value is None and is_queue:
        return ShownChange(f"{name}.pop()", {"op": "pop", "path": path})
    if change.value is None:
        return ShownChange(f"del {place}", {"op": "delete", "path": path})
    if change.value == b"":
        return ShownChange(f"{name}.add({brief(path[-1])})", {"op": "add", "path": path})
    if isinstance(change.value, int):
        shown = f"<{change.value} bytes>"
        value = {"value_bytes": change.value}
    else:
        value = {"value": untyped(change.value)}
        shown = brief(value["value"])
    if is_queue:
        return ShownChange(f"{name}.put({shown})", {"op": "put", "path": path} | value)
    return ShownChange(f"{place} = {shown}", {"op": "set", "path": path} | value)


# Calls whose changes the log does not have.


def of_call(name: str, arguments: list[Any], words: Words) -> Iterator[ShownChange]:
    """Describe a call itself. A path is values among its arguments."""
    if all(any(is_named_by(word, value) for value in arguments) for word in words):
        text = f"{name}({', '.join(map(brief, arguments))})"
        yield ShownChange(text, {"op": "call", "arguments": arguments})
