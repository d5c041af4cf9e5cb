"""Pydantic models as values. A model is stored like a dataclass: as a map of its fields, by name.

Pydantic itself serializes and validates the fields. It is imported only once there is a model.
"""

import re
import sys
from collections import deque
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final

from msgspec import UNSET, msgpack

from paxos.state_machine._types.builtin_types import (
    FROZEN_DICT,
    as_base_class,
    as_builtin_number,
    is_text_class,
)

_OLDEST_PYDANTIC: Final = (2, 11)

_MAX_PROBLEMS: Final = 5
"""How many of a model's validation errors a message lists."""

_IS_ROOT: Final = "__pydantic_root_model__"
"""The attribute of every model class that says whether it is a `RootModel`."""

_EMPTY: Final = (list, dict, set, tuple, frozenset)
"""The only factories that are sure to give each process the same value."""


def is_model_class(cls: object) -> bool:
    """Whether this is a subclass of `BaseModel` in Pydantic 2."""
    return isinstance(cls, type) and hasattr(cls, _IS_ROOT)


def is_root_model(value: object) -> bool:
    """Whether this is an instance of a `RootModel`."""
    return getattr(type(value), _IS_ROOT, False)


def is_secret(value: object) -> bool:
    """Whether Pydantic masks this value, as it does a `SecretStr`."""
    return hasattr(type(value), "get_secret_value")


def excludes(value: Any, name: object) -> bool:
    """Whether this is a model that can omit this field when it is serialized."""
    if not is_model_class(value.__class__):
        return False
    field = value.__class__.model_fields.get(name)
    return any(getattr(field, option, None) for option in ("exclude", "exclude_if"))


def is_unset(model: Any, name: str) -> bool:
    """Whether a field is not set, and has a constant default that was not changed in place."""
    field = model.__class__.model_fields.get(name)
    if not field or name in model.model_fields_set or field.default_factory not in (None, *_EMPTY):
        return False
    return (model.__dict__[name] == field.get_default(call_default_factory=True)) is True


def loses_excluded_field(model: Any, name: object) -> bool:
    """Whether a model omits this field when it is serialized, although it is not the default."""
    if not excludes(model, name):
        return False
    field = model.__class__.model_fields[name]
    value = model.__dict__[name]
    if not field.exclude and not field.exclude_if(value):
        return False
    default = field.get_default(call_default_factory=True, validated_data=model.__dict__)
    return (value == default) is not True


@lru_cache(maxsize=1024)
def has_serializers(cls: Any) -> bool:
    """Whether a model, or any type in it, replaces the standard serialization."""
    schemas: list[Any] = [cls.__pydantic_core_schema__]
    for schema in schemas:  # grows during the loop
        if schema.__class__ is dict:
            if "serialization" in schema:
                return True
            schemas.extend(schema.values())
        elif schema.__class__ in (list, tuple):
            schemas.extend(schema)
    return False


def without_parameters(cls: type) -> type:
    """Return `Page` for the generic model `Page[int]`, and any other class unchanged."""
    return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls


def check_pydantic_version(cls: Any) -> None:
    """Raise `TypeError` if this is a model of a Pydantic that cannot validate fields by name."""
    needed = "models need Pydantic {}.{} or later".format(*_OLDEST_PYDANTIC)
    if is_model_class(cls):
        version = sys.modules["pydantic"].VERSION
        if tuple(map(int, re.findall(r"\d+", version))) < _OLDEST_PYDANTIC:
            raise TypeError(f"{needed}, but {version} is installed: run `pip install -U pydantic`")
    elif hasattr(cls, "__fields__") and hasattr(cls, "parse_obj"):
        raise TypeError(f"{needed}, but {cls.__name__} is a model of Pydantic 1: migrate it")


def model_fields(model: Any) -> dict[str, Any]:
    """Return the declared and the extra fields of a model, even if it overrides `__iter__`."""
    fields: dict[str, Any] = model.__dict__.copy()
    names = _field_names(model.__class__)
    if fields.keys() != names:  # such as the result of a `cached_property`
        _check_loaded(model)
        fields = {name: value for name, value in fields.items() if name in names}
    if extra := model.__pydantic_extra__:
        fields.update(extra)
    return fields


@lru_cache(maxsize=1024)
def _field_names(cls: Any) -> frozenset[str]:
    return frozenset(cls.model_fields)


def _check_loaded(model: Any) -> None:
    """Raise `TypeError` for a SQLModel row that lacks fields, which it would silently omit."""
    if "_sa_instance_state" in model.__dict__:
        missing = ", ".join(sorted(_field_names(model.__class__) - model.__dict__.keys()))
        if missing:
            raise TypeError(f"the row has not loaded {missing}: call `session.refresh` first")


