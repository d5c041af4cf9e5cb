"""Subclasses of a user's class whose attributes are read from a tree."""

from collections.abc import Callable, Iterable
from copy import deepcopy
from functools import cached_property
from inspect import getattr_static
from operator import attrgetter, length_hint
from types import MemberDescriptorType
from typing import Any, Final, NoReturn

from paxos.errors import MisuseError
from paxos.state_machine._declarations.running import DISGUISED_AS, RUNNING
from paxos.state_machine._evaluation.shapes import length_of
from paxos.state_machine._evaluation.without_views import without_views
from paxos.state_machine._types.composites import cached_properties

_SLOTS: Final = (RUNNING,)
"""`vars` must show only the user's attributes."""


class _Unannounced:
    """Comes before the user's class, so that no `__init_subclass__` learns of the subclass."""

    __slots__ = ()

    def __init_subclass__(cls) -> None:
        pass


def disguised_subclass(cls: Any, members: dict[str, Any]) -> type:
    """Return a subclass that passes for the class itself."""

    def make(_cls: type, /, *args: Any, **kwargs: Any) -> Any:
        return cls(*args, **kwargs)

    namespace = {
        "__slots__": (),
        "__module__": cls.__module__,
        "__qualname__": cls.__qualname__,
        "__doc__": cls.__doc__,
        "__new__": make,
        DISGUISED_AS: cls,
    }
    subclass: type = type(cls)(cls.__name__, (_Unannounced, cls), namespace | members)
    return subclass


def subclass_of(cls: Any, names: Iterable[str], members: dict[str, Any]) -> type:
    """Return such a subclass for an instance that owns no state. `names` are those of the state."""
    state = list(names)

    def copy(machine: Any, memo: dict[int, Any]) -> Any:
        """Return a plain instance with the same state."""
        plain = cls.__new__(cls)
        plain.active_version = machine.active_version
        for name in state:
            setattr(plain, name, deepcopy(without_views(getattr(machine, name)), memo))
        return plain

    do_nothing = object.__init__  # faster than a function
    return disguised_subclass(cls, {"__deepcopy__": copy, "__del__": do_nothing} | members)


class _Attribute:
    """Opens an attribute when a call first reads it. Then the instance has the value."""

    def __init__(self, name: str, initial: Any) -> None:
        self._name = name
        self._initial = initial

    def __get__(self, machine: Any, owner: type) -> Any:
        if machine is None:
            return deepcopy(self._initial)
        call = machine.__paxos_running__
        name = self._name
        shape, path = call.layout.attributes[name]
        value = call.open(shape, call.root[path[0]], path)
        if call.state.setdefault(name, value) is not value:  # another thread was faster
            return call.state[name]
        if call.opened is not None:
            call.opened[name] = value, length_of(value) if call.views else length_hint(value)
        return value


class _CachedProperty:
    """Like `cached_property`, whose use of `vars` would open every attribute."""

    def __init__(self, name: str, function: Callable[[Any], Any]) -> None:
        self._name = name
        self._function = function

    def __get__(self, machine: Any, owner: type) -> Any:
        if machine is None:
            return self
        return machine.__paxos_running__.state.setdefault(self._name, self._function(machine))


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
            raise cannot_delete(name)
        object.__delattr__(machine, name)

    def show_all(machine: Any) -> dict[str, Any]:
        call = machine.__paxos_running__
        if not call.has_shown_vars:
            for name in [*initial, *others]:
                call.state.setdefault(name, getattr(machine, name))
            call.has_shown_vars = True
        state: dict[str, Any] = call.state
        return state

    members: dict[str, Any] = {"__slots__": _SLOTS, "__delattr__": delete}
    members["active_version"] = property(attrgetter(f"{RUNNING}.active_version"))
    if initial or others:
        members["__dict__"] = property(show_all)
    for name in cached_properties(cls):
        member = getattr_static(cls, name)
        if isinstance(member, cached_property):
            members[name] = _CachedProperty(name, member.func)
    for base in cls.__mro__:
        slots = [name for name, it in vars(base).items() if isinstance(it, MemberDescriptorType)]
        members |= {name: _EmptySlot(name) for name in slots}
    members |= {name: staticmethod(value) for name, value in others.items()}
    members |= {name: _Attribute(name, value) for name, value in initial.items()}
    return subclass_of(cls, initial, members)


def cannot_delete(name: str) -> MisuseError:
    """Return the error for deleting an attribute that is state."""
    return MisuseError(f"{name} cannot be deleted: set it to an empty value instead")


def ended_class(cls: type) -> type:
    """Return the class that such an instance gets if the user's code keeps it after its call."""

    def refuse(*_args: object) -> NoReturn:
        raise MisuseError(
            f"this {cls.__name__} was kept from an earlier call: use the `self` of each call"
        )

    def get(machine: Any, name: str) -> Any:
        if name.startswith("__") and name != RUNNING:
            return object.__getattribute__(machine, name)
        return refuse()

    members = {"__slots__": _SLOTS, "__getattribute__": get, "__setattr__": refuse}
    return subclass_of(cls, (), members)
