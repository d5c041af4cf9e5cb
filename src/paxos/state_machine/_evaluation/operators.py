"""The operators of views. Each replaces its views by real containers, and lets Python decide."""

import dis
import operator
from collections import abc
from collections.abc import Callable, Iterable
from sys import _getframe  # pyright: ignore[reportPrivateUsage] - Python documents it
from typing import Any, Final

from paxos.state_machine._evaluation.shapes import View
from paxos.state_machine._types.contents import class_of

type _Function = Callable[[Any, Any], Any]

_SYMBOLS: Final = {"add": "+", "sub": "-", "mul": "*", "and": "&", "or": "|", "xor": "^"}
_COMPARISONS: Final = ("eq", "ne", "lt", "le", "gt", "ge")

_OVERLAP_OF_LEFT: Final = frozenset({"and", "ge"})
_OVERLAP_OF_RIGHT: Final = frozenset({"and", "iand", "sub", "isub", "le"})
"""Of a set on that side, these need only the items that the other operand also has."""

_INTERFACES: Final[tuple[Any, ...]] = (
    abc.MutableMapping,
    abc.MutableSequence,
    abc.MutableSet,
    abc.KeysView,
    abc.ValuesView,
    abc.ItemsView,
)

_COLLECTIONS: Final = frozenset[type](
    {set, frozenset, list, tuple, dict, type({0: 0}.keys()), type({0: 0}.items())}
)


class Operand(View):
    """A subclass names the real class, as in `kind=list`, and gets the operators of that."""

    __slots__ = ()

    def __init_subclass__(cls, kind: type | None = None) -> None:
        if kind is None:
            return
        cls._kind = kind
        for interface in _INTERFACES:
            if issubclass(kind, interface):
                interface.register(cls)  # for `match`
        for name, symbol in _SYMBOLS.items():
            if f"__{name}__" in dir(kind):
                setattr(cls, f"__{name}__", _forward(name))
                setattr(cls, f"__r{name}__", _reflected(name, symbol))

    def _real(self) -> Any:
        """Return a real object that equals this one."""
        raise NotImplementedError

    def _fall_back(self) -> None:
        """Make the call run again, with a real container."""
        raise NotImplementedError


class SetOperand(Operand):
    """A set, or the keys or items of a dict."""

    __slots__ = ()

    def __contains__(self, item: Any, /) -> bool:
        raise NotImplementedError

    def _of(self, items: Iterable[Any]) -> Any:
        """Return a real object of this kind, with these items."""
        raise NotImplementedError

    def isdisjoint(self, other: Iterable[Any], /) -> bool:
        return not any(map(self.__contains__, other))


def real(value: Any) -> Any:
    """Return a real container in place of a view."""
    return value._real() if isinstance(value, Operand) else value  # pyright: ignore[reportPrivateUsage] - hidden from users


def _apply(name: str, left: Any, right: Any) -> Any:
    if name in _OVERLAP_OF_RIGHT and _is_larger_set(right, left):
        left = real(left)
        right = right._of(filter(right.__contains__, left))
    elif name in _OVERLAP_OF_LEFT and _is_larger_set(left, right):
        right = real(right)
        left = left._of(filter(left.__contains__, right))
    return getattr(operator, f"__{name}__")(real(left), real(right))


def _is_larger_set(view: Any, other: Any) -> bool:
    is_collection = class_of(other) in _COLLECTIONS or issubclass(class_of(other), View)
    return issubclass(class_of(view), SetOperand) and is_collection and len(view) > len(other)


def _forward(name: str) -> _Function:
    return lambda view, other: _apply(name, view, other)


def _reflected(name: str, symbol: str) -> _Function:
    """Python calls `__radd__` for both `a + view` and `a += view`. Only the bytecode differs."""
    names = {_instruction(f"a {symbol} b"): name, _instruction(f"a {symbol}= b"): f"i{name}"}

    def method(view: Any, other: Any) -> Any:
        caller = _getframe(1)
        instruction = caller.f_code.co_code[caller.f_lasti : caller.f_lasti + 2]
        if instruction not in names:  # as in `operator.iadd(a, view)`
            view._fall_back()
        return _apply(names.get(instruction, name), other, view)

    return method


def _instruction(source: str) -> bytes:
    instructions = dis.get_instructions(compile(source, __name__, "exec"))
    found = next(each for each in instructions if each.opname == "BINARY_OP")
    return bytes([found.opcode, found.arg or 0])


for _name in _COMPARISONS:
    setattr(Operand, f"__{_name}__", _forward(_name))
