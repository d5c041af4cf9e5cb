"""Describes all classes with fields alike. These *composites* are what the manual calls *records*.

They are dataclasses, structs, attrs classes, Pydantic models, named tuples and typed dicts.
"""

import dataclasses
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property, lru_cache, partial
from typing import Annotated, Any, NamedTuple, NotRequired, Required, get_origin

from msgspec import NODEFAULT, UNSET, Struct, msgpack

from paxos.state_machine._types.hints import class_hints
from paxos.state_machine._types.models import is_model_class
from paxos.state_machine._types.stored_as import removed_from, stored_as


class Declared(NamedTuple):
    """A field, as its class declares it."""

    name: str
    encoded_name: str
    annotation: Any
    default: Any = NODEFAULT
    """UNSET means that the field may be absent."""

    factory: Callable[[], Any] | None = None

    is_optional: bool = False
    """Whether its class leaves out some of its values, such as the default."""

    @property
    def may_be_omitted(self) -> bool:
        """Whether code that has this field may write a value without it."""
        return self.is_optional or self.default is UNSET

    @property
    def stored_name(self) -> str:
        """The name under which it is stored."""
        return stored_as(self.encoded_name, self.annotation)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Composite:
    """What the library needs to know about a class with fields."""

    cls: Any
    fields: list[Declared]

    build: Callable[[dict[str, Any]], Any]
    """Returns an instance with these fields, by name."""

    post_init: Callable[[Any], object] | None = None
    """What `build` calls last, as msgspec does."""

    is_frozen: bool = False
    is_native: bool = True
    """Whether msgspec decodes the class just as `build` does."""

    compares_fields: bool = False
    """Whether two instances are equal exactly if all their fields are."""

    needs_arguments: bool = False
    """Whether it has an `InitVar`."""

    rejects_unknown: bool = False
    has_extras: bool = False
    """Whether any other field is part of the value, as in a model with `extra="allow"`."""

    is_positional: bool = False
    omits_defaults: bool = False
    tag: tuple[str, str | int] | None = None
    """The name and the value of a struct's tag."""

    @cached_property
    def is_dict(self) -> bool:
        """Whether this is a `TypedDict`."""
        return issubclass(self.cls, dict)

    @cached_property
    def is_model(self) -> bool:
        """Whether this is a Pydantic model."""
        return is_model_class(self.cls)

    @cached_property
    def is_root_model(self) -> bool:
        """Whether this is a `RootModel`. Outside of the state, it is stored as its only field."""
        return self.is_model and self.cls.__pydantic_root_model__

    @cached_property
    def removed(self) -> frozenset[bytes]:
        """The encoded names in its `__paxos_removed__`."""
        return frozenset(map(msgpack.encode, removed_from(self.cls)))

    @cached_property
    def encoded_tag(self) -> dict[Any, bytes]:
        """The key or index of the tag, and its value, if there is one."""
        if self.tag is None:
            return {}
        name, value = self.tag
        return {0 if self.is_positional else msgpack.encode(name): msgpack.encode(value)}


def composite_of(cls: Any) -> Composite | None:
    """Return None if this is not a class with fields."""
    if is_model_class(cls) and not cls.__pydantic_complete__:
        with suppress(AttributeError):  # `BaseModel` itself
            cls.model_rebuild(raise_errors=False)
        return _model(cls)  # it may refer to a class that is defined later
    return _composite_of(cls) if isinstance(cls, type) else None


@lru_cache(maxsize=1024)
def _composite_of(cls: Any) -> Composite | None:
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


def _struct(cls: Any) -> Composite:
    config = cls.__struct_config__
    hints = class_hints(cls)
    # `structs.fields` would resolve the annotation of a `ClassVar`.
    defaults = dict(zip(cls.__struct_fields__[::-1], cls.__struct_defaults__[::-1], strict=False))
    fields: list[Declared] = []
    for name, encoded_name in zip(cls.__struct_fields__, cls.__struct_encode_fields__, strict=True):
        default = defaults.get(name, NODEFAULT)
        is_optional = config.omit_defaults and default is not NODEFAULT
        field = Declared(name, encoded_name, hints[name], default, is_optional=is_optional)
        if repr(default) == "<factory>":
            field = field._replace(default=NODEFAULT, factory=defaults[name].factory)
        fields.append(field)
    return Composite(
        cls=cls,
        fields=fields,
        build=lambda values: cls(**values),
        post_init=getattr(cls, "__post_init__", None),
        is_frozen=config.frozen,
        compares_fields=config.eq and cls.__eq__ is Struct.__eq__,
        rejects_unknown=config.forbid_unknown_fields,
        is_positional=config.array_like,
        omits_defaults=config.omit_defaults,
        tag=None if config.tag is None else (config.tag_field, config.tag),
    )


