"""Describes all kinds of records alike.

These are dataclasses, structs, attrs classes, Pydantic models, named tuples and typed dicts.
"""

import dataclasses
from collections.abc import Callable, Iterator
from functools import cached_property, partial
from typing import Annotated, Any, NamedTuple, NotRequired, Required, get_origin, get_type_hints

from msgspec import NODEFAULT, UNSET, Struct, structs

from paxos.state_machine._evaluation.shapes import encode
from paxos.state_machine._types.models import is_model_class


class Declared(NamedTuple):
    """A field, as its class declares it."""

    name: str
    encoded_name: str
    annotation: Any
    default: Any = NODEFAULT
    """UNSET means that the field may be absent."""

    factory: Callable[[], Any] | None = None


@dataclasses.dataclass(frozen=True, kw_only=True)
class RecordClass:
    """What the library needs to know about a class of records."""

    cls: Any
    fields: list[Declared]

    build: Callable[[dict[str, Any]], Any]
    """Returns a record with these fields, by name."""

    post_init: Callable[[Any], object] | None = None
    """What `build` calls last, as msgspec does."""

    is_frozen: bool = False
    is_native: bool = True
    """Whether msgspec decodes the class just as `build` does."""

    compares_fields: bool = False
    """Whether two records are equal exactly if all their fields are."""

    is_positional: bool = False
    omits_defaults: bool = False
    tag: tuple[str, str | int] | None = None
    """The name and the value of a struct's tag."""

    @property
    def is_dict(self) -> bool:
        """Whether this is a `TypedDict`."""
        return issubclass(self.cls, dict)

    @property
    def is_model(self) -> bool:
        """Whether this is a Pydantic model."""
        return is_model_class(self.cls)

    @property
    def encoded_tag(self) -> dict[Any, bytes]:
        """The key or index of the tag, and its value, if there is one."""
        if self.tag is None:
            return {}
        name, value = self.tag
        return {0 if self.is_positional else encode(name): encode(value)}


def describe(cls: Any) -> RecordClass | None:
    """Return None if this is not a class of records."""
    if not hasattr(cls, "__mro__"):
        return None
    if Struct in cls.__mro__:
        return _struct(cls)
    if hasattr(cls, "__dataclass_fields__"):
        return _dataclass(cls)
    if is_model_class(cls):
        return _model(cls)
    if hasattr(cls, "__attrs_attrs__"):
        return _attrs_class(cls)
    if hasattr(cls, "__required_keys__"):
        return _typed_dict(cls)
    return _named_tuple(cls) if hasattr(cls, "_field_defaults") else None


def cached_properties(cls: type) -> set[str]:
    """Return the names under which instances cache values that can be computed again."""
    return {
        name
        for base in cls.__mro__
        for name, member in vars(base).items()
        if isinstance(member, cached_property)
    }


def _struct(cls: Any) -> RecordClass:
    config = cls.__struct_config__
    fields = [
        Declared(each.name, each.encode_name, each.type, each.default, _given(each.default_factory))
        for each in structs.fields(cls)
    ]
    return RecordClass(
        cls=cls,
        fields=fields,
        build=lambda values: cls(**values),
        post_init=getattr(cls, "__post_init__", None),
        is_frozen=config.frozen,
        compares_fields=config.eq and cls.__eq__ is Struct.__eq__,
        is_positional=config.array_like,
        omits_defaults=config.omit_defaults,
        tag=None if config.tag is None else (config.tag_field, config.tag),
    )


def _dataclass(cls: Any) -> RecordClass:
    hints = _hints(cls)
    fields: list[Declared] = []
    for each in dataclasses.fields(cls):
        default = NODEFAULT if each.default is dataclasses.MISSING else each.default
        factory = _given(each.default_factory)
        fields.append(Declared(each.name, each.name, hints[each.name], default, factory))
    needs_arguments = any(isinstance(hint, dataclasses.InitVar) for hint in hints.values())
    post_init = None if needs_arguments else getattr(cls, "__post_init__", None)
    compares_all = all(each.compare for each in dataclasses.fields(cls))
    return RecordClass(
        cls=cls,
        fields=fields,
        build=partial(_build_object, cls, post_init),
        post_init=post_init,
        is_frozen=cls.__dataclass_params__.frozen,
        is_native=not needs_arguments,
        compares_fields=compares_all and _has_generated_equality(cls),
    )


