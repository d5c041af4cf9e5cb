"""The shapes of dicts, sets and lists of all standard kinds."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from typing import Any, Final, cast

from msgspec import ValidationError, msgpack

from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError
from paxos.state_machine._evaluation.key_index import KeyIndexes
from paxos.state_machine._evaluation.shapes import Seen, Shape, View, encode
from paxos.state_machine._tree.nodes import NIL, Node, array_of, entries_of, items_of, map_of
from paxos.state_machine._types.builtin_types import FROZEN_DICT
from paxos.state_machine._types.codecs import INVALID
from paxos.state_machine._types.equality import is_exact_copy

_BOUND: Final = 1
"""The MessagePack extension type that holds a deque's `maxlen`."""

_EXTENSION_STARTS: Final = frozenset({0xC7, 0xD4, 0xD5, 0xD6, 0xD7, 0xD8})


class Container(Shape):
    """What these shapes share. A large value of one is opened as a view."""

    has_containers = True
    is_mutable = True
    is_exact = False

    item: Shape
    min_length = 0
    max_length: int | None = None

    def make(self, contents: Iterable[Any] = ()) -> Any:
        """Return a real container with these items, or these pairs of a key and a value."""
        return self.kind(contents)

    def _check_length(self, value: Any) -> None:
        if len(value) < self.min_length:
            raise self.misfit(value, f"it needs at least {self.min_length} items")
        if self.max_length is not None and len(value) > self.max_length:
            raise self.misfit(value, f"it may have at most {self.max_length} items")


class Keyed(Container):
    """A container that is stored as a map."""

    key: Shape
    indexes: KeyIndexes

    plain_key: type | None = None
    """A class of keys that msgspec encodes just as they are stored."""

    @property
    def is_frozen(self) -> bool:
        """Whether this is a frozenset or a frozendict."""
        return self.kind in (frozenset, FROZEN_DICT)

    @property
    def finds_instants(self) -> bool:
        return any(shape.has_datetimes for shape in self.key.reachable())

    def finish(self) -> None:
        super().finish()
        key = self.key
        self.indexes = KeyIndexes(key)
        if key.is_native and key.is_exact and not key.parts and key.annotation is key.kind:
            self.plain_key = key.kind

    def may_be(self, node: Node) -> bool:
        return isinstance(node, dict)

    def fits_view(self, node: Node) -> bool:
        """Whether a view can show this branch."""
        return isinstance(node, dict)

    def encode_key(self, key: object) -> bytes | None:
        """Return None if no key of the declared type equals this one."""
        for convert in (_as_it_is, _with_whole_numbers):
            try:
                stored = self.key.decode(self.key.encode(convert(key)))
            except INVALID:
                continue
            if stored == key or is_exact_copy(key, stored):
                return self.key.encode(stored)
        return None

    def _inspect_keys(self, keys: Any, seen: Seen) -> None:
        """Refuse a key that would be read back as another, under which nobody would look."""
        shape = self.key
        shape.inspect_all(keys, seen)
        if shape.has_datetimes and len(set(map(shape.encode, keys))) < len(keys):
            raise self.misfit(keys, "two of its keys are the same instant")
        if shape.is_exact and not {shape.kind}.issuperset(map(type, keys)):
            for key in keys:
                if self.encode_key(key) is None:
                    raise shape.misfit(key)

    def _check_distinct(self, decoded: Any, stored: dict[bytes, bytes]) -> Any:
        if len(decoded) != len(stored) and self.key.has_composites:
            raise ValidationError(f"this code cannot tell all keys of {self.place} apart")
        return decoded


