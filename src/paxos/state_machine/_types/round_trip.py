"""Checks that a value would be read back as it was written.

Each part must come back with the same class and equal contents, or through one of the conversions
that `docs/reference/types.md` lists. A composite's own `==` is not trusted, because it may
ignore fields, and so the two values are compared part by part. Messages name classes, but never
contents, which could be secret.
"""

from collections import OrderedDict, deque
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, auto
from itertools import count, cycle
from types import NoneType
from typing import Any, Final, TypeAlias
from uuid import UUID

from msgspec import UNSET, Raw, Struct, msgpack
from msgspec.structs import astuple, replace

from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._types import models
from paxos.state_machine._types.builtin_types import FROZEN_DICT, as_builtin_number, dtype_kind
from paxos.state_machine._types.descriptions import ANY, MEMBER, AnyType, ChoiceType, Type
from paxos.state_machine._types.equality import (
    Fields,
    are_equal,
    fields_of,
    has_equality,
    is_exact_copy,
    is_same_number,
    public_attributes,
)
from paxos.state_machine._types.hints import is_json_value
from paxos.state_machine._types.reading import load
from paxos.state_machine._types.stored_as import stored_name

Pairs: TypeAlias = Iterable[tuple[Any, Any, Any]]
"""For each part of a container: the step to it, its given value, and its decoded value."""

_PLAIN: Final = frozenset[type]({str, int, float, dict, list, tuple, set, frozenset})
"""The most frequent classes that are neither composites nor wrappers."""

_DICTS: Final[tuple[type, ...]] = (dict, FROZEN_DICT)
_NUMBERS: Final[tuple[type, ...]] = (int, float, Decimal)
_PARSABLE: Final[tuple[type, ...]] = (str, bytes, bytearray, date, *_NUMBERS)
_STORED_AS_TEXT: Final = frozenset({UUID, Decimal, datetime, date, time, timedelta})
_SEQUENCES: Final[tuple[type, ...]] = (list, tuple, deque)
_COLLECTIONS: Final[tuple[type, ...]] = (*_SEQUENCES, set, frozenset)
_ERASED_DTYPES: Final = frozenset("mMV")
"""NumPy's durations, dates and structured values, which `tolist` can turn into ints and tuples."""

_TYPE_REMEDY: Final = "Convert the value first, or declare its exact type"
_CONTENT_REMEDY: Final = (
    "Declare a type that can hold it, and check that no validator, serializer or `__post_init__` "
    "changes it"
)
_UNION_REMEDY: Final = (
    "Classes are not stored, so the members of a union must differ in their data: give each "
    "record a `Literal` field as a tag, or declare a single type that is validated"
)
_MASKED_REMEDY: Final = (
    "Pydantic masks secrets. Keep it elsewhere, or store it as plain text with a "
    "`field_serializer` that returns `get_secret_value()`"
)
_EXCLUDED_REMEDY: Final = (
    "Pydantic excludes this field: remove that option, or leave it at its default"
)


class Conversions(Enum):
    """Where a value may come back in another form that does not equal it, as a UUID as text."""

    EVERYWHERE = auto()

    OUTSIDE_MODELS = auto()
    """Not where a model declares `Any`. Its user expects what was put there."""

    NOWHERE = auto()


class Part(Struct):
    """A part of a value, as the caller gave it and as a reader would decode it."""

    given: Any
    decoded: Any
    types: list[Type]
    """What is declared for it. There are several in a union."""

    parent: Part | None = None
    step: Any = None
    """The field name, key or index in the parent, or `MEMBER`."""

    def inner(self, step: Any, given: Any, decoded: Any) -> Part:
        """Return a part of this one."""
        classes = self.decoded.__class__.__mro__
        outer = [it for it in self.types if it.cls in classes or isinstance(it, AnyType)]
        types = [member for it in outer for member in it.part_at(step).members]
        return Part(given, decoded, types, self, step)

    def path(self) -> str:
        """Return the path from the root to this part, such as `value.lines[2]`."""
        steps: list[str] = []
        part = self
        while part.parent is not None:
            if part.step is MEMBER:
                steps.append("{...}")
            elif isinstance(part.step, str) and not isinstance(part.parent.given, _DICTS):
                steps.append(f".{part.step}")
            else:
                steps.append(f"[{part.step!r:.50}]")
            part = part.parent
        return "value" + "".join(reversed(steps))