def _attrs_class(cls: Any) -> RecordClass:
    hints = _hints(cls)
    declared = cls.__attrs_attrs__
    fields: list[Declared] = []
    for each in declared:
        field = Declared(each.name, each.name, hints.get(each.name, each.type or Any))
        if hasattr(each.default, "takes_self"):
            field = field._replace(
                factory=None if each.default.takes_self else each.default.factory
            )
        elif repr(each.default) != "NOTHING":
            field = field._replace(default=each.default)
        fields.append(field)
    post_init = getattr(cls, "__attrs_post_init__", None)
    compares_all = all(each.eq and each.eq_key is None for each in declared)
    return RecordClass(
        cls=cls,
        fields=fields,
        build=partial(_build_object, cls, post_init),
        post_init=post_init,
        is_frozen=cls.__setattr__.__name__ == "_frozen_setattrs",
        # msgspec would run the validators at each read, and skip private fields.
        is_native=not any(each.validator or each.name.startswith("_") for each in declared),
        compares_fields=compares_all and _has_generated_equality(cls),
    )


def _model(cls: Any) -> RecordClass:
    if not cls.__pydantic_complete__:
        cls.model_rebuild()
    fields: list[Declared] = []
    for name, each in cls.model_fields.items():
        # Other metadata constrains validation, which does not run on a read.
        marks = [mark for mark in each.metadata if type(mark).__module__.startswith("paxos.")]
        annotated: Any = Annotated
        annotation = annotated[each.annotation, *marks] if marks else each.annotation
        field = Declared(name, name, annotation)
        if each.default_factory is None:
            field = field._replace(default=NODEFAULT if each.is_required() else each.default)
        elif not each.default_factory_takes_validated_data:
            field = field._replace(factory=each.default_factory)
        fields.append(field)
    has_other_values = cls.__private_attributes__ or cls.model_config.get("extra") == "allow"
    return RecordClass(
        cls=cls,
        fields=fields,
        build=partial(_build_model, cls),
        is_frozen=bool(cls.model_config.get("frozen")) and not has_other_values,
        is_native=False,
        compares_fields=not has_other_values and cls.__eq__.__module__.startswith("pydantic."),
    )


def _named_tuple(cls: Any) -> RecordClass:
    hints = _hints(cls)
    fields = [
        Declared(name, name, hints.get(name, Any), cls._field_defaults.get(name, NODEFAULT))
        for name in cls._fields
    ]
    return RecordClass(
        cls=cls,
        fields=fields,
        build=lambda values: cls._make(values[name] for name in cls._fields),
        is_frozen=True,
        compares_fields=cls.__eq__.__qualname__ == "tuple.__eq__",
        is_positional=True,
    )


def _typed_dict(cls: Any) -> RecordClass:
    return RecordClass(cls=cls, fields=list(_keys_of(cls)), build=dict)


def _keys_of(cls: Any) -> Iterator[Declared]:
    for name, hint in _hints(cls).items():
        is_required = name in cls.__required_keys__
        if get_origin(hint) in {Required, NotRequired}:  # the class misses these in a string
            is_required = get_origin(hint) is Required
        yield Declared(name, name, hint, NODEFAULT if is_required else UNSET)


def _hints(cls: Any) -> dict[str, Any]:
    try:
        return get_type_hints(cls, include_extras=True)
    except NameError:  # a recursive class that is defined in a function
        return get_type_hints(cls, localns={cls.__name__: cls}, include_extras=True)


def _given(factory: Any) -> Callable[[], Any] | None:
    return factory if callable(factory) else None


def _has_generated_equality(cls: Any) -> bool:
    code = getattr(cls.__eq__, "__code__", None)
    is_generated = code is not None and code.co_filename.startswith(("<string>", "<attrs"))
    return is_generated and code is not None and code.co_qualname != f"{cls.__qualname__}.__eq__"


def _build_object(cls: Any, post_init: Any, values: dict[str, Any]) -> Any:
    record = object.__new__(cls)
    for name, value in values.items():
        object.__setattr__(record, name, value)
    if post_init is not None:
        post_init(record)
    return record


def _build_model(cls: Any, values: dict[str, Any]) -> Any:
    """Build a model as unpickling does. A validator that ran again could change a value."""
    model = object.__new__(cls)
    object.__setattr__(model, "__dict__", values)
    object.__setattr__(model, "__pydantic_fields_set__", set(values))
    if not cls.__pydantic_root_model__:
        extra: dict[str, Any] | None = {} if cls.model_config.get("extra") == "allow" else None
        object.__setattr__(model, "__pydantic_extra__", extra)
        object.__setattr__(model, "__pydantic_private__", None)
    if cls.__pydantic_post_init__:
        model.model_post_init(None)
    return model
