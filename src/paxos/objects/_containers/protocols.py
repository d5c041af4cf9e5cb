"""Refuses Python's operators on shared objects, which would otherwise give wrong answers."""

from collections import deque
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from numbers import Number
from typing import TYPE_CHECKING, Any, Final, NoReturn

_PLAIN_VALUES: Final[tuple[type, ...]] = (Mapping, AbstractSet, Number, list, tuple, deque)
"""What a program may mistake a shared object for."""

_READERS: Final = {"dict": "copy", "set": "copy", "queue": "copy", "counter": "get"}

_REMEDIES: Final = {
    "size": {"dict": "size", "set": "size", "queue": "size"},
    "lookup": {"dict": "get", "set": "contains"},
    "write": {"dict": "set", "set": "add", "queue": "put", "counter": "add"},
    "removal": {"dict": "pop", "set": "discard", "queue": "pop"},
}
"""The method that replaces each group of operators. The default is the one in `_READERS`."""


def _message(shared: Any, problem: str, group: str) -> str:
    word, _, _ = shared.kind.partition("[")
    method = _REMEDIES.get(group, {}).get(word) or _READERS.get(word, "copy")
    return f"{shared!r} {problem}: call its method `{method}`"


def _refusal(problem: str, group: str = "") -> Callable[..., NoReturn]:
    def refuse(self: NoOperators, *_: object) -> NoReturn:
        raise TypeError(_message(self, problem, group))

    return refuse


_refuse_comparison: Final = _refusal("cannot be compared")


class NoOperators:
    """Raises a `TypeError` that names the method to call. Subclasses override what they support."""

    def __bool__(self) -> NoReturn:
        raise TypeError(_message(self, "has no truth value", "size"))

    if not TYPE_CHECKING:  # a type checker reports these mistakes itself

        def __eq__(self, other):
            """Compare handles by identity, and refuse a comparison with contents."""
            if isinstance(other, _PLAIN_VALUES):
                _refuse_comparison(self)
            return NotImplemented

        __hash__ = object.__hash__
        __lt__ = __le__ = __gt__ = __ge__ = _refuse_comparison
        __len__ = _refusal("does not support `len`", "size")
        __contains__ = _refusal("does not support `in`", "lookup")
        __getitem__ = _refusal("does not support `[]`", "lookup")
        __setitem__ = _refusal("does not support `[]`", "write")
        __delitem__ = _refusal("does not support `del`", "removal")
        __iter__ = __reversed__ = _refusal("cannot be iterated in this way")
        __int__ = __float__ = __index__ = _refusal("is not a number")
        __iadd__ = __isub__ = __ior__ = _refusal("does not support this operator", "write")
        __add__ = __radd__ = __sub__ = __rsub__ = _refusal("does not support this operator")
        __or__ = __ror__ = __and__ = __rand__ = __xor__ = __rxor__ = __add__
