"""Finds a container of the state that `__init__` has also given to a helper object.

Each command runs on its own instance, so the helper would change a container that nothing stores.
"""

from collections.abc import Iterable
from gc import get_referents
from types import FunctionType, ModuleType
from typing import Any, Final

from paxos.errors import MisuseError
from paxos.state_machine._types.contents import is_mutable

MAX_DEPTH: Final = 4
MAX_OBJECTS: Final = 100_000
"""The limits of the search through one attribute, which may lead to the whole process."""


def check_state_not_shared(machine: Any, others: Iterable[str]) -> None:
    """Raise `MisuseError` if one of these attributes refers to the value of one that is state."""
    values: dict[str, Any] = machine.__dict__
    state = {id(values[name]): name for name in machine._attributes if _can_change(values[name])}
    for other in others:
        level = [values[other]]
        for _ in range(MAX_DEPTH):
            for name in filter(None, map(state.get, map(id, level))):
                raise MisuseError(
                    f"{type(machine).__name__}.{other} is not state, but refers to {name}, so "
                    f"changes through it would be lost: create {other} in a property, or give it "
                    "a copy"
                )
            level = [it for each in level if each is not machine for it in _parts_of(each)]
            del level[MAX_OBJECTS:]


def _can_change(value: object) -> bool:
    """A frozen composite can be hashed."""
    return is_mutable(value) and type(value).__hash__ in {None, object.__hash__}


def _parts_of(value: object) -> Iterable[object]:
    if isinstance(value, FunctionType):
        return value.__closure__ or ()
    return () if isinstance(value, type | ModuleType) else get_referents(value)
