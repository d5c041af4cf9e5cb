"""Subclasses of a user's class whose attributes are read from a tree."""

from collections.abc import Iterable
from copy import deepcopy
from types import MemberDescriptorType
from typing import Any, Final, NoReturn

from paxos.errors import MisuseError
from paxos.state_machine._evaluation.without_views import without_views
from paxos.state_machine._typed.constants import Constant, Saved, constants_of
from paxos.state_machine._typed.effects import effect_attributes
from paxos.state_machine._typed.running import RUNNING

READ_CONSTANTS: Final = "(constants)"
"""The key in a running instance's `vars` for the contents of each that its command has read."""


class _Unannounced:
    """Comes before the user's class, so that no `__init_subclass__` learns of the subclass."""

    __slots__ = ()

    def __init_subclass__(cls) -> None:
        pass


def subclass_of(cls: Any, names: Iterable[str], members: dict[str, Any]) -> type:
    """Return a subclass that passes for the class itself. `names` are those of its state."""
    state = list(names)

    def make(_cls: type, /, *args: Any, **kwargs: Any) -> Any:
        return cls(*args, **kwargs)

    def copy(machine: Any, memo: dict[int, Any]) -> Any:
        """Return a plain instance with the same state."""
        plain = cls.__new__(cls)
        plain.active_version = machine.active_version
        for name in state:
            setattr(plain, name, deepcopy(without_views(getattr(machine, name)), memo))
        return plain

    namespace = {
        "__slots__": (),
        "__module__": cls.__module__,
        "__qualname__": cls.__qualname__,
        "__doc__": cls.__doc__,
        "__new__": make,
        "__deepcopy__": copy,
        "__del__": object.__init__,  # does nothing, and faster than a function
        **{attribute.name: attribute for attribute in effect_attributes(cls)},
    }
    subclass: type = type(cls)(cls.__name__, (_Unannounced, cls), namespace | members)
    return subclass


class _Attribute:
    """Opens an attribute when a call first reads it. Then the instance has the value."""

    def __init__(self, name: str, initial: Any) -> None:
        self._name = name
        self._initial = initial

    def __get__(self, machine: Any, owner: type) -> Any:
        if machine is None:
            return deepcopy(self._initial)
        state = machine.__dict__
        call = state[RUNNING]
        shape, path = call.layout.attributes[self._name]
        value = state[self._name] = call.open(shape, call.root[path[0]], path)
        return value


class _WatchedConstant:
    """Saves the contents of a class attribute when a command first reads it."""

    def __init__(self, constant: Constant) -> None:
        self._constant = constant

    def __get__(self, machine: Any, owner: type) -> Any:
        constant = self._constant
        if machine is not None and machine.__dict__[RUNNING].is_command:
            saved: Saved = machine.__dict__.setdefault(READ_CONSTANTS, {})
            if constant not in saved:
                saved[constant] = constant.save()
        return getattr(constant.cls, constant.name)


class _EmptySlot:
    """Hides a slot, so that an assignment goes to the instance's `vars`, where it is noticed."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, machine: object, owner: type) -> NoReturn:
        raise AttributeError(self._name)


def running_class(cls: type, initial: dict[str, Any], others: dict[str, Any]) -> type:
    """Return the class of the instance that one call runs on. `others` are not state."""

    def delete(machine: Any, name: str) -> None:
        if name in initial:
            raise MisuseError(f"{name} cannot be deleted: set it to an empty value instead")
        object.__delattr__(machine, name)

    members: dict[str, Any] = {it.name: _WatchedConstant(it) for it in constants_of(cls)}
    for base in cls.__mro__:
        slots = [name for name, it in vars(base).items() if isinstance(it, MemberDescriptorType)]
        members |= {name: _EmptySlot(name) for name in slots}
    members |= {name: staticmethod(value) for name, value in others.items()}
    members |= {name: _Attribute(name, value) for name, value in initial.items()}
    return subclass_of(cls, initial, members | {"__delattr__": delete})


def ended_class(cls: type) -> type:
    """Return the class that such an instance gets if the user's code keeps it after its call."""

    def refuse(*_args: object) -> NoReturn:
        raise MisuseError(
            f"this {cls.__name__} was kept from an earlier call: use the `self` of each call"
        )

    def get(machine: Any, name: str) -> Any:
        return object.__getattribute__(machine, name) if name.startswith("__") else refuse()

    return subclass_of(cls, (), {"__getattribute__": get, "__setattr__": refuse})
