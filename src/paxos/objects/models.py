"""Pydantic models as values. A model is stored like a dataclass: as a map of its fields, by name.

Pydantic itself serializes and validates the fields. It is imported only once there is a model.
"""

from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from msgspec import inspect, msgpack

from paxos.codec.decoders import type_info

_IS_ROOT: Final = "__pydantic_root_model__"
"""The attribute of every model class that says whether it is a `RootModel`."""

_BY_VALUE: Final = inspect.CustomType(object)
"""Stands for a type that msgspec cannot describe, such as a union of models. The value decides."""


def is_model_class(cls: object) -> bool:
    """Whether this is a subclass of `BaseModel` in Pydantic 2."""
    return isinstance(cls, type) and hasattr(cls, _IS_ROOT)


def is_model_type(declared: inspect.Type) -> bool:
    """Whether this type is a model."""
    return isinstance(declared, inspect.CustomType) and is_model_class(declared.cls)


def dump_model(model: Any) -> Any:
    """Convert a model to values that msgspec can encode. This is an `enc_hook`."""
    if not is_model_class(model.__class__):
        raise TypeError(f"Encoding objects of type {model.__class__.__name__} is unsupported")
    try:
        fields = model.model_dump(round_trip=True, by_alias=False, warnings=False)
        return _encodable(fields)
    except ValueError as error:
        raise TypeError(error) from error


def load_model(cls: Any, data: object) -> object:
    """Validate a decoded value as a model. This is a `dec_hook`."""
    if not is_model_class(cls):
        return data  # msgspec reports the mismatch
    from pydantic import PydanticUserError  # noqa: PLC0415 - an optional dependency

    try:
        return cls.model_validate(data, strict=False, by_alias=False, by_name=True)
    except PydanticUserError as error:  # such as a model that is not fully defined
        raise TypeError(error.message) from error


encode_any: Final = msgpack.Encoder(enc_hook=dump_model).encode
"""Encodes a value that may contain models."""


def _encodable(value: Any) -> Any:
    """Replace what only Pydantic can serialize, such as a URL, by its JSON form."""
    with suppress(TypeError):
        msgpack.encode(value)
        return value
    known: object = value  # narrowing `value` itself would give its items an unknown type
    if isinstance(known, dict):
        return {_encodable(key): _encodable(value[key]) for key in value}
    if isinstance(known, set | frozenset):
        return frozenset(map(_encodable, value))
    if isinstance(known, list | tuple):
        return tuple(map(_encodable, value))
    from pydantic_core import to_jsonable_python  # noqa: PLC0415 - an optional dependency

    return to_jsonable_python(value)


def as_record(declared: inspect.Type, value: Any) -> tuple[inspect.Type, Any]:
    """Describe a model as a dataclass, and a root model as its root. Other types stay as they are.

    Return the type together with the part of `value` that it describes.
    """
    inspected: object = value  # narrowing `value` itself would give its items an unknown type
    model_class = _model_in(declared)
    if declared is _BY_VALUE:
        if isinstance(inspected, dict):
            return inspect.DictType(inspect.AnyType(), _BY_VALUE), value
        if isinstance(inspected, list | tuple):
            return inspect.ListType(_BY_VALUE), value
        if is_model_class(type(inspected)):
            model_class = type(inspected)
    if model_class is None:
        return declared, value
    record = _record_type(model_class)
    if getattr(model_class, _IS_ROOT):
        root_type = record.fields[0].type  # a root model has only the field `root`
        return as_record(root_type, getattr(value, "root", None))
    return record, value


def _model_in(declared: inspect.Type) -> Any:
    """Return the class of a model, or of an optional one. Return None for other types."""
    if isinstance(declared, inspect.Metadata):
        return _model_in(declared.type)
    if isinstance(declared, inspect.UnionType):
        for member in declared.types:
            cls = _model_in(member)
            if cls is not None:
                return cls
    if isinstance(declared, inspect.CustomType) and is_model_class(declared.cls):
        return declared.cls
    return None


@lru_cache(maxsize=1024)
def _record_type(cls: Any) -> inspect.DataclassType:
    fields = [
        inspect.Field(name, name, _type_of(field.annotation))
        for name, field in cls.model_fields.items()
        if not field.exclude
    ]
    return inspect.DataclassType(cls, tuple(fields))


def _type_of(annotation: Any) -> inspect.Type:
    try:
        return type_info(annotation)
    except (TypeError, NameError):
        return _BY_VALUE
