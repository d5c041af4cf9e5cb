"""Static analysis of what a command or query may do, from its bytecode and that of its callees.

The result only permits shortcuts, such as not rerunning a watched query. It never decides the
effect of a command, so it may differ between nodes. When in doubt, it is `Behavior.UNKNOWN`.

There is no type inference. Code can get an object only from the state, from its arguments, or by
name, so all classes that it can meet are known. `x.total` counts as `total` of each of them.
"""

import builtins
import dis
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import is_dataclass
from enum import Enum
from functools import cached_property, partial
from inspect import isbuiltin, isfunction, ismemberdescriptor
from operator import attrgetter, call, is_
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from msgspec import NODEFAULT, Struct

from paxos.codec._decoders import type_info
from paxos.state_machine._encoding.schemas import holds_opaque, types_in
from paxos.state_machine._errors import CommandError
from paxos.state_machine._typed.annotations import origin_of
from paxos.state_machine._typed.effects import EffectAttribute
from paxos.state_machine._typed.shapes import Shape
from paxos.state_machine._typed.undo import MISSING
from paxos.state_machine._watching.known_code import (
    CLOCK_METHODS,
    IMMUTABLE_TYPES,
    LOG_METHODS,
    Behavior,
    known_behavior,
    package_of,
)

MAX_INSTRUCTIONS: Final = 10_000
"""Bounds the time of an analysis, which runs on the event loop."""

MAX_TABLE: Final = 256
"""A larger collection outside the state is not compared before each use, and counts as unknown."""

MAX_CONSTANTS: Final = 1024
"""The same limit for all variables and items together, because collections can be nested."""

MAX_VISITED: Final = 10_000
"""Bounds the time of an analysis of nested tuples, whose items need not be compared."""

_LOADS_ATTRIBUTE: Final = frozenset({"LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR"})
_SETS_ATTRIBUTE: Final = frozenset({"STORE_ATTR", "DELETE_ATTR"})
_CONSTRUCTORS: Final = frozenset({"__init__", "__new__"})
_HARMLESS_NAMES: Final = frozenset({"__getitem__", "__init__", "__name__", "__post_init__"})
"""Other special attributes, such as `__dict__` and `__class__`, lead to unknown code or data."""

_DEFINITION_HOOKS: Final = frozenset({"__annotate__", "__annotate_func__", "__init_subclass__"})


class Analysis:
    """The behavior of one method of one class."""

    def __init__(self, cls: type, attributes: Mapping[str, Shape], method: Any) -> None:
        """Analyze a `MachineMethod` of a machine's class, whose state has these attributes."""
        walk = _Walk(cls, attributes, _type_of(method))
        self.names = walk.names
        """The attributes that the analyzed code names."""

        self._constants = walk.constants
        self.cause = "code or data that the library cannot analyze"
        """What the method uses, if its behavior is unknown."""

        try:
            self._behavior = walk.run(method)
        except _UnknownError as unknown:
            self._behavior = Behavior.UNKNOWN
            self.cause = unknown.cause or self.cause
        except Exception:  # noqa: BLE001 - also from user objects; it must not fail a command
            self._behavior = Behavior.UNKNOWN
        self.has_nested_values = any(shape.is_tracked for shape in attributes.values())
        used = self.names & attributes.keys()
        self.reads_nested_values = any(attributes[name].is_tracked for name in used)

    def behavior(self) -> Behavior:
        """Return the behavior. It stays unknown once a presumed constant has changed."""
        if self._behavior is not Behavior.UNKNOWN and not self._constants.are_unchanged():
            self.cause = "a variable outside the state that has changed"
            self._behavior = Behavior.UNKNOWN
        return self._behavior


class _UnknownError(Exception):
    """The code may do anything."""

    cause = ""
    """The name that leads to such code, and the line that uses it."""


class _Constants:
    """The variables and collections outside the state on which an analysis relies."""

    def __init__(self) -> None:
        self._getters: dict[tuple[int, str], Callable[[], object]] = {}
        self._values: dict[tuple[int, str], object] = {}
        self._tables: list[tuple[Any, list[object]]] = []
        self._item_count = 0

    @property
    def size(self) -> int:
        """How many variables and items `are_unchanged` compares."""
        return len(self._getters) + self._item_count

    def read(self, owner: object, name: str, getter: Callable[[], object]) -> Any:
        """Return the value of a variable, and remember it."""
        key = (id(owner), name)
        self._getters[key] = getter
        return self._values.setdefault(key, getter())

    def look_up(self, owner: Any, name: str) -> Any:
        """Read a variable of a dict, a module or a class. Return `MISSING` if there is none."""
        namespace: Any = getattr(owner, "__dict__", owner)
        return self.read(owner, name, partial(namespace.get, name, MISSING))

    def read_table(self, table: Any) -> list[object]:
        """Return the items of a mutable collection, and remember them."""
        items = _items_of(table)
        self._tables.append((table, items))
        self._item_count += len(table)
        return items

    def are_unchanged(self) -> bool:
        for table, before in self._tables:
            items = _items_of(table)
            if len(items) != len(before) or not all(map(is_, items, before)):
                return False
        try:
            current = map(call, self._getters.values())
            return all(map(is_, current, self._values.values()))
        except ValueError:  # a variable of a closure was deleted
            return False


