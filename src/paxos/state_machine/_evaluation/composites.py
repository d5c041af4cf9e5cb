"""The shape of a composite, and how it keeps the fields that only other releases know."""

from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from copy import deepcopy
from typing import Any, Final, NamedTuple, TypedDict, cast

from msgspec import NODEFAULT, UNSET, Raw, ValidationError, msgpack

from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError
from paxos.state_machine._evaluation.overwritten import assigned_attributes, check_not_overwritten
from paxos.state_machine._evaluation.shapes import Anything, EnumShape, Seen, Shape, encode
from paxos.state_machine._tree.nodes import (
    NIL,
    Node,
    array_of,
    entries_of,
    items_of,
    join,
    map_of,
)
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.composites import Composite, Declared, cached_properties
from paxos.state_machine._types.models import without_parameters

type Step = bytes | int
"""The encoded name of a field, or its index if the composite is stored as an array."""


class Field(NamedTuple):
    """A field that this code has."""

    name: str
    step: Step
    shape: Shape
    declared: Declared
    default: bytes | None
    """What a stored composite means by lacking the field, if the schema says."""


class Unknown(NamedTuple):
    """A field that only other releases have."""

    name: str
    default: bytes | None
    is_removed: bool
    """Whether this code has declared that it no longer needs the field."""


class Decoded(NamedTuple):
    """The stored form of a composite that the running command has decoded."""

    composite: Any
    shape: CompositeShape
    node: Node
    unknown: dict[Step, Node]


ORIGINS: Final = ContextVar[dict[int, Decoded] | None]("origins", default=None)
"""By the ID of each composite that holds more than its fields. Only a command needs them."""


