"""The parameters of a statement of an old call."""

from types import NoneType
from typing import Any, Final

from paxos.sqlite._steps.adapters import fixed_form

_NATIVE: Final = frozenset({NoneType, bool, bytes, float, int, str})


def with_fixed_forms(parameters: Any) -> Any:
    """Return the parameters of one statement. `sqlite3` then applies registered adapters."""
    given: object = parameters
    kind = type(given)
    if issubclass(kind, (tuple, list)):
        if not _NATIVE.issuperset(map(type, parameters)):
            return [fixed_form(value) for value in parameters]
    elif issubclass(kind, dict):
        return _Named(parameters)
    return parameters


class _Named(dict[str, Any]):
    """Converts named parameters as `sqlite3` looks them up, so that a `defaultdict` still works."""

    def __init__(self, given: dict[str, Any]) -> None:
        super().__init__()
        self._given = given

    def __getitem__(self, name: str) -> object:
        return fixed_form(self._given[name])
