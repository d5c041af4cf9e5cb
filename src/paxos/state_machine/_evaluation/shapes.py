"""Shapes: how the values of one place in the state are encoded, decoded and inspected.

The encodings are a stored format. A value is MessagePack, as msgspec writes it, except where the
docstring of its shape says otherwise. A *native* shape leaves its whole value to msgspec, which is
several times faster. The others take it apart in Python, and yield the same bytes.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime
from enum import Enum
from importlib import import_module
from operator import length_hint
from typing import Any, ClassVar, Final, cast

from msgspec import ValidationError, msgpack

from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError
from paxos.state_machine._tree.nodes import Node, array_of, items_of
from paxos.state_machine._types.builtin_types import as_base_class, as_builtin_number, is_text_class
from paxos.state_machine._types.codecs import INVALID
from paxos.state_machine._types.contents import SCALARS
from paxos.state_machine._types.descriptions import ANY, Type
from paxos.state_machine._types.equality import are_equal
from paxos.state_machine._types.reading import load
from paxos.state_machine._types.round_trip import check_round_trip
from paxos.state_machine._types.writing import keeping_offsets, with_offset

type Seen = dict[int, tuple[Any, Shape]]
"""The objects that a command leaves in the state, by ID, each before those that it contains."""


class View:
    """The base class of the lazy stand-ins for large containers."""

    __slots__ = ()

    _kind: ClassVar[type]
    """The class that it stands in for."""

    def copy(self) -> Any:
        """Return a real container with the same items."""
        raise NotImplementedError

    def _unwatched_length(self) -> int:
        """Unlike `len`, this does not make a watch depend on the whole container."""
        raise NotImplementedError

    def _touched(self) -> Iterable[Any]:
        """Return the items that the call has stored, and those that it may have changed."""
        raise NotImplementedError


def length_of(value: object) -> int:
    """Return the length of a container or a view, or else 0. No watch will depend on it."""
    if isinstance(value, View):
        return value._unwatched_length()  # pyright: ignore[reportPrivateUsage] - hidden from users
    return length_hint(value)


def _encodable(value: Any) -> Any:
    if isinstance(value, View):
        return value.copy()
    if hasattr(value, "maxlen"):  # a deque in the place of a list
        return list(value)
    number = as_builtin_number(value)
    return as_base_class(value) if number is value else number


encode: Final = msgpack.Encoder(enc_hook=_encodable).encode


class Shape:
    """A type without parts, such as `int`, `UUID` or an enum. Also the base class of all shapes.

    Until `finish`, a flag describes only this shape. Afterward, it covers all of its parts.
    """

    is_native = True
    is_mutable = False
    has_composites = False
    has_containers = False
    has_datetimes = False

    has_offsets = False
    """Whether it has a datetime outside of keys, which keeps its offset."""

    has_instant_keys = False
    """Whether it has keys with a datetime. Only a view finds them in the hour that repeats."""

    is_exact = True
    """Whether equal values have equal encodings. Only such keys can be looked up as bytes."""

    is_canonical = True
    """Whether decoding and encoding returns the stored bytes."""

    is_inspected = False
    """Whether `inspect` has anything to do."""

    has_view = False
    """Whether a large value of this shape, and not only of its parts, can be a view."""

    verbatim: type | None = None
    """A class whose instances always fit, and are read back exactly as they were written."""

    declared: Type = ANY
    _checks_floats = False

    def __init__(self, place: str, annotation: Any, kind: Any) -> None:
        self.place = place
        self.annotation = annotation
        self.kind = kind
        """The class of the decoded values."""

        self.parts: Sequence[Shape] = ()
        self.decoded_by: set[str] = set()
        """The methods that the log has named for decoding a large value of this shape whole."""

        self.encode: Callable[[Any], bytes] = self._encode
        self.decode: Callable[[bytes], Any] = self._decode
        self._decode_array: Callable[[bytes], list[Any]] | None = None

    def reachable(self) -> list[Shape]:
        """Return this shape and all that it contains, each once, even if they are recursive."""
        found: dict[Shape, None] = {self: None}
        pending: list[Shape] = [self]
        for shape in pending:  # grows during the loop
            for part in shape.parts:
                if part not in found:
                    found[part] = None
                    pending.append(part)
        return pending

    def finish(self) -> None:
        """Take over the flags of all parts, which must be complete, and choose the codec."""
        shapes = self.reachable()
        self.is_native = all(shape.is_native for shape in shapes)
        self.is_exact = all(shape.is_exact for shape in shapes)
        self.is_canonical = all(shape.is_canonical for shape in shapes)
        self.is_mutable = any(shape.is_mutable for shape in shapes)
        self.has_composites = any(shape.has_composites for shape in shapes)
        self.has_containers = any(shape.has_containers for shape in shapes)
        self.has_datetimes = any(shape.has_datetimes for shape in shapes)
        self.has_offsets = any(shape.has_offsets for shape in shapes)
        self.has_instant_keys = any(shape.finds_instants for shape in shapes)
        has_inspected = any(shape.is_inspected for shape in shapes)
        self.is_inspected = (
            has_inspected or self.is_mutable or self.has_composites or self.has_containers
        )
        derives_fields = any(each.composite.post_init for each in self.declared.composites)
        self._checks_floats = not derives_fields and any(shape.kind is float for shape in shapes)
        if self.is_native:
            self._use_msgspec()

    @property
    def finds_instants(self) -> bool:
        """Whether this very shape has keys with a datetime."""
        return False

    @property
    def uses_msgspec(self) -> bool:
        """Whether msgspec decodes the whole value."""
        return self._decode_array is not None

    def _use_msgspec(self) -> None:
        try:
            self.decode = msgpack_decoder(self.annotation).decode
            self._decode_array = msgpack_decoder(cast("Any", list)[self.annotation]).decode
        except (TypeError, NameError) as error:
            if not self.parts:
                raise MisuseError(f"{self.place} cannot be stored: {error}") from error
        else:
            self.encode = self._native_encoder()

    def _native_encoder(self) -> Callable[[Any], bytes]:
        return keeping_offsets(self.declared, encode, self._encode) if self.has_offsets else encode

    def _encode(self, value: Any) -> bytes:
        raise NotImplementedError

    def _decode(self, data: bytes) -> Any:
        raise NotImplementedError

    def decode_all(self, leaves: list[bytes]) -> list[Any]:
        """Decode many values, in one call to C if possible."""
        if self._decode_array is None:
            return list(map(self.decode, leaves))
        return self._decode_array(array_of(leaves))

    def checked(self, value: object, data: bytes) -> bytes:
        """Return what a read of a value's bytes will find. Raises an error if it does not fit."""
        decoded = self.decode(data)
        normal = self.encode(decoded)
        if normal != data and self._checks_floats:
            if are_equal(value, decoded):
                return normal
            check_round_trip(value, decoded, self.declared)  # a float may have rounded an int
        if normal != data and self.encode(self.decode(normal)) != normal:
            raise MisuseError(
                f"each read would change {self.place}, because `__post_init__` runs again: set "
                "the field only if it is empty, or use a `default_factory`"
            )
        return normal

    def check_intact(self, value: object) -> None:
        """Raise `MisuseError` if a value would be read back as something else."""
        try:
            check_round_trip(value, self.decode(self.encode(value)), self.declared)
        except INVALID as error:
            raise self.misfit(value, error) from None

    def of_value(self, value: object) -> Shape:
        """Return the shape of this particular value."""
        return self

    def of_node(self, node: Node) -> Shape:
        """Return the shape of this particular branch."""
        return self

    def may_be(self, node: Node) -> bool:
        """Whether a branch can be a value of this shape, as opposed to another in its union."""
        return False

    def inspect(self, value: Any, seen: Seen) -> None:
        """Raise `MisuseError` if storing this value would change what it means."""

    def inspect_all(self, values: Iterable[Any], seen: Seen) -> None:
        """Inspect each of these values."""
        if self.is_inspected:
            inspect = self.inspect
            for value in values:
                inspect(value, seen)

    def claim(self, value: object, seen: Seen) -> None:
        """Note that a mutable object is here. Raises `MisuseError` if it is also elsewhere."""
        if id(value) in seen:
            _, other = seen[id(value)]
            where = f"both {other.place} and {self.place}"
            if other.place == self.place:
                where = f"two places of {self.place}"
            raise MisuseError(
                f"one {value.__class__.__name__} is stored in {where}, where a change to one "
                "would not reach the other: store its key, or a `copy.deepcopy` of it"
            )
        seen[id(value)] = value, self

    def misfit(self, value: object, problem: object = "") -> MisuseError:
        """Return the error for a value that this place cannot hold."""
        reason = f" ({problem!s:.200})" if problem else ""
        return MisuseError(
            f"{self.place} cannot hold this {value.__class__.__name__}{reason}: store a value of "
            "the declared type, or change the annotation"
        )


