"""Notices a change to a class attribute whose annotation was forgotten, such as `orders = {}`."""

from typing import Any, Final, get_type_hints

from paxos.errors import MisuseError
from paxos.state_machine._evaluation.contents import Contents, is_mutable

READ_CONSTANTS: Final = "(constants)"
"""The key in a running instance's `vars` for the contents of each that its call has read."""

MAX_ITEMS: Final = 1000
"""A larger value is a table, and too costly to compare."""

type Read = dict[str, list[Contents]]


class Constant:
    """Saves the contents of a class attribute when a call first reads it."""

    def __init__(self, cls: type, name: str) -> None:
        self._cls = cls
        self._name = name

    def __get__(self, machine: Any, owner: type) -> Any:
        value = getattr(self._cls, self._name)
        if machine is not None:
            read: Read = machine.__dict__.setdefault(READ_CONSTANTS, {})
            if self._name not in read:
                read[self._name] = _all_contents(value)
        return value


def constants_of(cls: type) -> dict[str, Constant]:
    """Return a descriptor for each small, mutable class attribute without an annotation."""
    annotated = get_type_hints(cls)
    members: dict[str, object] = {}
    for base in reversed(cls.__mro__):
        members.update(vars(base))
    return {
        name: Constant(cls, name)
        for name, value in members.items()
        if name not in annotated and not name.startswith("__") and _all_contents(value)
    }


def check_constants(owner: str, read: Read) -> None:
    """Undo a change to one of these attributes, and raise `MisuseError`."""
    for name, saved in read.items():
        if any(contents.has_changed() for contents in saved):
            for contents in saved:
                contents.restore()
            raise MisuseError(
                f"{owner}.{name} is not state, so this change would be lost: annotate it with its "
                f"type, as in `{name}: dict[str, int]`. Only a cache may be a ClassVar"
            )


def _all_contents(value: object) -> list[Contents]:
    found: list[Contents] = []
    pending = [value]
    count = 0
    for each in pending:  # grows during the loop
        contents = Contents(each)
        count += len(contents.items)
        if count > MAX_ITEMS:
            return []
        if is_mutable(each):
            found.append(contents)
        pending += contents.inner()
    return found