def to_encodable(value: Any) -> Any:
    """Convert a model, a deque, or an instance of a scalar's subclass. This is an `enc_hook`."""
    cls: type = value.__class__
    if is_model_class(cls):
        return dump_model(value)
    if issubclass(cls, deque):
        return list(value)
    check_pydantic_version(value.__class__)
    return as_base_class(value)


def dump_model(model: Any) -> Any:
    """Convert a model to values that msgspec can encode."""
    _check_loaded(model)
    try:
        return _encodable(serialize(model))
    except ValueError as error:
        raise TypeError(error) from error


def serialize(model: Any) -> Any:
    """Return the output of a model's serializers, in which secrets are not masked yet."""
    try:
        return model.model_dump(round_trip=True, by_alias=False, warnings=False)
    except TypeError:  # a subclass overrides the method without these options
        to_python = model.__class__.__pydantic_serializer__.to_python
        return to_python(model, round_trip=True, by_alias=False, warnings=False)


def load_model(cls: Any, data: object) -> object:
    """Validate a decoded value as a model. This is a `dec_hook`."""
    if not is_model_class(cls):
        return data  # msgspec reports the mismatch
    pydantic = sys.modules["pydantic"]
    try:
        return _validate(cls, data)
    except pydantic.PydanticUserError as error:  # such as a model that is not fully defined
        raise TypeError(error.message) from error
    except pydantic.ValidationError as error:  # its text quotes the input, which may be secret
        problems: list[str] = []
        for problem in error.errors()[:_MAX_PROBLEMS]:
            path = ".".join(map(str, [cls.__name__, *problem["loc"]]))
            problems.append(f"{path}: {problem['msg']}")
        raise ValueError("; ".join(problems)) from None


def _validate(cls: Any, data: object) -> object:
    try:
        return cls.model_validate(data, strict=False, by_alias=False, by_name=True)
    except TypeError:  # a subclass overrides the method without these options, as SQLModel does
        validator = cls.__pydantic_validator__
    validate = partial(validator.validate_python, strict=False, by_alias=False, by_name=True)
    if not hasattr(cls, "__sqlmodel_relationships__"):
        return validate(data)
    # Bypass SQLModel's `__init__`, which ignores the options, and validates nothing for a table.
    model = validate(data, self_instance=cls.__new__(cls))
    if cls.model_config.get("table"):
        return cls(**model_fields(model))  # SQLAlchemy tracks only what `__init__` has created
    return model


def parse(cls: Any, value: object) -> object:
    """Return a value as Pydantic converts it to this class, or `UNSET` if it does not."""
    pydantic = sys.modules.get("pydantic")
    if pydantic is not None:
        with suppress(TypeError, ValueError, pydantic.PydanticUserError):
            return _adapter(cls).validate_python(value)
    return UNSET


@lru_cache(maxsize=1024)
def _adapter(cls: Any) -> Any:
    return sys.modules["pydantic"].TypeAdapter(cls)


encode_any: Final = msgpack.Encoder(enc_hook=to_encodable).encode
"""Encodes a value that may contain models."""


def _part_to_encodable(value: object) -> Any:
    try:
        return to_encodable(value)
    except TypeError:
        return _encodable(value)


encode_part: Final = msgpack.Encoder(enc_hook=_part_to_encodable).encode
"""Like `encode_any`, also for what can be stored only within a model, such as a URL."""


def encode_in_model(value: object) -> bytes | None:
    """Encode a value as a model would, which stores a subclass of `datetime` as text."""
    with suppress(TypeError, ValueError, ImportError):
        return msgpack.encode(_encodable(value))
    return None


def _encodable(value: Any) -> Any:
    """Replace what only Pydantic can serialize, such as a URL, by its JSON form."""
    try:
        msgpack.encode(value)
    except TypeError:
        pass
    else:
        return value
    known: object = value  # narrowing `value` itself would give its items an unknown type
    if isinstance(known, dict | FROZEN_DICT):
        return {_encodable(key): _encodable(value[key]) for key in value}
    if isinstance(known, set | frozenset):
        return frozenset(map(_encodable, value))
    if isinstance(known, list | tuple):
        return tuple(map(_encodable, value))
    if hasattr(value, "dtype") and (number := as_builtin_number(value)) is not value:
        return number  # Pydantic does not know the scalars of NumPy
    return str(value) if is_text_class(value.__class__) else _json_form(value)


def _json_form(value: Any) -> Any:
    from pydantic import PydanticUserError  # noqa: PLC0415 - an optional dependency
    from pydantic_core import to_jsonable_python  # noqa: PLC0415 - an optional dependency

    try:
        return to_jsonable_python(value)
    except ValueError:
        # Pydantic 2.11 needs a schema for some classes, such as deques and IP addresses.
        with suppress(PydanticUserError, ValueError):
            return _adapter(value.__class__).dump_python(value, mode="json")
        with suppress(TypeError):  # such as a subclass of `bytes` that is not valid UTF-8
            return _encodable(to_encodable(value))
        raise