class DictShape(Keyed):
    """A dict, `frozendict`, `defaultdict`, `Counter` or `OrderedDict`."""

    factory: Callable[[], Any] | None = None

    def __init__(self, place: str, kind: type, key: Shape, item: Shape) -> None:
        super().__init__(place, cast("Any", dict)[key.annotation, item.annotation], kind)
        self.key = key
        self.item = item
        self.parts = (key, item)
        self.is_native = kind is dict
        self.is_mutable = not self.is_frozen

    def make(self, contents: Iterable[Any] = ()) -> Any:
        if self.kind is defaultdict:
            return defaultdict(self.factory, contents)
        if self.kind is Counter:
            return Counter(dict(contents))
        return self.kind(contents)

    def _encode(self, value: Any) -> bytes:
        if self.key.encode is encode is self.item.encode:
            return encode(dict(value.items()))
        return map_of({self.key.encode(key): self.item.encode(item) for key, item in value.items()})

    def _decode(self, data: bytes) -> Any:
        entries = entries_of(data)
        keys = self.key.decode_all(list(entries))
        values = self.item.decode_all(list(entries.values()))
        return self._check_distinct(self.make(zip(keys, values, strict=True)), entries)

    def inspect(self, value: Any, seen: Seen) -> None:
        if type(value) is not FROZEN_DICT:
            self.claim(value, seen)
        is_view = isinstance(value, View)
        if (value._kind if is_view else value.__class__) is not dict:  # pyright: ignore[reportPrivateUsage] - hidden from users
            self._check_kind(value)
        if self.min_length or self.max_length is not None:
            self._check_length(value)
        if not is_view:
            self._inspect_keys(value, seen)
            self.item.inspect_all(value.values(), seen)
        elif self.item.is_inspected:
            self.item.inspect_all(value._touched(), seen)  # pyright: ignore[reportPrivateUsage] - hidden from users

    def _check_kind(self, value: Any) -> None:
        kind: type = value.__class__
        if not issubclass(kind, dict | FROZEN_DICT):
            raise self.misfit(value)
        if kind is OrderedDict and self.is_native and _was_reordered(value):
            raise self.misfit(value, "it would lose its order")
        if kind is defaultdict is self.kind and not self._has_same_defaults(value.default_factory):
            raise MisuseError(
                f"the default_factory of {self.place} is not stored, and this one differs from "
                "the declared one: give the attribute or field an initial value with this factory"
            )

    def _has_same_defaults(self, factory: Any) -> bool:
        own: Any = self.factory
        if factory is own or factory is None:  # an attribute without an initial value has none
            return True
        if own is None:
            return False
        code = getattr(own, "__code__", None)
        if code is not None and code is getattr(factory, "__code__", None) and not own.__closure__:
            return True
        default = factory()
        return self.item.checked(default, self.item.encode(default)) == self.item.encode(own())


class SetShape(Keyed):
    """A set or frozenset. It is stored as a map to nil, which a real set fills in sorted order."""

    is_native = False

    def __init__(self, place: str, kind: type, key: Shape, nothing: Shape) -> None:
        super().__init__(place, cast("Any", kind)[key.annotation], kind)
        self.key = key
        self.item = nothing
        self.parts = (key,)
        self.is_mutable = kind is set
        self.is_exact = kind is frozenset
        self.is_canonical = False

    def _encode(self, value: Any) -> bytes:
        return map_of(dict.fromkeys(sorted(map(self.key.encode, value)), NIL))

    def _decode(self, data: bytes) -> Any:
        entries = entries_of(data)
        if not {NIL}.issuperset(entries.values()):
            raise ValidationError(f"{self.place} holds a dict with values, not a set")
        return self._check_distinct(self.kind(self.key.decode_all(list(entries))), entries)

    def inspect(self, value: Any, seen: Seen) -> None:
        kind = _kind_of(value)
        if not issubclass(kind, AbstractSet):
            raise self.misfit(value)
        if kind is not frozenset:
            self.claim(value, seen)
        if self.min_length or self.max_length is not None:
            self._check_length(value)
        if not isinstance(value, View):
            self._inspect_keys(value, seen)