class ByteArray(Shape):
    """The only mutable type without parts."""

    is_mutable = True
    is_exact = False

    def inspect(self, value: Any, seen: Seen) -> None:
        if type(value) is bytearray:
            self.claim(value, seen)


class Moment(Shape):
    """A datetime. One with an offset is ISO 8601 text, unless it is in a key."""

    has_datetimes = True

    def __init__(self, place: str, annotation: Any, kind: Any, *, is_key: bool) -> None:
        super().__init__(place, annotation, kind)
        self.has_offsets = not is_key

    def _native_encoder(self) -> Callable[[Any], bytes]:
        return self._encode if self.has_offsets else encode

    def _encode(self, value: Any) -> bytes:
        return encode(with_offset(value))


class EnumShape(Shape):
    """An enum. `lacked` has the `repr` of each value that only other releases have."""

    is_inspected = True

    def __init__(self, place: str, cls: Any, lacked: set[str]) -> None:
        super().__init__(place, cls, cls)
        self._lacked = lacked
        self._decode_member: Callable[[bytes], Any] = msgpack_decoder(cls).decode
        has_fallback = cls._missing_.__module__ != Enum.__module__
        self.is_native = not (lacked and has_fallback)  # it would replace such a member

    def _encode(self, value: Any) -> bytes:
        return encode(value)

    def _decode(self, data: bytes) -> Any:
        value = repr(msgpack.decode(data))
        if value in self._lacked:
            raise ValidationError(f"Invalid enum value {value}")
        return self._decode_member(data)

    def inspect(self, value: Any, seen: Seen) -> None:
        if value.__class__ is not self.kind:
            self.check_intact(value)

    def inspect_all(self, values: Iterable[Any], seen: Seen) -> None:
        others = [value for value in values if type(value) is not self.kind]
        super().inspect_all(others, seen)