def _dataclass(cls: Any) -> Composite:
    hints = class_hints(cls)
    fields: list[Declared] = []
    for each in dataclasses.fields(cls):
        default = NODEFAULT if each.default is dataclasses.MISSING else each.default
        factory = _given(each.default_factory)
        fields.append(Declared(each.name, each.name, hints[each.name], default, factory))
    needs_arguments = any(isinstance(hint, dataclasses.InitVar) for hint in hints.values())
    post_init = None if needs_arguments else getattr(cls, "__post_init__", None)
    return Composite(
        cls=cls,
        fields=fields,
        build=partial(_build_object, cls, post_init),
        post_init=post_init,
        is_frozen=cls.__dataclass_params__.frozen,
        is_native=not needs_arguments,
        needs_arguments=needs_arguments,
        compares_fields=_compares_all(cls, fields),
    )


def _attrs_class(cls: Any) -> Composite:
    hints = class_hints(cls)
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
    has_keys = any(each.eq_key for each in declared)
    return Composite(
        cls=cls,
        fields=fields,
        build=partial(_build_object, cls, post_init),
        post_init=post_init,
        is_frozen=cls.__setattr__.__name__ == "_frozen_setattrs",
        # msgspec would run the validators at each read, and skip private fields.
        is_native=not any(each.validator or each.name.startswith("_") for each in declared),
        compares_fields=not has_keys and _compares_all(cls, fields),
    )


def _model(cls: Any) -> Composite:
    fields: list[Declared] = []
    for name, each in cls.model_fields.items():
        # Other metadata constrains validation, which does not run on a read.
        marks = [mark for mark in each.metadata if type(mark).__module__.startswith("paxos.")]
        annotated: Any = Annotated
        annotation = annotated[each.annotation, *marks] if marks else each.annotation
        is_excluded = bool(each.exclude or getattr(each, "exclude_if", None))
        field = Declared(name, name, annotation, is_optional=is_excluded)
        if each.default_factory is None:
            field = field._replace(default=NODEFAULT if each.is_required() else each.default)
        elif not each.default_factory_takes_validated_data:
            field = field._replace(factory=each.default_factory)
        fields.append(field)
    extra = cls.model_config.get("extra")
    has_other_values = getattr(cls, "__private_attributes__", None) or extra == "allow"
    return Composite(
        cls=cls,
        fields=fields,
        build=partial(_build_model, cls),
        is_frozen=bool(cls.model_config.get("frozen")) and not has_other_values,
        is_native=False,
        rejects_unknown=extra == "forbid",
        has_extras=extra == "allow",
        compares_fields=not has_other_values and cls.__eq__.__module__.startswith("pydantic."),
    )


def _named_tuple(cls: Any) -> Composite:
    hints = class_hints(cls)
    fields = [
        Declared(name, name, hints.get(name, Any), cls._field_defaults.get(name, NODEFAULT))
        for name in cls._fields
    ]
    return Composite(
        cls=cls,
        fields=fields,
        build=lambda values: cls._make(values[name] for name in cls._fields),
        is_frozen=True,
        compares_fields=cls.__eq__.__qualname__ == "tuple.__eq__",
        rejects_unknown=True,
        is_positional=True,
    )


def _typed_dict(cls: Any) -> Composite:
    return Composite(cls=cls, fields=list(_keys_of(cls)), build=dict)


def _keys_of(cls: Any) -> Iterator[Declared]:
    for name, hint in class_hints(cls).items():
        is_required = name in cls.__required_keys__
        if get_origin(hint) in {Required, NotRequired}:  # the class misses these in a string
            is_required = get_origin(hint) is Required
        yield Declared(name, name, hint, NODEFAULT if is_required else UNSET)


def _given(factory: Any) -> Callable[[], Any] | None:
    return factory if callable(factory) else None


def _compares_all(cls: Any, fields: list[Declared]) -> bool:
    """Whether `dataclass` or attrs has written the `__eq__` of a class, and included each field."""
    code = getattr(cls.__eq__, "__code__", None)
    if code is None or not code.co_filename.startswith(("<string>", "<attrs")):
        return False
    if code.co_qualname == f"{cls.__qualname__}.__eq__":  # `python -c` has the same file name
        return False
    return {field.name for field in fields} <= set(code.co_names)


def _build_object(cls: Any, post_init: Any, values: dict[str, Any]) -> Any:
    instance = object.__new__(cls)
    for name, value in values.items():
        object.__setattr__(instance, name, value)
    if post_init is not None:
        post_init(instance)
    return instance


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