class AlteredError(ValueError):
    """A part of a value would not be read back as it was written."""

    def __init__(self, part: Part, remedy: str) -> None:
        """Describe the change. A known cause overrides the general remedy."""
        if models.is_secret(part.given) or models.is_secret(part.decoded):
            remedy = _MASKED_REMEDY
        elif _is_in_excluded_field(part):
            remedy = _EXCLUDED_REMEDY
        given = type(part.given).__name__
        decoded = type(part.decoded).__name__
        if part.decoded is UNSET:
            decoded = "missing"
        elif part.decoded is None:
            decoded = "None"
        elif decoded == given:
            decoded = f"a different {decoded}"
        super().__init__(f"{part.path()} ({given}) would be read back as {decoded}. {remedy}")


def check_round_trip(
    given: object,
    decoded: object,
    declared: Type = ANY,
    conversions: Conversions = Conversions.EVERYWHERE,
) -> None:
    """Raise `AlteredError` unless `decoded` is `given`, apart from the documented conversions."""
    _check([Part(given, decoded, declared.members)], conversions)


def _check(pending: list[Part], conversions: Conversions) -> None:
    seen = set[tuple[int, int]]()  # a validator may link a composite back to its parent
    owners: dict[int, tuple[Part, Part]] = {}  # each model with opaque parts, and one of them
    for part in pending:  # grows during the loop
        if type(part.given) is not type(part.decoded):
            pending += _to_compare(part, _converted_parts(part, conversions))
        elif (pair := (id(part.given), id(part.decoded))) not in seen:
            seen.add(pair)
            if _is_opaque(part):
                if model := _enclosing_model(part):
                    owners[id(model)] = model, part
                pending += _to_compare(part, _opaque_parts(part))
            else:
                pending += _to_compare(part, _parts(part))
    for model, opaque in owners.values():
        _check_serialized_alike(model, opaque)


def _to_compare(parent: Part, parts: Pairs) -> list[Part]:
    """Return the parts that need a closer look."""
    return [
        parent.inner(step, given, decoded)
        for step, given, decoded in parts
        if given is not decoded and not is_exact_copy(given, decoded)
    ]


def _converted_parts(part: Part, conversions: Conversions) -> Pairs:
    """Check a change of class, and return the parts that remain to be compared."""
    given = part.given
    decoded = part.decoded
    if _loses_declared_class(part):
        raise AlteredError(part, _UNION_REMEDY)
    is_kept = are_equal(given, decoded) or decoded.__class__ in given.__class__.__mro__
    if not is_kept and not _may_convert(part, conversions):
        raise AlteredError(part, _TYPE_REMEDY)
    if given.__class__ in _STORED_AS_TEXT and are_equal(decoded, _as_text(given)):
        return ()  # the most frequent conversion
    if decoded.__class__ not in _PLAIN and _is_other_type(given, decoded):
        raise AlteredError(part, _TYPE_REMEDY)
    return _unwrapped_parts(part, conversions)


def _may_convert(part: Part, conversions: Conversions) -> bool:
    if conversions is Conversions.NOWHERE:
        return False
    if part.given.__class__ is tuple and part.decoded.__class__ is list:
        return True
    untyped = [declared for declared in part.types if isinstance(declared, AnyType)]
    if conversions is Conversions.OUTSIDE_MODELS and any(it.in_model for it in untyped):
        return False
    return not any(is_json_value(declared.plain) for declared in untyped)