class Anything(Shape):
    """A place without a type. It holds only what MessagePack returns in the same form."""

    is_mutable = True
    is_exact = False

    def __init__(self, place: str) -> None:
        super().__init__(place, Any, object)

    def inspect(self, value: Any, seen: Seen) -> None:
        kind: type = value.__class__
        if kind in SCALARS or (issubclass(kind, datetime) and value.tzinfo is not None):
            return
        if kind is not tuple and not issubclass(kind, dict | list):
            raise self.misfit(value, "without a type, it would be read back as something else")
        if kind is not tuple:
            self.claim(value, seen)
        self.inspect_all(value, seen)
        if issubclass(kind, dict):
            self.inspect_all(value.values(), seen)


class Text(Shape):
    """A path, an IP address or a time zone, as its `str`."""

    is_native = False
    is_exact = False
    is_inspected = True

    def __init__(self, place: str, cls: type) -> None:
        super().__init__(place, cls, cls)
        self.decode = msgpack_decoder(cls, dec_hook=load).decode
        self._intact: type | None = None
        """The class of the decoded values. For `Path`, that is `PosixPath`."""

    def _encode(self, value: Any) -> bytes:
        return encode(str(value) if is_text_class(value.__class__) else value)

    def inspect(self, value: Any, seen: Seen) -> None:
        if value.__class__ is not self._intact:
            self.check_intact(value)
            self._intact = self.decode(self.encode(value)).__class__


class Adapted(Shape):
    """A type that only Pydantic knows, such as a URL. It is stored in its JSON form."""

    is_native = False
    is_exact = False
    is_inspected = True

    def __init__(self, place: str, annotation: Any) -> None:
        super().__init__(place, annotation, annotation)
        pydantic = import_module("pydantic")
        try:
            self._adapter = pydantic.TypeAdapter(annotation)
        except pydantic.PydanticUserError as error:
            raise MisuseError(
                f"{place} cannot store a {annotation}: use a dataclass or a built-in type"
            ) from error

    def inspect(self, value: Any, seen: Seen) -> None:
        is_pydantics = value.__class__ is self.kind and self.kind.__module__.startswith("pydantic")
        if not is_pydantics and not isinstance(value, Iterator):  # the check would exhaust it
            self.check_intact(value)

    def _encode(self, value: Any) -> bytes:
        if hasattr(value, "get_secret_value"):  # its JSON form is masked
            return encode(value.get_secret_value())
        return encode(self._adapter.dump_python(value, mode="json", warnings=False))

    def _decode(self, data: bytes) -> Any:
        return self._adapter.validate_python(msgpack.decode(data))


class Tuple(Shape):
    """A tuple. It is always decoded whole."""

    def __init__(self, place: str, items: list[Shape], *, repeats: bool) -> None:
        annotations = [item.annotation for item in items]
        arguments = (*annotations, ...) if repeats else tuple(annotations)
        super().__init__(place, cast("Any", tuple)[arguments], tuple)
        self.parts = items
        self.repeats = repeats

    def _with_shapes(self, values: Sequence[Any]) -> Iterable[tuple[Shape, Any]]:
        if self.repeats:
            return [(self.parts[0], value) for value in values]
        if len(values) != len(self.parts):
            raise ValidationError(f"Expected {len(self.parts)} items, got {len(values)}")
        return zip(self.parts, values, strict=True)

    def _encode(self, value: Any) -> bytes:
        return array_of([shape.encode(item) for shape, item in self._with_shapes(value)])

    def _decode(self, data: bytes) -> Any:
        return tuple(shape.decode(item) for shape, item in self._with_shapes(items_of(data)))

    def inspect(self, value: Any, seen: Seen) -> None:
        kind: type = value.__class__
        if not issubclass(kind, tuple | list) or not (
            self.repeats or len(value) == len(self.parts)
        ):
            raise self.misfit(value)
        for shape, item in self._with_shapes(value):
            shape.inspect(item, seen)