class CompositeShape(Shape):
    """A map from the stored names of its fields, after the tag of a struct that has one.

    A named tuple or an `array_like` struct is an array instead, in the order of the schema.
    """

    has_composites = True

    def __init__(self, place: str, annotation: Any, description: Composite) -> None:
        super().__init__(place, annotation, dict if description.is_dict else description.cls)
        self.description = description
        self.fields: list[Field] = []
        self.unknown: dict[Step, Unknown] = {}
        self.is_mutable = not description.is_frozen
        self.is_model = description.is_model
        self.has_extras = description.has_extras
        self.keeps_origin = False
        self._tag = description.encoded_tag
        self._get: Callable[[Any, str], Any] = _item if description.is_dict else getattr
        self._names = frozenset(field.name for field in description.fields)
        self._attributes = self._names | cached_properties(description.cls)
        self._has_dict = description.cls.__dictoffset__ != 0 and not description.is_dict
        self._has_private = self.is_model and bool(self.kind.__private_attributes__)
        self._extra = Anything(f"an extra field of {place}")
        self._extra.finish()
        self._post_init = description.post_init or _model_post_init(description)
        assigned = assigned_attributes(description.cls) if self._post_init else set[str]()
        self._derives_attributes = bool(description.post_init and assigned - self._attributes)
        self._resettable = sorted(assigned & self._names) if self.is_mutable else []
        """The fields that `_post_init` may assign."""

        self._order = [field.name for field in description.fields]
        self._decode_fields: Callable[[bytes], dict[str, Any]] | None = None
        self._foreign: list[Field] = []
        """The fields that `_decode_fields` leaves encoded."""

    def define(self, fields: list[Field], unknown: dict[Step, Unknown]) -> None:
        """Set the fields. This is a step of its own, because they may refer to this shape."""
        self.fields = fields
        self.unknown = unknown
        self.parts = [field.shape for field in fields]
        has_others = self._has_private or self._derives_attributes
        self.keeps_origin = bool(unknown or has_others or self._resettable)
        self.is_native &= self.description.is_native and not self.keeps_origin
        self.is_canonical &= self.description.post_init is None and not self.keeps_origin
        self.is_exact &= self.description.compares_fields and not unknown

    def speed_up(self) -> None:
        """Let msgspec decode the native fields, if it can. All shapes must be finished."""
        has_plain_names = all(field.step == encode(field.name) for field in self.fields)
        is_special = self.keeps_origin or self.has_extras or self._tag or self.kind is dict
        if self.is_native or is_special or not has_plain_names:
            return
        self._foreign = [field for field in self.fields if not field.shape.uses_msgspec]
        types = {field.name: field.shape.annotation for field in self.fields}
        types |= {field.name: Raw for field in self._foreign}
        fields = cast("Any", TypedDict)(self.kind.__name__, types, total=False)
        self._decode_fields = msgpack_decoder(fields).decode

    @property
    def has_only_fields(self) -> bool:
        """Whether an instance is complete once its fields are set as attributes."""
        if issubclass(self.kind, dict | tuple) or self.description.post_init is not None:
            return False
        if not self.is_model:
            return True
        model = self.kind
        return not (
            self.has_extras or model.__pydantic_post_init__ or model.__pydantic_root_model__
        )

    def are_ordinary(self, composites: list[Any]) -> bool:
        """Whether all of these have this very class, and no attribute that it does not declare."""
        if not {self.kind}.issuperset(map(type, composites)):
            return False
        return not self._has_dict or self._attributes >= set[str]().union(*map(vars, composites))

    def may_be(self, node: Node) -> bool:
        if isinstance(node, bytes) or isinstance(node, list) != self.description.is_positional:
            return False
        entries = entries_in(node)
        return all(entries.get(step) == tag for step, tag in self._tag.items())

    def values_of(self, composite: Any) -> Iterator[tuple[Field, Any]]:
        """Yield each field with its value, which is UNSET if it is absent."""
        for field in self.fields:
            yield field, self._get(composite, field.name)

    def _encode(self, value: Any) -> bytes:
        composite = self._as_composite(value)
        entries: dict[Any, bytes] = dict(self._tag)
        fields = self.fields
        if self.kind is dict:
            order = list(composite)
            fields = sorted(fields, key=lambda each: (*order, each.name).index(each.name))
        for field in fields:
            item = self._get(composite, field.name)
            if item is not UNSET:
                entries[field.step] = field.shape.encode(item)
        if self.has_extras:
            for name, item in composite.__pydantic_extra__.items():
                entries[encode(name)] = encode(item)
        origin = (ORIGINS.get() or {}).get(id(composite)) if self.unknown else None
        if origin is not None:
            entries.update(self._carried(origin))
        return self._row_of(entries) if self.description.is_positional else map_of(entries)

    def _carried(self, origin: Decoded) -> Iterator[tuple[Step, bytes]]:
        """Match unknown fields by name, because the composite may come from another place."""
        steps = {field.name: step for step, field in self.unknown.items()}
        for step, node in origin.unknown.items():
            name = origin.shape.unknown[step].name
            if name in steps:
                yield steps[name], join(node)

    def _row_of(self, entries: dict[int, bytes]) -> bytes:
        items: list[bytes] = []
        for index in range(max(entries, default=-1) + 1):
            unknown = self.unknown.get(index)
            filler = NIL if unknown is None or unknown.default is None else unknown.default
            items.append(entries.get(index, filler))
        return array_of(items)

    def _decode(self, data: bytes) -> Any:
        if self._decode_fields is not None:
            values = self._decode_fields(data)
            if list(values) == self._order:
                for field in self._foreign:
                    values[field.name] = field.shape.decode(bytes(values[field.name]))
                return self.description.build(values)
        node: Any = items_of(data) if self.description.is_positional else entries_of(data)
        return self.open(node, lambda shape, leaf, _: shape.decode(leaf))

    def open(self, node: Node, read: Callable[[Shape, Any, Step], Any]) -> Any:
        """Build a composite from a branch. `read` returns the value of a stored field."""
        entries = entries_in(node)
        if self._tag and not self.may_be(node):
            raise ValidationError(f"{self.place} is not a {self.kind.__name__}")
        values: dict[str, Any] = {}
        for field in self.fields:
            if field.step in entries:
                values[field.name] = read(field.shape, entries[field.step], field.step)
            elif self.kind is not dict or field.declared.default is not UNSET:
                values[field.name] = self._default_of(field)
        if self.kind is dict:
            names = {field.step: field.name for field in self.fields}
            values = {names[step]: None for step in entries if step in names} | values
        composite = self.description.build(values)
        if self.has_extras:
            self._add_extras(composite, entries)
        origins = ORIGINS.get() if self.keeps_origin else None
        if origins is not None:
            unknown = {step: entries[step] for step in self.unknown if step in entries}
            origins[id(composite)] = Decoded(composite, self, node, unknown)
        return composite

    def _default_of(self, field: Field) -> Any:
        if field.default is not None:
            return field.shape.decode(field.default)
        if field.declared.factory is not None:
            return field.declared.factory()
        if field.declared.default is NODEFAULT:
            raise ValidationError(f"Object missing required field `{field.name}`")
        return deepcopy(field.declared.default)

    def _add_extras(self, model: Any, entries: Mapping[Any, Node]) -> None:
        declared = {*self.unknown, *(field.step for field in self.fields)}
        for key, node in entries.items():
            if key not in declared:
                model.__pydantic_extra__[msgpack.decode(key)] = msgpack.decode(join(node))

    def _as_composite(self, value: Any) -> Any:
        """Accept a plain tuple for a named one, which it equals."""
        if value.__class__ is tuple and tuple in self.kind.__mro__:
            return self.kind(*value)
        return value

    def inspect(self, value: Any, seen: Seen) -> None:
        if value.__class__ is not self.kind:
            value = self._check_class(value)
        if not self.description.is_frozen:
            self.claim(value, seen)
        elif self.unknown:
            seen[id(value)] = value, self
        if self._has_dict and (
            self._has_private or not self._attributes.issuperset(value.__dict__)
        ):
            self._check_attributes(value)
        elif self.kind is dict and not self._names.issuperset(value):
            raise self.misfit(value, f"it declares no key {(value.keys() - self._names).pop()!r}")
        if self._resettable:
            self._check_not_reset(value)
        if self.has_extras:
            self._extra.inspect_all(value.__pydantic_extra__.values(), seen)
        for name, intact, inspect in self._inspected:
            item = self._get(value, name)
            if item.__class__ is not intact and item is not UNSET:
                inspect(item, seen)

    @cached_property
    def _inspected(self) -> list[tuple[str, type | None, Callable[[Any, Seen], None]]]:
        """For each such field: its name, a class that needs no inspection, and the method."""
        shapes = {field.name: field.shape for field in self.fields if field.shape.is_inspected}
        return [
            (name, shape.kind if isinstance(shape, EnumShape) else None, shape.inspect)
            for name, shape in shapes.items()
        ]

    def _check_not_reset(self, composite: Any) -> None:
        origin = (ORIGINS.get() or {}).get(id(composite))
        if origin is None or self._post_init is None:
            return

        def was_changed(name: str) -> bool:
            as_read = origin.shape.decode(join(origin.node))
            return not _is_same(getattr(as_read, name), getattr(composite, name))

        check_not_overwritten(composite, self._post_init, self._resettable, was_changed)

    def _check_class(self, value: Any) -> Any:
        composite = self._as_composite(value)
        # `Page` and `Page[int]` are different classes in Pydantic.
        if without_parameters(composite.__class__) is not without_parameters(self.kind):
            raise self.misfit(value, f"it would be read back as a {self.kind.__name__}")
        return composite

    def _check_attributes(self, composite: Any) -> None:
        """Allow an attribute that is not a field only if each read derives it from the fields."""
        fresh = self._others_of(self.decode(self.encode(composite)))
        for name, value in self._others_of(composite).items():
            if name in fresh and (
                _is_same(value, fresh[name]) or self._is_as_read(composite, name)
            ):
                continue
            raise MisuseError(
                f"{self.kind.__name__}.{name} is not a field, so its value would be lost: "
                "declare it as a field, or compute it in a property"
            )

    def _is_as_read(self, composite: Any, name: str) -> bool:
        if not (self._has_private or self._derives_attributes):  # no method assigns it as usual
            return True
        origin = (ORIGINS.get() or {}).get(id(composite))
        if origin is None:
            return False
        as_read = self._others_of(origin.shape.decode(join(origin.node)))
        return _is_same(self._others_of(composite)[name], as_read.get(name, UNSET))

    def _others_of(self, composite: Any) -> dict[str, Any]:
        others = {
            name: item for name, item in composite.__dict__.items() if name not in self._attributes
        }
        if self._has_private:
            others.update(composite.__pydantic_private__ or {})
        return others