def _unwrapped_parts(part: Part, conversions: Conversions) -> Pairs:
    """Like `_parts`, where one side may be a wrapper or a model, and the other its stored form."""
    given = part.given
    decoded = part.decoded
    try:
        plain = replace(part, given=_unwrap(given), decoded=_unwrap(decoded))
        if plain.given is not given or plain.decoded is not decoded:
            if not is_exact_copy(plain.given, plain.decoded):
                _check([plain], conversions)
        elif models.is_model_class(given.__class__):
            _check(_to_compare(part, _parts(part)), conversions)
        else:
            return _parts(part)
    except AlteredError:
        if _restores_model(given, decoded):
            return ()
        if _is_custom_form(given, decoded):
            return _serialized_parts(part)
        raise
    return ()


def _parts(part: Part) -> Pairs:
    """Pair the parts of two containers. Two scalars are compared, and have no parts."""
    given = part.given
    decoded = part.decoded
    given_class: type = given.__class__
    decoded_class: type = decoded.__class__
    if issubclass(given_class, _COLLECTIONS) and issubclass(decoded_class, _COLLECTIONS):
        return _items(part)
    if issubclass(given_class, _DICTS) and issubclass(decoded_class, _DICTS):
        return _entries(part)
    given_fields = fields_of(given)
    decoded_fields = fields_of(decoded)
    if given_fields is not None and decoded_fields is not None:
        return _fields(part, given_fields, decoded_fields)
    if _is_array(given) and _is_array(decoded):
        return _array_fields(part)
    if issubclass(given_class, _SEQUENCES) and hasattr(decoded, "tolist"):  # parsed into an array
        return [("tolist()", given, decoded.tolist())]
    if not _is_scalar_preserved(given, decoded):
        raise AlteredError(part, _CONTENT_REMEDY)
    return ()


def _is_opaque(part: Part) -> bool:
    """Whether two instances of a class have neither known parts nor a usable `==`."""
    if isinstance(part.given, (*_NUMBERS, *_COLLECTIONS, memoryview, Iterator)):
        return False
    if fields_of(part.given) is not None:
        return False
    return hasattr(part.given, "tolist") or not has_equality(part.given, part.decoded)


def _opaque_parts(part: Part) -> Pairs:
    """Pair what two opaque values expose, in case their serializer drops some of it."""
    given = part.given
    decoded = part.decoded
    if hasattr(given, "equals") and hasattr(given, "index"):  # pandas
        if not given.equals(decoded):
            raise AlteredError(part, _CONTENT_REMEDY)
        return ()
    if hasattr(given, "tolist"):
        changed_kinds = {dtype_kind(given)} ^ {dtype_kind(decoded)}
        is_reshaped = getattr(given, "shape", None) != getattr(decoded, "shape", None)
        if is_reshaped or changed_kinds & _ERASED_DTYPES:
            raise AlteredError(part, _CONTENT_REMEDY)
        return [("tolist()", given.tolist(), decoded.tolist())]
    if _is_in_excluded_field(part):  # no serializer vouches for its private state
        raise AlteredError(part, _EXCLUDED_REMEDY)
    return _fields(part, public_attributes(given), public_attributes(decoded))


def _enclosing_model(opaque: Part) -> Part | None:
    """Return the model that serializes an opaque value."""
    part = opaque.parent
    while part is not None:
        if models.is_model_class(part.given.__class__):
            return part
        part = part.parent
    return None


def _check_serialized_alike(model: Part, opaque: Part) -> None:
    """Check that the model around an opaque value is serialized as it was before."""
    try:
        check_round_trip(models.dump_model(model.given), models.dump_model(model.decoded))
    except AlteredError:
        raise AlteredError(opaque, _CONTENT_REMEDY) from None