class _Walk:
    """Visits all code and data that a method can reach. Raises `_UnknownError` to give up."""

    def __init__(self, cls: type, attributes: Mapping[str, Shape], method_class: type) -> None:
        self.constants = _Constants()
        self._machine_class = cls
        self._attributes = attributes
        self._method_class = method_class
        self._behavior = Behavior.PURE
        self._instructions = 0
        self._visited: dict[int, object] = {}
        self._classes: dict[type, None] = {}
        """The application's classes whose instances the code may meet, and their bases."""

        self.names = set[str]()
        """The attributes that the code uses, of any object."""

        self._may_use_any_name = False

    def run(self, method: Any) -> Behavior:
        self._add_class(self._machine_class)
        self._visit(method)
        progress = None
        while progress != (len(self._visited), len(self._classes)):
            progress = (len(self._visited), len(self._classes))
            for name in self.names & self._attributes.keys():
                self._add_type(self._attributes[name].codec.annotation)
            for cls in [*self._classes]:
                self._visit_members(cls)
        if (self.names & CLOCK_METHODS) - self._attributes.keys():
            self._behavior |= Behavior.READS_OUTSIDE
        if "call" in self.names:  # it encodes its arguments
            self._behavior |= Behavior.READS_RAW_DICTS
        return self._behavior

    def _visit(self, value: Any) -> None:
        """Visit a value that the code may use in any way."""
        if id(value) in self._visited:
            return
        self._visited[id(value)] = value
        parts = self._parts_of(value)
        if self.constants.size > MAX_CONSTANTS or len(self._visited) > MAX_VISITED:
            raise _UnknownError
        for part in parts:
            self._visit(part)

    def _parts_of(self, value: Any) -> Iterable[object]:
        """Record the behavior of the value itself, and return the values that it leads to."""
        kind = _type_of(value)
        if issubclass(kind, type) or isfunction(value) or isbuiltin(value):
            return self._parts_of_definition(value)
        if kind is self._method_class:
            return [value.function, *_classes_in(value.arguments)[1:]]  # not the struct itself
        if kind is EffectAttribute:  # the clock of `Timers` advances without a command
            self._behavior |= Behavior.READS_OUTSIDE
            return [] if value.jobs is None else _classes_in(value.jobs.codec.annotation)
        if kind in {staticmethod, classmethod}:
            return [value.__func__]
        if kind is property:
            return [value.fget, value.fset, value.fdel]
        if kind is cached_property:
            self._behavior |= Behavior.SETS_FIELDS
            return [value.func]
        return self._parts_of_data(value)

    def _parts_of_definition(self, definition: Any) -> Iterable[object]:
        known = known_behavior(definition)
        if isfunction(definition) and hasattr(definition, "__wrapped__"):
            known = None  # it only has the name of the function that it wraps
        if known is not None:
            self._behavior |= known
            self._may_use_any_name |= definition is attrgetter
            return []
        if isinstance(definition, type):
            self._add_class(definition)
            return self._constructors_of(definition)
        if not isfunction(definition) or _is_library(definition):
            raise _UnknownError
        self._visit_code(definition.__code__, definition)
        return [definition.__defaults__, definition.__kwdefaults__, vars(definition) or None]

    def _parts_of_data(self, value: Any) -> Iterable[object]:
        kind = _type_of(value)
        if kind.__name__ in IMMUTABLE_TYPES and known_behavior(kind) is not None:
            return []
        if kind in {tuple, frozenset} and len(value) <= MAX_TABLE:
            return [*value]
        if kind in {dict, list, set} and len(value) <= MAX_TABLE:
            return self.constants.read_table(value)
        names = _fields_of_constant(value)
        self._add_class(kind)
        getters = {name: partial(getattr, value, name, MISSING) for name in names}
        return [self.constants.read(value, name, getter) for name, getter in getters.items()]

    def _add_type(self, annotation: Any) -> None:
        """Add the type of an attribute that the code uses."""
        for cls in _classes_in(annotation):
            self._add_class(cls)
        if holds_opaque(annotation):  # any method could change such a value without the undo log
            self._behavior |= Behavior.SETS_FIELDS

    def _add_class(self, cls: type) -> None:
        metaclass = _type_of(cls)
        if metaclass is not type and known_behavior(metaclass) is None:
            raise _UnknownError
        for base in cls.__mro__[:-1]:
            if base is dict:
                self._behavior |= Behavior.READS_RAW_DICTS  # in `==`
            elif known_behavior(base) is None and not _is_library_error(base):
                if _is_library(base):
                    raise _UnknownError
                self._classes[base] = None

    def _constructors_of(self, cls: type) -> Iterator[object]:
        """Yield the code and the defaults that create an instance."""
        for base in filter(self._classes.__contains__, cls.__mro__):
            for name in _CONSTRUCTORS & vars(base).keys():
                if not _is_generated(vars(base)[name]) or hasattr(base, "__attrs_attrs__"):
                    yield self.constants.look_up(base, name)
        if is_dataclass(cls) or issubclass(cls, Struct | tuple):
            for field in getattr(type_info(cls), "fields", ()):
                defaults = [field.default, field.default_factory]
                yield from (default for default in defaults if default is not NODEFAULT)

    def _visit_members(self, cls: type) -> None:
        is_machine = cls in self._machine_class.__mro__
        for name in self.names - vars(cls).keys() - self._attributes.keys():
            if hasattr(cls, name) or cls is self._machine_class:  # it could be assigned later
                self.constants.look_up(cls, name)
        for name, member in [*vars(cls).items()]:
            if is_machine:
                is_used = self._uses_machine_member(cls, name, member)
            else:
                is_used = self._uses_record_member(name, member)
            if not is_used:
                continue
            self._visit(self.constants.look_up(cls, name))
            if isinstance(member, classmethod):  # it may do anything with `cls`
                self._visit(cls)

    def _uses_machine_member(self, cls: type, name: str, member: object) -> bool:
        """Whether the code may use this member of the machine's class, or of a base."""
        if name.startswith("__"):
            return package_of(cls) != "paxos" and _is_operator(name, member)
        return name in self.names and name not in self._attributes

    def _uses_record_member(self, name: str, member: object) -> bool:
        """Whether the code may use this member of another class, even without naming it."""
        if ismemberdescriptor(member) or _is_generated(member) or name == "_abc_impl":
            return False
        if _is_special(name) and name not in self.names:
            return _is_operator(name, member)
        if name in self.names or self._may_use_any_name or name == "keys":  # as in `dict(record)`
            return True
        is_formatted = not self.names.isdisjoint({"format", "format_map"})  # as in "{0.total}"
        return is_formatted and not isfunction(member)

    def _visit_code(self, code: CodeType, function: FunctionType) -> None:
        instructions = [it for it in dis.get_instructions(code) if it.opname != "EXTENDED_ARG"]
        self._instructions += len(instructions)
        if self._instructions > MAX_INSTRUCTIONS:
            raise _UnknownError
        for index, instruction in enumerate(instructions):
            try:
                self._visit_instruction(instructions, index, function)
            except _UnknownError as unknown:
                # The outermost name is the one that the user has written.
                if isinstance(instruction.argval, str) and instruction.positions is not None:
                    place = f"{code.co_filename}, line {instruction.positions.lineno}"
                    unknown.cause = f"`{instruction.argval}` ({place})"
                raise

    def _visit_instruction(
        self, instructions: list[dis.Instruction], index: int, function: FunctionType
    ) -> None:
        instruction = instructions[index]
        operation = instruction.opname
        argument = instruction.argval
        is_free = operation.endswith("DEREF") and argument in function.__code__.co_freevars
        if operation == "LOAD_GLOBAL" or (is_free and operation == "LOAD_DEREF"):
            if argument != "__class__":  # which `super()` loads
                value = self._variable(function, argument, is_free=is_free)
                self._visit_dotted(value, _attributes_loaded(instructions, index + 1))
        elif operation in _LOADS_ATTRIBUTE | _SETS_ATTRIBUTE:
            self._add_name(argument, is_set=operation in _SETS_ATTRIBUTE)
        elif operation == "MATCH_CLASS":
            self._may_use_any_name = True
        elif is_free or instruction.opcode in dis.hasname:  # such as `import` and `nonlocal`
            raise _UnknownError
        elif isinstance(argument, CodeType):
            self._visit_code(argument, function)

    def _add_name(self, name: str, *, is_set: bool) -> None:
        if name.startswith("__") and name not in _HARMLESS_NAMES:
            raise _UnknownError
        self.names.add(name)
        if is_set or name == "__init__":
            self._behavior |= Behavior.SETS_FIELDS

    def _variable(self, function: FunctionType, name: str, *, is_free: bool) -> object:
        if is_free:
            cell = (function.__closure__ or ())[function.__code__.co_freevars.index(name)]
            return self.constants.read(cell, name, lambda: cell.cell_contents)
        value = self.constants.look_up(function.__globals__, name)
        return vars(builtins).get(name, MISSING) if value is MISSING else value

    def _visit_dotted(self, value: Any, names: list[str]) -> None:
        """Visit a variable from which these attributes are loaded, as in `math.floor`."""
        if not names:
            self._visit(value)
            return
        name = names[0]
        kind = _type_of(value)
        is_logged = package_of(kind) == "logging" and name in LOG_METHODS
        if is_logged or (kind is list and name == "append"):  # output has no effect on the code
            return
        if kind is ModuleType:
            self._visit_dotted(self.constants.look_up(value, name), names[1:])
        elif any(value is base for base in self._machine_class.__mro__):
            return  # its members are visited by name
        elif issubclass(kind, type) and issubclass(value, dict | list) and name != "fromkeys":
            raise _UnknownError  # such as `dict.update(self.stock, ...)`
        else:
            self._visit(value)
            if name in CLOCK_METHODS:
                self._behavior |= Behavior.READS_OUTSIDE


