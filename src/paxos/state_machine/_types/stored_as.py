"""How a class declares that it, or one of its fields, has been renamed or removed."""

from dataclasses import dataclass
from typing import Any

from paxos.state_machine._errors import shown
from paxos.state_machine._types.annotations import origin_of
from paxos.state_machine._types.hints import mark_in


@dataclass(frozen=True, slots=True)
class StoredAs:
    """Declares a rename: `balance: Annotated[int, StoredAs("cents")]`.

    The attribute or field keeps its old name in storage, so older code still reads it.
    """

    name: str
    """The name under which the value is stored."""


def stored_as(name: str, annotation: Any) -> str:
    """Return the name under which an attribute or a field is stored."""
    mark = mark_in(annotation, StoredAs)
    stored: object = name if mark is None else mark.name
    if type(stored) is not str:
        raise TypeError(f"`StoredAs` takes the old name as a string, not {stored!r:.100}")
    return stored


def stored_name(annotation: Any) -> str:
    """Return the name by which objects know a class. A subclass does not inherit it."""
    cls: Any = origin_of(annotation)
    name: object = cls.__dict__.get("__paxos_name__", cls.__name__)
    if not isinstance(name, str):
        raise TypeError(f"set {cls.__name__}.__paxos_name__ to a string, not {shown(name)}")
    return name


def removed_from(cls: type) -> frozenset[str]:
    """Return the stored names that a class or its bases list in `__paxos_removed__`."""
    names: set[str] = set()
    for base in cls.__mro__:
        listed = vars(base).get("__paxos_removed__", ())
        names.update([listed] if isinstance(listed, str) else listed)  # `("name")` is a string
    return frozenset(names)