def _fields(part: Part, given: Fields, decoded: Fields) -> Pairs:
    """Pair the fields of two composites, or of one and a dict. Decoding may add defaults."""
    composite: object = part.given
    if isinstance(composite, Struct) and part.decoded.__class__ is dict:
        # The dict has the encoded names, and lacks the defaults that the struct omits.
        stored = msgpack.decode(models.encode_part(composite))
        renamed = _encoded_fields(composite).items()
        given = stored | {name: value for name, value in renamed if name in stored}
    elif isinstance(part.decoded, Struct) and issubclass(type(composite), dict):
        decoded = decoded | _encoded_fields(part.decoded)
    elif type(composite) is type(part.decoded):
        for name in _derived_fields(type(composite)):
            given.pop(name, None)
    return [(name, value, decoded.get(name, UNSET)) for name, value in given.items()]


def _encoded_fields(struct: Struct) -> Fields:
    """Return the fields and the tag of a struct by the names under which they are stored."""
    encoded: Fields = dict(zip(struct.__struct_encode_fields__, astuple(struct), strict=True))
    config = struct.__struct_config__
    if config.tag is not None:
        encoded[config.tag_field] = config.tag
    return encoded


def _derived_fields(cls: Any) -> list[str]:
    """Return the fields that are neither passed nor compared, and so not part of the value."""
    if is_dataclass(cls):
        return [field.name for field in fields(cls) if not field.init and not field.compare]
    attributes: Iterable[Any] = getattr(cls, "__attrs_attrs__", ())
    return [field.name for field in attributes if not field.init and not field.eq]


def _is_array(value: object) -> bool:
    if isinstance(value, Struct):
        return value.__struct_config__.array_like
    return isinstance(value, _SEQUENCES)


def _array_fields(part: Part) -> Pairs:
    """Pair the fields of an `array_like` struct with the items of a sequence."""
    stored = msgpack.decode(models.encode_part(part.given))  # it may omit defaults
    decoded = _as_array(part.decoded)
    if len(stored) > len(decoded):
        raise AlteredError(part, _TYPE_REMEDY)
    return zip(count(), _as_array(part.given), decoded)


def _as_array(value: Any) -> list[Any]:
    if not isinstance(value, Struct):
        return list(value)
    tag = value.__struct_config__.tag
    return [*astuple(value)] if tag is None else [tag, *astuple(value)]


def _entries(part: Part) -> Iterator[tuple[Any, Any, Any]]:
    """Pair the keys and the values of two dicts."""
    given = part.given
    decoded = part.decoded
    if len(given) != len(decoded):
        for key in given:
            if key not in decoded:
                raise AlteredError(part.inner(key, given[key], UNSET), _TYPE_REMEDY)
        raise AlteredError(part, _CONTENT_REMEDY)
    keys = _pair_unordered(part)
    if issubclass(decoded.__class__, OrderedDict) and [key for _, key in keys] != list(decoded):
        raise AlteredError(part, "Keys are stored in sorted order: use a list of pairs")
    for given_key, decoded_key in keys:
        yield MEMBER, given_key, decoded_key
        yield given_key, given[given_key], decoded[decoded_key]


def _items(part: Part) -> Pairs:
    """Pair the items of two lists, tuples or sets."""
    given = part.given
    decoded = part.decoded
    is_sequence = issubclass(given.__class__, _SEQUENCES)
    if is_sequence and issubclass(decoded.__class__, _SEQUENCES):
        adds_defaults = len(given) < len(decoded) and hasattr(decoded, "_fields")
        if len(given) != len(decoded) and not adds_defaults:
            raise AlteredError(part, _CONTENT_REMEDY)
        return zip(count(), given, decoded)
    if not is_sequence and len(given) != len(decoded):  # only a sequence has duplicates to drop
        raise AlteredError(part, _CONTENT_REMEDY)
    return [(MEMBER, *pair) for pair in _pair_unordered(part)]