def _fields_of_constant(value: Any) -> list[str]:
    """Return the fields of an enum member or a frozen record. Any other object is unknown."""
    if issubclass(_type_of(value), Enum):
        return ["_value_", *(name for name in value.__dict__ if not _is_special(name))]
    if issubclass(_type_of(value), tuple) and hasattr(value, "_fields"):
        return [*value._fields]
    if issubclass(_type_of(value), Struct) and value.__struct_config__.frozen:
        return [*value.__struct_fields__]
    if is_dataclass(_type_of(value)) and value.__dataclass_params__.frozen:
        return [*value.__dataclass_fields__]
    raise _UnknownError


def _attributes_loaded(instructions: list[dis.Instruction], start: int) -> list[str]:
    names: list[str] = []
    for index in range(start, len(instructions)):
        instruction = instructions[index]
        if instruction.opname not in _LOADS_ATTRIBUTE:
            break
        names.append(instruction.argval)
    return names


def _type_of(value: object) -> type:
    """Like `type`, whose result strict type checkers reject for a value of type `Any`."""
    return type(value)


def _items_of(table: Any) -> list[object]:
    return [*table, *table.values()] if table.__class__ is dict else [*table]


def _classes_in(annotation: Any) -> list[type]:
    """Return the record and enum classes in a type, outermost first."""
    classes = [origin_of(getattr(info, "cls", None)) for info in types_in(type_info(annotation))]
    return [cls for cls in classes if cls is not None and not issubclass(cls, dict)]


