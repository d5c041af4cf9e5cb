"""Turns stored bytes and paths into JSON and back, by the stored schema alone.

A composite is an object with the stored names of its fields, and a set is an array. A key is
written as a *word*: as JSON, in which a string needs no quotes. Words also name the steps of a
path.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from typing import Any, Final, cast

import msgspec
from msgspec import msgpack

from paxos.codec._decision import UNREADABLE
from paxos.state_machine._evaluation.schema import Schema, Stored
from paxos.state_machine._operator import scalars
from paxos.state_machine._tree.nodes import (
    NIL,
    Node,
    array_of,
    entries_of,
    is_array,
    is_map,
    items_of,
    join,
    map_of,
)

type Step = bytes | int
"""An encoded key or name, or an index."""

type Branch = dict[bytes, Node] | list[Node]

_TAG: Final = "$tag"
"""The name of the tag of a struct that is stored as an array."""

_ANYWHERE: Final = "?"
"""A place that no schema has, so that it may hold anything."""

_PLAIN: Final = frozenset({str, int, bool, type(None)})
_COMPOSITE: Final = re.compile(r"(record|row)(?: named (.*))?", re.DOTALL)
_LABEL: Final = "a type named "
_TUPLE: Final = "tuple of "


class _EncodedKey(bytes):
    """A key of a decoded map that Python could not hash."""


def json_text(value: object) -> str:
    """Return the result of `json_of` as one line."""
    return msgspec.json.format(msgspec.json.encode(value), indent=0).decode()


@lru_cache(maxsize=4)
def outline_of(schema: bytes | None) -> Outline:
    """Return the outline of a whole state. Raises `SchemaError` for a schema of a later release."""
    return Outline(Schema(schema, "", frozenset()).stored, "", {})


class Outline:
    """What the schema says about the values at one place. Any thread may use it."""

    def __init__(self, stored: Stored, place: str, known: dict[str, Outline]) -> None:
        self.stored = stored
        self.place = place
        self.is_key = ".keys()" in place
        self._known = known
        described = stored.places.get(place)
        self.kinds = ["Any" if place else "record"]
        if described is not None:
            self.kinds = [*described.first_kinds, *described.later_kinds]

    def at(self, place: str) -> Outline:
        """Return the outline of another place."""
        if place not in self.stored.places:
            place = _ANYWHERE
        if place not in self._known:
            self._known[place] = Outline(self.stored, place, self._known)
        return self._known[place]

    @cached_property
    def forms(self) -> list[Form]:
        """The ways in which its values have parts."""
        return [form for kind in self.kinds for form in self._forms_of(kind)]

    def _forms_of(self, kind: str) -> list[Form]:
        if composite := _COMPOSITE.fullmatch(kind):
            return [
                _Row(self, composite[2])
                if composite[1] == "row"
                else _Composite(self, composite[2])
            ]
        if kind.startswith(_LABEL):
            return [_Labeled(self, kind.removeprefix(_LABEL))]
        if kind.startswith(_TUPLE):
            return [Form(self)]
        if kind == "dict":
            is_set = self.at(f"{self.place}[key]").kinds == ["None"]
            return [SetForm(self) if is_set else DictForm(self)]
        if kind == "Any":
            return [DictForm(self), ListForm(self)]
        return [ListForm(self)] if kind == "list" else []

    @cached_property
    def _scalar_kinds(self) -> list[str]:
        kinds = [kind for kind in self.kinds if kind == "Any" or not self._forms_of(kind)]
        return [*kinds, "None"] if f"{_LABEL}NoneType" in self.kinds else kinds

    @property
    def type_text(self) -> str:
        """The type, such as `dict[int, record]`. The schema has no names of classes."""
        names: list[str] = []
        for kind in self.kinds:
            forms = self._forms_of(kind)
            names.append(forms[0].type_text() if len(forms) == 1 else kind)
        return " | ".join(names)

    # From bytes to JSON.

    def json_of(self, node: Node) -> Any:
        """Return a stored value as JSON can hold it."""
        return self.shown(_decoded(join(node)))

    def shown(self, value: Any) -> Any:
        """Like `json_of`, for a decoded value."""
        kind: type = value.__class__
        if kind in _PLAIN:
            return value
        if kind is _EncodedKey:
            return self.json_of(bytes(value))
        if kind is not dict and kind is not list and kind is not tuple:
            return scalars.shown(value)
        return self._form_of(value).shown(value)

    def form_of(self, branch: Branch) -> Form:
        """Return the form of a map or an array. Its first entry has any tag or label."""
        if isinstance(branch, list):
            return self._form_of([_head(item) for item in branch[:1]])
        key = next(iter(branch), None)
        return self._form_of({} if key is None else {_head(key): _head(branch[key])})

    def _form_of(self, value: Any) -> Form:
        for form in self.forms:
            if form.fits(value):
                return form
        anywhere = self.at(_ANYWHERE)
        return DictForm(anywhere) if isinstance(value, dict) else ListForm(anywhere)

    # From JSON to bytes.

    def stored_of(self, value: Any) -> bytes:
        """Encode parsed JSON. Raises `ValueError` if it cannot be a value of this place."""
        for data in self.encodings(value):
            return data
        raise ValueError(f"{self.place} holds {self.type_text}")

    def encodings(self, value: Any) -> Iterator[bytes]:
        """Yield each way to store parsed JSON. Raises `ValueError` if a part of it does not fit."""
        if value.__class__ not in {dict, list}:
            return scalars.encodings(value, self._scalar_kinds, is_key=self.is_key)
        forms = self.forms or self.at(_ANYWHERE).forms  # the class checks an unknown kind
        return (form.stored_of(value) for form in forms if form.takes(value))

    def keys_for(self, word: str) -> list[bytes]:
        """Return the encoded keys that a word may mean, the most likely first."""
        keys: list[bytes] = []
        with suppress(ValueError):
            keys += self.encodings(scalars.parsed(word))
        as_text = list(self.encodings(word))
        is_untyped = self.kinds == ["Any"] and not word.startswith('"')
        return as_text + keys if is_untyped else keys + as_text

    @cached_property
    def has_text_keys(self) -> bool:
        """Whether a name in a JSON object is the key itself, as opposed to a word."""
        return self.kinds == ["Any"] or scalars.TEXT_KINDS.issuperset(self.kinds)

    # Paths.

    def follow(self, path: Sequence[Any]) -> tuple[str, Outline]:
        """Return a path as text, such as `orders[7].status`, and the outline at its end."""
        text = ""
        outline = self
        for step in path:
            form = outline.form_with(step)
            text += form.text_of(step)
            outline = form.child(step)
        return text.removeprefix("."), outline

    def overlaps(self, words: Sequence[str], path: Sequence[Any]) -> bool:
        """Whether a path is the one that these words name, or lies above or below that."""
        outline = self
        for word, step in zip(words, path, strict=False):
            form = outline.form_with(step)
            if step not in form.steps_for(word):
                return False
            outline = form.child(step)
        return True

    def form_with(self, step: Step) -> Form:
        """A path has no tags, so in a union, this is the first composite that has such a field."""
        forms = [*self.forms, *self.at(_ANYWHERE).forms]
        return next(form for form in forms if form.has(step))


class Form:
    """One way in which values have parts. This base class is a tuple of a fixed length."""

    is_container = False
    """Whether it can have any number of parts."""

    is_object = False
    """Whether JSON shows it as an object."""

    def __init__(self, owner: Outline) -> None:
        self._owner = owner

    def type_text(self) -> str:
        """Describe the type."""
        return "tuple"

    def fits(self, value: Any) -> bool:
        """Whether a decoded map or array has this form."""
        return value.__class__ is not dict

    def takes(self, value: Any) -> bool:
        """Whether a JSON object or array is meant as this form."""
        return self.fits(value)

    def has(self, step: Step) -> bool:
        """Whether a path can go on with this step."""
        return isinstance(step, int)

    def child(self, step: Step) -> Outline:
        """Return the outline of a part."""
        return self._owner.at(f"{self._owner.place}[{step!s}]")

    def steps_for(self, word: str) -> list[Step]:
        """Return the steps that a word may mean, the most likely first."""
        return [int(word)] if re.fullmatch(r"[0-9]{1,18}", word) else []

    def name_of(self, step: Step) -> str:
        """Return the name of a part in a JSON object."""
        return str(step)

    def text_of(self, step: Step) -> str:
        """Return a step as Python would write it."""
        return f"[{step!s}]"

    def defaults(self) -> dict[Step, bytes]:
        """Return the values of the parts that a stored value may lack."""
        return {}

    def shown(self, value: Any) -> Any:
        """Return a decoded value as JSON can hold it."""
        return [self.child(index).shown(item) for index, item in enumerate(value)]

    def stored_of(self, value: Any) -> bytes:
        """Encode parsed JSON that this form `takes`."""
        return array_of([self.child(index).stored_of(item) for index, item in enumerate(value)])


class ListForm(Form):
    """A list, a deque or a tuple of any length."""

    is_container = True

    def __init__(self, owner: Outline) -> None:
        super().__init__(owner)
        self._item = owner.at(f"{owner.place}[]")

    def type_text(self) -> str:
        return f"list[{self._item.type_text}]"

    def child(self, step: Step) -> Outline:
        return self._item

    def shown(self, value: Any) -> Any:
        has_bound = bool(value) and isinstance(value[0], msgpack.Ext)
        return [self._item.shown(item) for item in value[has_bound:]]


class DictForm(Form):
    """A dict of any kind."""

    is_container = True
    is_object = True

    def __init__(self, owner: Outline) -> None:
        super().__init__(owner)
        self.key = owner.at(f"{owner.place}.keys()")
        self._item = owner.at(f"{owner.place}[key]")

    def type_text(self) -> str:
        return f"dict[{self.key.type_text}, {self._item.type_text}]"

    def fits(self, value: Any) -> bool:
        return value.__class__ is dict

    def has(self, step: Step) -> bool:
        return isinstance(step, bytes)

    def child(self, step: Step) -> Outline:
        return self._item

    def steps_for(self, word: str) -> list[Step]:
        return [*self.key.keys_for(word)]

    def name_of(self, step: Step) -> str:
        return self._name_of(self.key.json_of(cast("bytes", step)))

    def _name_of(self, key: object) -> str:
        if type(key) is int:
            return str(key)
        if isinstance(key, str) and (self.key.has_text_keys or not _is_json(key)):
            return key
        return json_text(key)

    def text_of(self, step: Step) -> str:
        return f"[{json_text(self.key.json_of(cast('bytes', step)))}]"

    def shown(self, value: Any) -> Any:
        return {
            self._name_of(self.key.shown(key)): self._item.shown(item)
            for key, item in value.items()
        }

    def stored_of(self, value: Any) -> bytes:
        return map_of({self._key_of(name): self._item.stored_of(it) for name, it in value.items()})

    def _key_of(self, name: str) -> bytes:
        keys = [] if self.key.has_text_keys else self.key.keys_for(name)
        return keys[0] if keys else self.key.stored_of(name)


class SetForm(DictForm):
    """A set, which is stored as a map to nil."""

    is_object = False

    def type_text(self) -> str:
        return f"set[{self.key.type_text}]"

    def takes(self, value: Any) -> bool:
        return isinstance(value, list)

    def shown(self, value: Any) -> Any:
        return [self.key.shown(key) for key in value]

    def stored_of(self, value: Any) -> bytes:
        return map_of(dict.fromkeys(sorted(map(self.key.stored_of, value)), NIL))


class _Named(Form):
    """A map whose parts have fixed names."""

    is_object = True

    def __init__(self, owner: Outline, places: dict[str, str]) -> None:
        super().__init__(owner)
        self._places = places

    @cached_property
    def _children(self) -> dict[str, Outline]:
        return {name: self._owner.at(place) for name, place in self._places.items()}

    def _named(self, name: str) -> Outline:
        return self._children.get(name) or self._owner.at(_ANYWHERE)

    def has(self, step: Step) -> bool:
        return isinstance(step, bytes) and self.name_of(step) in self._places

    def child(self, step: Step) -> Outline:
        return self._named(self.name_of(step))

    def steps_for(self, word: str) -> list[Step]:
        return [msgpack.encode(word)]

    def name_of(self, step: Step) -> str:
        return str(_decoded(cast("bytes", step)))

    def text_of(self, step: Step) -> str:
        return f".{self.name_of(step)}"

    def shown(self, value: Any) -> Any:
        return {
            name: item if item.__class__ in _PLAIN else self._named(name).shown(item)
            for name, item in value.items()
        }

    def stored_of(self, value: Any) -> bytes:
        return map_of(
            {msgpack.encode(name): self._named(name).stored_of(it) for name, it in value.items()}
        )


class _Labeled(_Named):
    """A member of a union that is stored under its label."""

    def __init__(self, owner: Outline, label: str) -> None:
        super().__init__(owner, {label: f"{owner.place}({label})"})
        self._label = label

    def type_text(self) -> str:
        return "None" if self._label == "NoneType" else self._label

    def fits(self, value: Any) -> bool:
        return value.__class__ is dict and value.keys() == self._places.keys()


class _Composite(_Named):
    """A composite that is stored as a map, after its tag if it has one."""

    def __init__(self, owner: Outline, tag: str | None) -> None:
        place = owner.place if tag is None else f"{owner.place}({tag})"
        place = owner.stored.recursions.get(place, place)
        fields = owner.stored.composites.get(place, {})
        super().__init__(owner, {name: f"{place}.{name}" if place else name for name in fields})
        self._tag = tag
        self._defaults = {
            name: field.default
            for name, field in fields.items()
            if field.may_be_absent and field.default is not None and not owner.is_key
        }

    def type_text(self) -> str:
        return self._tag or "record"

    def fits(self, value: Any) -> bool:
        if value.__class__ is not dict:
            return False
        others = (str(item) for name, item in value.items() if name not in self._places)
        return self._tag is None or self._tag in others

    def defaults(self) -> dict[Step, bytes]:
        return {self.steps_for(name)[0]: data for name, data in self._defaults.items()}

    def shown(self, value: Any) -> Any:
        fields = super().shown(value)
        for name, data in self._defaults.items():
            if name not in fields:
                fields[name] = self._named(name).json_of(data)
        return fields

    def stored_of(self, value: Any) -> bytes:
        return super().stored_of(self._in_order(value))

    def _in_order(self, value: dict[str, Any]) -> dict[str, Any]:
        """Put the tag first. Refuse a misspelled field, which the class would just ignore."""
        others = [name for name in value if name not in self._places]
        tags = [name for name in others if str(value[name]) == self._tag][:1]
        if unknown := [name for name in others if name not in tags]:
            raise ValueError(
                f"{self._owner.place} has no field {unknown[0]!r}, only {', '.join(self._places)}"
            )
        # A key is found by its bytes, so the order of its fields matters.
        first = [*tags, *self._places] if self._owner.is_key else tags
        return {name: value[name] for name in first if name in value} | value


class _Row(_Composite):
    """A composite that is stored as an array. JSON may give it as an object or as an array."""

    def __init__(self, owner: Outline, tag: str | None) -> None:
        super().__init__(owner, tag)
        self._names = [*self._places] if tag is None else [_TAG, *self._places]

    def fits(self, value: Any) -> bool:
        if value.__class__ is dict:
            return False
        return self._tag is None or [str(item) for item in value[:1]] == [self._tag]

    def takes(self, value: Any) -> bool:
        return super().fits(value) or self.fits(value)

    def has(self, step: Step) -> bool:
        return isinstance(step, int) and self.name_of(step) in self._places

    def steps_for(self, word: str) -> list[Step]:
        return [self._names.index(word)] if word in self._names else []

    def name_of(self, step: Step) -> str:
        is_known = isinstance(step, int) and step < len(self._names)
        return self._names[cast("int", step)] if is_known else str(step)

    def shown(self, value: Any) -> Any:
        return super().shown({self.name_of(index): item for index, item in enumerate(value)})

    def stored_of(self, value: Any) -> bytes:
        if value.__class__ is not dict:
            return Form.stored_of(self, value)
        given = self._in_order(value)
        names = self._names[: len(given)]
        if missing := [name for name in names if name not in given]:
            raise ValueError(f"{self._owner.place} needs the field {missing[0]}")
        return Form.stored_of(self, [given[name] for name in names])


def _decoded(data: bytes) -> Any:
    try:
        return msgpack.decode(data)
    except (TypeError, *UNREADABLE):  # some key is a map
        if is_map(data):
            return {_EncodedKey(key): _decoded(it) for key, it in entries_of(data).items()}
        if is_array(data):
            return [_decoded(item) for item in items_of(data)]
        raise


def first_index(items: list[Node]) -> int:
    """Return where the items of a stored list begin. Those of a deque may follow its `maxlen`."""
    return int(bool(items) and isinstance(_head(items[0]), msgpack.Ext))


def _head(node: Node) -> object:
    """Decode a node if it can be a name or a tag."""
    if not isinstance(node, bytes) or is_map(node) or is_array(node):
        return None
    return msgpack.decode(node)


def _is_json(text: str) -> bool:
    try:
        scalars.parsed(text)
    except ValueError:
        return False
    return True
