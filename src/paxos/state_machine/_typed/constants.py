"""Notices when a plain instance changes a class attribute whose annotation was forgotten."""

from collections import deque
from copy import copy
from functools import lru_cache
from itertools import islice
from operator import is_
from typing import Any, Final, get_type_hints

from paxos.errors import MisuseError
from paxos.state_machine._typed.aliases import mutables_in

MAX_ITEMS: Final = 1000
"""A larger value is a table, and too costly to compare."""

_CONTAINERS: Final = (dict, list, set, deque)


class SavedConstants:
    """The contents of the containers in such attributes, before a command."""

    def __init__(self, cls: Any) -> None:
        self._owner: str = cls.__name__
        self._saved: list[tuple[str, Any, Any]] = []
        for name in _unannotated(cls):
            values = list(islice(mutables_in(getattr(cls, name)), MAX_ITEMS + 1))
            containers = [it for it in values if issubclass(it.__class__, _CONTAINERS)]
            if len(values) <= MAX_ITEMS and sum(map(len, containers)) <= MAX_ITEMS:
                self._saved += [(name, each, copy(each)) for each in containers]

    def check(self) -> None:
        """Undo the changes to these containers, and raise `MisuseError` if there were any."""
        changed = [saved for saved in self._saved if _differ(*saved[1:])]
        for _, container, before in changed:
            container.clear()
            add = container.update if hasattr(container, "update") else container.extend
            add(before)
        for name, _, _ in changed:
            raise MisuseError(
                f"{self._owner}.{name} is not state, so this change would be lost: annotate it "
                f"with its type, as in `{name}: dict[str, int]`. Only a cache may be a ClassVar"
            )


@lru_cache(maxsize=256)
def _unannotated(cls: Any) -> list[str]:
    members: dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        members.update(base.__dict__)
    annotated = get_type_hints(cls)
    names = [name for name in members if name not in annotated and not name.startswith("__")]
    return [name for name in names if issubclass(members[name].__class__, _CONTAINERS)]


def _differ(container: Any, before: Any) -> bool:
    if len(container) != len(before):
        return True
    if hasattr(container, "values"):
        return list(container) != list(before) or _differ([*container.values()], [*before.values()])
    if hasattr(container, "add"):
        return bool(container != before)
    return not all(map(is_, container, before))
