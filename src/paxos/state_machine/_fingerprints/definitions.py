"""Finds the definitions that a command reaches. It runs none of the user's code.

The definitions form a graph, which all commands of a class share, so each one is analyzed once.
Fingerprints are stored, so the order of the search must never change: an inherited method is
followed only for the first class through which a command reaches it.
"""

import ast
import sys
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import suppress
from functools import cached_property, partial
from importlib.util import resolve_name
from inspect import getattr_static
from types import FunctionType, ModuleType
from typing import Any, NamedTuple, TypeAlias

from paxos.state_machine._classes.application import MachineMethod, StateMachine, traits_of
from paxos.state_machine._source.late_imports import LateImports, ModuleReader
from paxos.state_machine._source.syntax import Function, describe
from paxos.state_machine._source.user_code import Namespace, UserCode


class _Definition:
    """A node of the graph."""

    def __init__(self, number: int, read: Callable[[], Iterable[_Part]], *, is_group: bool) -> None:
        self.number = number
        """The same for all the classes through which it is reached."""

        self.is_group = is_group
        """Whether it only lists methods. If one of them names it, the search continues the list."""

        self._read = read

    @cached_property
    def parts(self) -> list[_Part]:
        """Its own texts, and what it names."""
        return list(dict.fromkeys(self._read()))


class _Importer(NamedTuple):
    """A function that may have its own `import` statements."""

    function: Function
    package: str


class _AnyRecord(NamedTuple):
    """The identity of all methods of one name, in the classes that a module names."""

    method: str
    namespace: int


_Part: TypeAlias = str | _Definition | _Importer


class Definitions:
    """The graph of one machine's class. It grows as commands reach its parts."""

    def __init__(self, cls: type, code: UserCode) -> None:
        self._class = cls
        self._code = code
        self._modules = ModuleReader(code)
        self._machine_classes = {base.__name__ for base in cls.__mro__}
        self._numbers: dict[Hashable, int] = {}
        self._definitions: dict[tuple[int, int, int], _Definition] = {}
        self._records: dict[int, dict[str, list[type]]] = {}
        """The results of `_records_by_method`, by the ID of the namespace."""

    def reached_from(self, method: str) -> set[str]:
        """Return the texts of a method of the machine, and of all that it names, depth first."""
        texts: set[str] = set()
        late_imports = LateImports(texts, self._modules, self._machine_classes)
        visits: dict[int, Iterator[_Part]] = {}
        stack: list[Iterator[_Part]] = [self._member(self._class, method)]
        while stack:
            for part in stack[-1]:
                if isinstance(part, str):
                    texts.add(part)
                elif isinstance(part, _Importer):
                    late_imports.follow(part.function, part.package)
                elif part.number not in visits or part.is_group:
                    stack.append(visits.setdefault(part.number, iter(part.parts)))
                    break
            else:
                stack.pop()
        return texts

    def _define(
        self, identity: Hashable, cls: type, owner: type | None, read: Callable[[], Iterable[_Part]]
    ) -> _Definition:
        number = self._numbers.setdefault(identity, len(self._numbers))
        key = (number, id(cls), id(owner))
        if key not in self._definitions:
            is_group = isinstance(identity, _AnyRecord)
            self._definitions[key] = _Definition(number, read, is_group=is_group)
        return self._definitions[key]

    def _member(self, cls: type, name: str, after: type | None = None) -> Iterator[_Part]:
        """Yield a method or constant of a class. With `after`, look it up as `super` does there."""
        bases = cls.__mro__
        if after is not None:
            bases = bases[bases.index(after) + 1 :]
        owner = next((base for base in bases if name in vars(base)), None)
        if owner is not None:
            read = partial(self._read_member, cls, owner, name)
            yield self._define((id(owner), name), cls, owner, read)

    def _read_member(self, cls: type, owner: type, name: str) -> Iterator[_Part]:
        yield from self._callable(vars(owner)[name], cls, owner)
        namespace = _namespace_of(owner.__module__)
        if self._code.contains(namespace):
            values = self._code.source_of(namespace).values_of(f"{owner.__qualname__}.{name}")
            yield from self._read_values(name, values, namespace)

    def _global(self, namespace: Namespace, name: str) -> Iterator[_Part]:
        if name in namespace and self._code.contains(namespace):
            read = partial(self._read_global, namespace, name)
            yield self._define((id(namespace), name), self._class, None, read)

    def _read_global(self, namespace: Namespace, name: str) -> Iterator[_Part]:
        value = namespace[name]
        yield from self._callable(value, self._class, owner=None)
        if _is_record(value):
            yield from self._read_class(value)
        source = self._code.source_of(namespace)
        yield from self._read_values(name, source.values_of(name), namespace)
        if name in source.origins:
            with suppress(ImportError):  # a relative import that has failed, and has a fallback
                origin = resolve_name(source.origins[name], namespace.get("__package__"))
                module, _, original = origin.rpartition(".")
                yield from self._global(_namespace_of(module), original)

    def _read_class(self, cls: type) -> Iterator[_Part]:
        """Yield what runs without being named: defaults, constructors and other special methods."""
        for base in cls.__mro__:
            namespace = _namespace_of(base.__module__)
            if not self._code.contains(namespace):
                continue
            defaults = self._code.source_of(namespace).defaults_of(base.__qualname__)
            yield from self._read_values(base.__name__, defaults, namespace)
            for name, member in list(vars(base).items()):
                if name.endswith("__") and _is_a(member, FunctionType):
                    yield from self._member(cls, name)

    def _read_values(
        self, name: str, values: list[ast.expr], namespace: Namespace
    ) -> Iterator[_Part]:
        if values:
            yield f"{name}={describe(values)}"
            yield from self._named_in(values, namespace, self._class, owner=None)

    def _callable(self, value: object, cls: type, owner: type | None) -> Iterator[_Part]:
        if type(value) is FunctionType or _wrapped_by(value) is not None:
            read = partial(self._read_callable, value, cls, owner)
            yield self._define(id(value), cls, owner, read)

    def _read_callable(self, value: Any, cls: type, owner: type | None) -> Iterator[_Part]:
        if _is_a(value, MachineMethod) and traits_of(value).is_atomic:
            yield f"atomic {value.name}"
        yield from self._callable(_wrapped_by(value), cls, owner)
        if type(value) is not FunctionType or not self._code.contains(value.__globals__):
            return
        namespace = value.__globals__
        code = value.__code__
        node = self._code.source_of(namespace, code.co_filename).function(code)
        if node is None:
            return
        yield describe([node.name, node.args, node.body])
        defaults = [*node.args.defaults, *filter(None, node.args.kw_defaults)]
        yield from self._named_in([*defaults, *node.body], namespace, cls, owner, _locals_of(node))
        if self._modules.imported_names(node):
            yield _Importer(node, namespace.get("__package__") or "")

    def _named_in(
        self,
        trees: Iterable[ast.AST],
        namespace: Namespace,
        cls: type,
        owner: type | None,
        local_names: frozenset[str] = frozenset(),
    ) -> Iterator[_Part]:
        """Yield what this code names. It is defined in `owner`, and `self` is a `cls`."""
        for node in (node for tree in trees for node in ast.walk(tree)):
            match node:
                case ast.Name() if node.id not in local_names:
                    yield from self._global(namespace, node.id)
                case ast.Attribute(value=ast.Name(id="self" | "cls")):
                    yield from self._member(cls, node.attr)
                case ast.Attribute(value=ast.Call(func=ast.Name(id="super"))):
                    yield from self._member(cls, node.attr, after=owner)
                case ast.Attribute():
                    yield from self._attribute(node, namespace)
                case _:
                    pass

    def _attribute(self, node: ast.Attribute, namespace: Namespace) -> Iterator[_Part]:
        holder = _value_of(node.value, namespace)
        if _is_a(holder, ModuleType):
            yield from self._global(holder.__dict__, node.attr)
        elif not _is_a(holder, type):
            read = partial(self._read_methods_of_records, node.attr, namespace)
            yield self._define(_AnyRecord(node.attr, id(namespace)), self._class, None, read)
        elif not _is_a(getattr_static(holder, node.attr, None), MachineMethod):  # only `.call`
            yield from self._member(holder, node.attr)

    def _read_methods_of_records(self, name: str, namespace: Namespace) -> Iterator[_Part]:
        """The type of an object is unknown, so try each class that the module names."""
        if id(namespace) not in self._records:
            self._records[id(namespace)] = _records_by_method(namespace)
        for record in self._records[id(namespace)].get(name, ()):
            yield from self._member(record, name)