class ListShape(Container):
    """A list or deque, which is stored as an array.

    If a deque's `maxlen` is not that of its place, the array starts with an extension value of
    type 1, which contains the encoded `maxlen`.
    """

    has_view = True
    maxlen: int | None = None

    def __init__(self, place: str, kind: type, item: Shape) -> None:
        super().__init__(place, cast("Any", list)[item.annotation], kind)
        self.item = item
        self.parts = (item,)
        self.is_native = kind is list

    def make(self, contents: Iterable[Any] = ()) -> Any:
        return deque(contents, self.maxlen) if self.kind is deque else list(contents)

    def may_be(self, node: Node) -> bool:
        return type(node) is list

    def bound_of(self, items: list[Any]) -> tuple[int, int | None]:
        """Return the index of the first stored item, and the `maxlen`."""
        first = items[0] if self.kind is deque and items else None
        if type(first) is bytes and first[0] in _EXTENSION_STARTS:
            extension = msgpack.decode(first)
            if isinstance(extension, msgpack.Ext):  # and not a timestamp
                return 1, _decode_bound(extension.data)
        return 0, self.maxlen

    def fits_view(self, node: Node) -> bool:
        """Whether a view can show this branch. A release may have lowered the `maxlen`."""
        if not isinstance(node, list):
            return False
        if self.kind is list:
            return True
        start, maxlen = self.bound_of(node)
        return maxlen is None or len(node) - start <= maxlen

    def _encode(self, value: Any) -> bytes:
        maxlen = getattr(value, "maxlen", self.maxlen)
        if self.item.encode is encode and maxlen == self.maxlen:
            return encode(list(value))
        items = list(map(self.item.encode, value))
        if maxlen != self.maxlen:
            items.insert(0, encode(msgpack.Ext(_BOUND, encode(maxlen))))
        return array_of(items)

    def _decode(self, data: bytes) -> Any:
        items = items_of(data)
        start, maxlen = self.bound_of(items)
        values = self.item.decode_all(items[start:])
        return deque(values, maxlen) if self.kind is deque else values

    def inspect(self, value: Any, seen: Seen) -> None:
        kind = _kind_of(value)
        if kind is not tuple:
            self.claim(value, seen)
        if kind is not self.kind:
            self._check_kind(value)
        if self.min_length or self.max_length is not None:
            self._check_length(value)
        if self.item.is_inspected:
            items = value._touched() if isinstance(value, View) else value  # pyright: ignore[reportPrivateUsage] - hidden from users
            self.item.inspect_all(items, seen)

    def _check_kind(self, value: Any) -> None:
        kind: type = value.__class__
        if not issubclass(kind, list | tuple | deque):
            raise self.misfit(value)
        if self.kind is list and getattr(value, "maxlen", None) is not None:
            raise self.misfit(value, "it would lose its maxlen")
        if self.maxlen is not None and len(value) > self.maxlen:
            raise self.misfit(value, f"its maxlen is {self.maxlen}")


_decode_bound: Final[Callable[[Any], int | None]] = msgpack_decoder(int | None).decode


def _kind_of(value: object) -> type:
    """This is faster than a view's `__class__`."""
    return value._kind if isinstance(value, View) else value.__class__  # pyright: ignore[reportPrivateUsage] - hidden from users


def _was_reordered(ordered: Any) -> bool:
    """Whether `move_to_end` has changed an `OrderedDict`, which msgspec would miss."""
    return not isinstance(ordered, View) and [*ordered] != [*cast("Any", dict).keys(ordered)]


def _as_it_is(key: Any) -> Any:
    return key


def _with_whole_numbers(key: Any) -> Any:
    """Convert `True` and `1.0`, which find the key 1."""
    kind: type = key.__class__
    if kind is tuple:
        return tuple(map(_with_whole_numbers, key))
    if hasattr(kind, "as_integer_ratio") and key == int(key):
        return int(key)
    return key
