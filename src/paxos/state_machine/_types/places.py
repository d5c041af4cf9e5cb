"""A place within a value that is being written: its path, and the types declared for it."""

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Any, Final, Literal, TypeVar, get_args, get_type_hints

from msgspec import Struct

from paxos.state_machine._types.annotations import members_of, origin_of, plain_type
from paxos.state_machine._types.models import is_model_class

MEMBER: Final = object()
"""The step to a key of a dict, or to an item of a set."""

PLAIN: Final = frozenset[type]({str, int, float, dict, list, tuple, set, frozenset})
"""The most frequent classes that are neither records nor wrappers."""


class Place(Struct):
    """A part of a value, as the caller gave it and as a reader would decode it."""

    given: Any
    decoded: Any
    parent: Place | None = None
    step: Any = None
    """The field name, key or index in the parent, or `MEMBER`."""

    def path(self) -> str:
        """Return the path from the root to this place, such as `value.lines[2]`."""
        path = "value"
        for parent, step in self._steps():
            if step is MEMBER:
                path += "{...}"
            elif isinstance(step, str) and not isinstance(parent.given, dict):
                path += f".{step}"
            else:
                path += f"[{step!r:.50}]"
        return path

    def is_in_record(self) -> bool:
        """Whether anything but plain collections encloses this place in the decoded value."""
        place = self.parent
        while place is not None and place.decoded.__class__ in PLAIN:
            place = place.parent
        return place is not None

    def declared_classes(self) -> list[Any]:
        """Return the classes that the enclosing record's annotation names for this place."""
        annotations: list[Any] = []
        for parent, step in self._steps():
            outer = [*annotations, parent.decoded.__class__]
            annotations = []
            for annotation in outer:
                annotations += _alternatives(_inside(annotation, parent.decoded, step))
        return [origin_of(annotation) for annotation in annotations]

    def _steps(self) -> list[tuple[Place, Any]]:
        """Return each enclosing place with the step to its child, outermost first."""
        steps: list[tuple[Place, Any]] = []
        place = self
        while place.parent is not None:
            steps.append((place.parent, place.step))
            place = place.parent
        return steps[::-1]


def _alternatives(annotations: Iterable[Any]) -> Iterator[Any]:
    """Yield the members of unions, and the classes of literals."""
    for annotation in annotations:
        for member in map(plain_type, members_of(annotation)):
            if origin_of(member) is Literal:
                yield from (value.__class__ for value in get_args(member))
            else:
                yield member


def _inside(annotation: Any, container: Any, step: Any) -> tuple[Any, ...]:
    """Return what an annotation declares one step into a container, if it fits that container."""
    cls: Any = origin_of(annotation)
    if not _is_instance(container, cls):
        return ()
    arguments = get_args(annotation)
    if fields := _field_types(cls):
        is_named_tuple = isinstance(step, int) and hasattr(cls, "_fields")
        name: Any = cls._fields[step] if is_named_tuple else step
        variables = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
        return (_substitute(fields.get(name, Any), variables),)
    if isinstance(container, Mapping) and step is not MEMBER:
        return arguments[1:]
    if cls is tuple and Ellipsis not in arguments and step is not MEMBER:
        return arguments[step : step + 1]
    return arguments[:1]


def _is_instance(value: object, cls: Any) -> bool:
    try:
        return isinstance(value, cls)
    except TypeError:  # such as `Any`, or a `TypedDict`
        return isinstance(value, dict) and hasattr(cls, "__required_keys__")


def _substitute(annotation: Any, variables: dict[Any, Any]) -> Any:
    """Replace the type variables in the annotation of a generic record's field."""
    if isinstance(annotation, TypeVar):
        return variables.get(annotation, Any)
    parameters = getattr(annotation, "__parameters__", ())
    if parameters and get_args(annotation):
        return annotation[tuple(variables.get(parameter, Any) for parameter in parameters)]
    return annotation


@lru_cache(maxsize=1024)
def _field_types(cls: Any) -> dict[str, Any]:
    if is_model_class(cls):
        return {name: field.annotation for name, field in cls.model_fields.items()}
    try:
        return get_type_hints(cls)
    except NameError, TypeError:  # Pydantic can also resolve the local names of a function
        return {}