def _is_library(definition: object) -> bool:
    package = package_of(definition)
    if isfunction(definition):  # `wraps` overwrites `__module__`
        package = str(definition.__globals__.get("__name__")).partition(".")[0]
    return package in sys.stdlib_module_names or package == "msgspec"


def _is_library_error(cls: type) -> bool:
    return issubclass(cls, BaseException) and (_is_library(cls) or issubclass(CommandError, cls))


def _is_special(name: str) -> bool:
    """Whether Python or `enum` reserves this name."""
    return name.startswith("_") and name.endswith("_")


def _is_operator(name: str, member: object) -> bool:
    """Whether this special member is code that can run without being named, like `__lt__`."""
    is_code = callable(member) or isinstance(member, classmethod | property)
    return is_code and name not in _CONSTRUCTORS | _DEFINITION_HOOKS


def _is_generated(member: Any) -> bool:
    """Whether `dataclass`, `Enum` or the like has added this member. Those only use the fields."""
    owner = getattr(member, "__objclass__", getattr(member, "__self__", None))
    if callable(member) and isinstance(owner, type):  # a method in C, such as `str.__format__`
        return owner is object or known_behavior(owner) is not None
    function = getattr(member, "__func__", member)
    if not isfunction(function):
        return function is object or _type_of(member).__name__ == "_tuplegetter"
    if _is_library(function):
        if hasattr(function, "__wrapped__"):
            return _is_generated(vars(function)["__wrapped__"])
        return package_of(function) in {"collections", "dataclasses", "enum", "functools"}
    return (
        function.__code__.co_qualname.startswith("__create_fn__")
        or function.__code__.co_filename.startswith("<attrs generated")
        or str(function.__globals__.get("__name__")).startswith(("namedtuple_", "attr."))
    )