def _pair_unordered(part: Part) -> list[tuple[Any, Any]]:
    """Pair each given key or item with the decoded one that it has become."""
    given: Collection[Any] = part.given
    with suppress(TypeError):  # an unhashable item
        equal = {item: item for item in part.decoded}
        if equal.keys() == set(given):
            return [(item, equal[item]) for item in given]
        classes = {*map(type, equal)}
        if len(classes) == 1 and all(isinstance(item, str) for item in given):
            (cls,) = classes
            parsed = [_parse(cls, item) for item in given]  # which may sort differently
            if equal.keys() == set(parsed):
                return list(zip(given, map(equal.get, parsed), strict=True))

    # Some were converted. A wrong pair can only cause a refusal, because each pair is compared.
    encodings = [models.encode_part(item) for item in given]
    decoded: dict[bytes, list[Any]] = {}
    for item in part.decoded:  # NaNs differ from each other, but share an encoding
        decoded.setdefault(models.encode_part(item), []).append(item)
    if set(encodings) != decoded.keys():
        in_model = [models.encode_in_model(item) or b"" for item in given]
        if set(in_model) == decoded.keys():
            encodings = in_model
    if len(set(encodings)) != len(decoded):
        raise AlteredError(part, _CONTENT_REMEDY)
    groups = (cycle(decoded[data]) for data in sorted(decoded))
    partners = dict(zip(sorted(set(encodings)), groups, strict=True))
    return [(item, next(partners[data])) for item, data in zip(given, encodings, strict=True)]


def _is_scalar_preserved(given: Any, decoded: Any) -> bool:
    if decoded is None:  # the value was dropped, whatever its `==` says
        return given is None
    if isinstance(decoded, _NUMBERS):
        given = as_builtin_number(given)  # NumPy rounds an integer to compare it with a float
    if are_equal(given, decoded):
        return True
    if isinstance(given, datetime) and isinstance(decoded, datetime):
        are_aware = given.tzinfo is not None and decoded.tzinfo is not None
        return are_aware and not given - decoded  # `==` fails in the repeated DST hour
    if isinstance(given, _NUMBERS) and isinstance(decoded, _NUMBERS):
        return is_same_number(given, decoded)
    if isinstance(decoded, str) and fields_of(given) is None and _is_text_of(given, decoded):
        return True
    return isinstance(given, _PARSABLE) and _parses_as(given, decoded)


def _is_text_of(value: object, text: str) -> bool:
    if models.is_secret(value):
        return False
    return text == _as_text(value) or models.encode_any(text) == models.encode_in_model(value)


def _as_text(value: object) -> object:
    """Return the text that stands for a UUID, a URL or the like, or else `UNSET`."""
    try:
        return msgpack.decode(models.encode_part(value))
    except TypeError, ValueError, ImportError:
        return UNSET


def _parses_as(given: object, decoded: object) -> bool:
    """Whether the class of `decoded` parses `given` to that value, without a field's validators."""
    parsed = _parse(type(decoded), given)
    if isinstance(parsed, float | Decimal):
        return is_same_number(parsed, decoded)
    return parsed is not UNSET and are_equal(parsed, decoded)


def _parse(cls: Any, plain: object) -> object:
    try:
        return msgpack_decoder(cls, dec_hook=load).decode(models.encode_any(plain))
    except TypeError, ValueError, NotImplementedError:
        return models.parse(cls, plain)


def _unwrap(value: Any) -> Any:
    """Return what is stored in place of an enum member or another wrapper, or else the value."""
    if value.__class__ in _PLAIN:
        return value
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, Raw):
        return msgpack.decode(value)
    return value.root if models.is_root_model(value) else value


def _loses_declared_class(part: Part) -> bool:
    """Whether the given class is declared for this part, so that a reader relies on it."""
    if _is_interchangeable(part.given, part.decoded):
        return False
    declared = {each.cls for each in part.types}
    for each in part.types:
        declared.update(map(type, each.choices) if isinstance(each, ChoiceType) else ())
    declared -= {NoneType, object}
    if isinstance(part.given, Enum) and all(cls is type(part.given) for cls in declared):
        return False  # Pydantic's `use_enum_values` does not apply to defaults
    if type(part.given) in declared and type(part.decoded) in declared:
        return True  # even if it became a subclass, as a date does in `datetime | date`
    lost = [cls for cls in type(part.given).__mro__ if cls not in type(part.decoded).__mro__]
    return any(cls in declared for cls in lost)


