"""How a class declares that one of its fields has been renamed or removed."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class StoredAs:
    """Declares a rename: `balance: Annotated[int, StoredAs("cents")]`.

    The attribute or field keeps its old name in storage, so older code still reads it.
    """

    name: str
    """The name under which the value is stored."""


def removed_from(cls: type) -> frozenset[str]:
    """Return the stored names that a class or its bases list in `__paxos_removed__`."""
    names: set[str] = set()
    for base in cls.__mro__:
        listed = vars(base).get("__paxos_removed__", ())
        names.update([listed] if isinstance(listed, str) else listed)  # `("name")` is a string
    return frozenset(names)
