"""Notices a change to a class attribute whose annotation was forgotten, such as `orders = {}`."""

from collections.abc import Iterator
from functools import lru_cache
from typing import Final, get_type_hints

from paxos.errors import MisuseError
from paxos.state_machine._typed.contents import Contents, is_mutable

FREE_ITEMS: Final = 1000
"""A value of at most this size is compared in every command."""

MAX_COMPARED_ITEMS: Final = 1_000_000
"""A larger one is taken for a table once commands have left this many items unchanged, in total."""

MAX_OBJECTS: Final = 20_000
"""Only this many of the containers and records in a value are compared, outermost first."""

type Saved = dict[Constant, list[Contents]]


class Constant:
    """A mutable class attribute that is neither state nor a `ClassVar`."""

    def __init__(self, cls: type, name: str) -> None:
        self.cls = cls
        self.name = name
        self.was_changed = False
        self._compared_items = 0

    def save(self) -> list[Contents]:
        """Return the present contents, for `check_constants`."""
        if self._compared_items > MAX_COMPARED_ITEMS and not self.was_changed:
            return []
        saved = list(_mutable_contents(getattr(self.cls, self.name)))
        size = sum(len(contents.items) for contents in saved)
        if size > FREE_ITEMS:
            self._compared_items += size
        return saved


@lru_cache(maxsize=256)
def constants_of(cls: type) -> list[Constant]:
    """Return the constants of a class and its bases."""
    annotated = {name for name, hint in get_type_hints(cls).items() if hint is not Final}
    members: dict[str, object] = {}
    for base in reversed(cls.__mro__):
        members.update(vars(base))
    return [
        Constant(cls, name)
        for name, value in members.items()
        if name not in annotated and not name.startswith("__") and any(_mutable_contents(value))
    ]


def check_constants(saved: Saved) -> None:
    """Undo the changes to these attributes, and raise `MisuseError` if there were any."""
    changed = [it for it, contents in saved.items() if any(map(Contents.has_changed, contents))]
    for constant in changed:
        constant.was_changed = True
        for contents in saved[constant]:
            contents.restore()
    if changed:
        name = changed[0].name
        raise MisuseError(
            f"{changed[0].cls.__name__}.{name} is not state, so this change would be lost: "
            f"annotate it with its type, as in `{name}: dict[str, int]`. Only a cache may be a "
            "ClassVar"
        )


def _mutable_contents(value: object) -> Iterator[Contents]:
    pending = [value]
    for each in pending:  # grows during the loop
        contents = Contents(each)
        if is_mutable(each):
            yield contents
        pending += contents.inner()[: MAX_OBJECTS - len(pending)]