def entries_in(node: Any) -> Mapping[Any, Node]:
    """Return the children of a composite's branch, by step."""
    entries: Mapping[Any, Node] = dict(enumerate[Node](node)) if node.__class__ is list else node
    return entries


def check_unknown_fields(origins: dict[int, Decoded], seen: Seen) -> None:
    """Fail if a command has dropped a composite with unknown fields, and made a new one like it.

    A copy that `dataclasses.replace` has made looks just like that, so neither guess is safe.
    """
    made = {shape.kind for key, (_, shape) in seen.items() if key not in origins}
    for key, origin in origins.items():
        if key in seen or origin.shape.kind not in made:
            continue
        for step, node in origin.unknown.items():
            field = origin.shape.unknown[step]
            if not field.is_removed and node != field.default:
                cls = origin.shape.description.cls.__name__
                raise MisuseError(
                    f"replacing a {cls} could lose its stored field {field.name!r}, which this "
                    "code lacks: retry after the deploy. If the field is gone for good, add "
                    f'`__paxos_removed__ = ("{field.name}",)` to {cls}'
                )


def _model_post_init(description: Composite) -> Callable[[Any], object] | None:
    def model_post_init(model: Any) -> None:
        model.model_post_init(None)

    has_one = description.is_model and description.cls.__pydantic_post_init__
    return model_post_init if has_one else None


def _item(composite: Any, name: str) -> Any:
    return composite.get(name, UNSET)


def _is_same(one: object, other: object) -> bool:
    """Compare two values, unless their class has no notion of equality, like a lock."""
    if type(one) is type(other) and type(one).__eq__ is object.__eq__:
        return True
    return (one == other) is True