def _records_by_method(namespace: Namespace) -> dict[str, list[type]]:
    """Return the classes that a module names, by the names of their methods and properties."""
    records: dict[str, list[type]] = {}
    for record in filter(_is_record, list(namespace.values())):
        for base in record.__mro__:
            for name, member in list(base.__dict__.items()):
                if _is_a(member, FunctionType, property):
                    records.setdefault(name, []).append(record)
    return records


def _is_record(value: Any) -> bool:
    return _is_a(value, type) and StateMachine not in value.__mro__


def _is_a(value: object, *classes: type) -> bool:
    """Like `isinstance`, which would evaluate a lazy proxy, such as Django's settings."""
    return issubclass(type(value), classes)


def _wrapped_by(value: Any) -> object:
    """Return the function inside a decorator, or None."""
    if _is_a(value, MachineMethod):
        return value.function
    if _is_a(value, property):
        return value.fget
    if _is_a(value, staticmethod, classmethod):
        return value.__func__
    if _is_a(value, FunctionType):
        return value.__dict__.get("__wrapped__")
    return getattr_static(value, "__wrapped__", None)


def _value_of(node: ast.expr, namespace: Namespace) -> Any:
    """Return what a name such as `shop.prices` refers to, or None."""
    if isinstance(node, ast.Name):
        return namespace.get(node.id)
    if isinstance(node, ast.Attribute):
        holder = _value_of(node.value, namespace)
        if _is_a(holder, ModuleType, type):
            return holder.__dict__.get(node.attr)
    return None


def _locals_of(function: Function) -> frozenset[str]:
    names: set[str] = set()
    for node in ast.walk(function):
        if isinstance(node, ast.arg):
            names.add(node.arg)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            names.add(node.id)
    return frozenset(names)


def _namespace_of(module: str) -> Namespace:
    return getattr(sys.modules.get(module), "__dict__", {})