def _is_interchangeable(given: object, decoded: object) -> bool:
    """Whether two members of a union mean the same, like `Decimal(2)` and 2."""
    if isinstance(given, Enum) and type(decoded) in type(given).__mro__:
        return True  # as in `KnownModel | str`: a member of a `StrEnum` is that string
    if _is_composite_or_enum(given):
        has_builtin_equality = isinstance(given, Enum) or issubclass(type(given), tuple)
        if not has_builtin_equality or _is_composite_or_enum(decoded):
            return False
    return are_equal(given, decoded)


def _is_composite_or_enum(value: object) -> bool:
    """Whether this is a composite or an enum member, whose class is part of its meaning."""
    if isinstance(value, Enum) or hasattr(type(value), "_fields"):
        return True
    if models.is_root_model(value) or issubclass(type(value), _DICTS):
        return False
    return fields_of(value) is not None


def _is_other_type(given: object, decoded: object) -> bool:
    """Whether a composite or enum became another. Two definitions of a stored name are one type."""
    are_named = _is_composite_or_enum(given) and _is_composite_or_enum(decoded)
    are_roots = models.is_root_model(given) and models.is_root_model(decoded)
    if not are_named and not are_roots:
        return False
    if _labels(given) and _labels(given) == _labels(decoded) and are_equal(given, decoded):
        return False
    given_class = models.without_parameters(type(given))
    decoded_class = models.without_parameters(type(decoded))
    if decoded_class in given_class.__mro__[1:]:
        return True
    return stored_name(given_class) != stored_name(decoded_class)


def _labels(value: object) -> object:
    """Return the name of an enum member, or the field names of a named tuple. `==` ignores them."""
    return value.name if isinstance(value, Enum) else getattr(type(value), "_fields", None)


def _restores_model(given: object, decoded: object) -> bool:
    """Whether `given` is a model that can be validated from the form its serializers gave it."""
    if not models.is_model_class(type(given)) or _is_composite_or_enum(decoded):
        return False
    try:
        restored = models.load_model(type(given), decoded)
        if type(restored) is not type(given):
            return False
        check_round_trip(given, restored)
    except AlteredError, TypeError, ValueError:
        return False
    return True


def _is_custom_form(given: Any, decoded: object) -> bool:
    """Whether a model with its own serializers is read back without its class, as under `Any`."""
    if not models.is_model_class(given.__class__) or models.is_model_class(type(decoded)):
        return False
    return not _is_composite_or_enum(decoded) and models.has_serializers(given.__class__)


def _serialized_parts(part: Part) -> Pairs:
    """Pair the output of a model's serializers with what is read back."""
    _check_excluded_fields(part)
    serialized = models.serialize(part.given)
    if serialized.__class__ is dict:
        return _parts(replace(part, given=serialized))
    return [("model_dump()", serialized, part.decoded)]


def _check_excluded_fields(root: Part) -> None:
    """Raise `AlteredError` if any model within the given value loses an excluded field."""
    pending = [root]
    seen = set[int]()
    for part in pending:  # grows during the loop
        value = part.given
        if id(value) in seen:
            continue
        seen.add(id(value))
        for step, item in _contents(value).items():
            child = part.inner(step, item, UNSET)
            if models.loses_excluded_field(value, step):
                raise AlteredError(child, _EXCLUDED_REMEDY)
            pending.append(child)


def _contents(value: Any) -> Fields:
    cls: type = value.__class__
    if issubclass(cls, _COLLECTIONS):
        return dict(enumerate[Any](value))
    return fields_of(value) or {}


def _is_in_excluded_field(part: Part) -> bool:
    while part.parent is not None:
        composites = (part.parent.given, part.parent.decoded)
        if any(models.excludes(composite, part.step) for composite in composites):
            return True
        part = part.parent
    return False
