"""Reads the `StoredAs` declarations of a record class."""

from functools import lru_cache
from types import UnionType
from typing import Annotated, Any, Final, NotRequired, ReadOnly, Required, get_args, get_type_hints

from paxos.state_machine._types.annotations import origin_of
from paxos.state_machine._types.models import is_model_class
from paxos.state_machine._types.stored_as import StoredAs

_WRAPPERS: Final[tuple[object, ...]] = (
    Annotated,
    Final,
    NotRequired,
    ReadOnly,
    Required,
    UnionType,
)


@lru_cache(maxsize=1024)
def stored_names_of(cls: Any) -> dict[str, str]:
    """Return the stored name of each field that declares one."""
    names: dict[str, str] = {}
    for name, annotations in _annotations_of(cls).items():
        for annotation in annotations:  # grows during the loop
            if isinstance(annotation, StoredAs):
                names[name] = _text_of(annotation)
            elif origin_of(annotation) in _WRAPPERS:
                annotations.extend(get_args(annotation))
            elif hasattr(annotation, "__value__"):  # a type alias
                annotations.append(annotation.__value__)
    return names


def _annotations_of(cls: Any) -> dict[str, list[Any]]:
    if is_model_class(cls):
        return {name: [info.annotation, *info.metadata] for name, info in cls.model_fields.items()}
    try:
        hints = get_type_hints(cls, include_extras=True)
    except NameError:  # only Pydantic can resolve the local names of a function
        return {}
    return {name: [hint] for name, hint in hints.items()}


def _text_of(declaration: StoredAs) -> str:
    name: object = declaration.name
    if type(name) is not str:
        raise TypeError(f"`StoredAs` takes the old name as a string, not {name!r:.100}")
    return name
