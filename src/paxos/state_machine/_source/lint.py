"""Lints a classic machine: finds class attributes and module variables that commands change."""

import ast
from collections import Counter, abc
from collections.abc import Callable, Collection, Iterator
from importlib.util import find_spec
from inspect import getattr_static, getsource, isfunction, isgeneratorfunction, unwrap
from textwrap import dedent
from types import FunctionType
from typing import Any, Final

from paxos.errors import MisuseError
from paxos.state_machine._typed.effects import effect_attributes
from paxos.state_machine._typed.heaps import HEAP_FUNCTIONS

CHANGING: Final = {
    "add",
    "append",
    "appendleft",
    "clear",
    "difference_update",
    "discard",
    "extend",
    "extendleft",
    "insert",
    "intersection_update",
    "pop",
    "popitem",
    "popleft",
    "remove",
    "reverse",
    "rotate",
    "setdefault",
    "sort",
    "subtract",
    "symmetric_difference_update",
    "update",
}
"""The methods that change dicts, lists, sets and similar types."""

MUTABLE: Final = abc.MutableMapping, abc.MutableSequence, abc.MutableSet


def check_class_attributes(
    cls: type, command: Callable[..., object], annotated: Collection[str]
) -> None:
    """Raise `MisuseError` if a command changes a class attribute without an annotation.

    Reading such an attribute is allowed. Methods that the command calls are checked too. The check
    is static, so it misses changes that are not visible in the source. `annotated` has the names of
    the attributes that do have an annotation.
    """
    command = unwrap(command)
    if not isfunction(command):
        return
    functions = [command]
    for function in functions:  # grows during the loop
        class_attributes: set[str] = set()
        for name in function.__code__.co_names:
            if name in annotated or not hasattr(cls, name):
                continue
            member = _member_of(cls, name)
            if isfunction(member) and member not in functions:
                functions.append(member)
            if not hasattr(member, "__get__"):  # plain data, not a method or property
                class_attributes.add(name)
        if not class_attributes:  # avoid parsing most functions
            continue
        for name in _changed_by(function, cls):
            if name in class_attributes:
                raise MisuseError(
                    f"{function.__qualname__} changes {name}, which is not included in snapshots: "
                    f"annotate it in the class, as in `{name}: dict[str, int]`. Only a cache may "
                    "be a ClassVar"
                )


def _member_of(cls: type, name: str) -> Any:
    """Like `getattr_static`, which would take a quarter of the time to inspect a class."""
    for base in cls.__mro__:
        if name in vars(base):
            return vars(base)[name]
    return getattr_static(cls, name)  # it belongs to the metaclass


def warnings_of(machine: Any) -> Iterator[str]:
    """Yield a warning for each pattern in a machine's class that is legal but probably a bug.

    For example, a module variable that a command changes is legal if it is a cache.
    """
    if not hasattr(machine, "_inspect_class"):  # a machine of bytes
        return
    commands: list[Any] = [*machine._commands]
    attributes = machine._attributes.values()
    # Collect the versions that added each command, attribute, and newest field of an attribute.
    versions = [command.since for command in commands]
    for attribute in attributes:
        versions += [attribute.since, attribute.codec.newest]
    versions += [attribute.since for attribute in effect_attributes(machine)]
    newest = max(versions, default=1)
    if newest > machine.version:
        yield (
            f"{machine.__name__} uses features of version {newest}, but declares a lower version, "
            f"so they can never be activated: set `version = {newest}` in the class"
        )
    if machine.snapshot_is_stable and isgeneratorfunction(machine.snapshot):
        # `Replica` rejects this, unless `with_objects` has wrapped the machine.
        yield (
            f"{machine.__name__}.snapshot is a generator, so commands can change what it yields: "
            "copy the state before it returns, or set `snapshot_is_stable = False`"
        )
    if not machine._declaration.may_run_once:  # otherwise, it need not be deterministic
        yield from _determinism_warnings(commands)


def _determinism_warnings(commands: list[Any]) -> Iterator[str]:
    for command in commands:
        function = unwrap(command.function)
        if not isfunction(function):
            continue
        for name in sorted(_module_variables(function)):
            yield (
                f"{function.__qualname__} changes the module variable {name}, which is not "
                "included in snapshots. Unless it is a cache, make it an annotated attribute. "
                "If a cluster has run this class, add it in a new version, with `Since`"
            )
        for name in sorted(_missing_modules(function)):
            yield (
                f"{function.__qualname__} needs the module {name}, which is missing here: install "
                "the same modules on all nodes, or their replicas will diverge"
            )
        if HEAP_FUNCTIONS.intersection(function.__code__.co_names):
            yield (
                f"{function.__qualname__} uses heapq, whose changes cannot be undone if the "
                "command fails: use bisect.insort, in a new version if a cluster has run this class"
            )


def methods_called_by(method: Callable[..., object]) -> Iterator[str]:
    """Yield the names of the methods that a method calls on `self`."""
    for node in ast.walk(_source_of(method)):
        match node:
            case ast.Call(func=ast.Attribute(value=ast.Name(id="self"), attr=name)):
                yield name
            case _:
                pass


def _missing_modules(function: FunctionType) -> set[str]:
    """Return the modules that a function imports when it runs, but that are not installed."""
    names: set[str] = set()
    for node in ast.walk(_source_of(function)):
        if isinstance(node, ast.Import):
            names.update(item.name for item in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            names.add(node.module)
    return {name for name in names if find_spec(name.partition(".")[0]) is None}


def _module_variables(function: FunctionType) -> set[str]:
    """Return the module variables that a function changes."""
    source = _source_of(function)
    names: set[str] = set()
    for node in ast.walk(source):
        if isinstance(node, ast.Global):
            names.update(node.names)
    for node in _changed_in(source):
        if not isinstance(node, ast.Name) or node.id not in function.__code__.co_names:
            continue
        if isinstance(function.__globals__.get(node.id), MUTABLE):
            names.add(node.id)
    return names


def _source_of(function: Callable[..., object]) -> ast.Module:
    try:
        return ast.parse(dedent(getsource(function)))
    except OSError, TypeError, SyntaxError:  # code typed in the REPL has no source
        return ast.Module([], [])


def _changed_by(method: FunctionType, cls: type) -> Iterator[str]:
    """Yield the attributes of a machine or its class that a method changes."""
    source = _source_of(method)
    variables = method.__code__.co_varnames
    self_name = variables[0] if variables else "self"
    classes = [item.__name__ for item in cls.__mro__]
    owners = {self_name, f"type({self_name})", f"{self_name}.__class__", *classes}
    aliases = _aliases(source)
    for changed in _changed_in(source):
        target = aliases.get(changed.id) if isinstance(changed, ast.Name) else changed
        if isinstance(target, ast.Attribute) and ast.unparse(target.value) in owners:
            yield target.attr


def _changed_in(source: ast.AST) -> Iterator[ast.expr]:
    """Yield the names and attributes whose values are changed."""
    for node in ast.walk(source):
        changed: ast.expr
        match node:  # the cases with `pass` bind `changed` in their patterns
            case ast.Attribute(ctx=ast.Store()):
                changed = node
            case ast.Subscript(value=changed, ctx=ast.Store() | ast.Del()):
                pass
            case ast.Call(func=ast.Attribute(value=changed, attr=name)) if name in CHANGING:
                pass
            case _:
                continue
        while isinstance(changed, ast.Subscript):  # changing `a[i][j]` changes `a`
            changed = changed.value
        yield changed


def _aliases(source: ast.AST) -> dict[str, ast.expr]:
    """Return the value of each variable that is assigned only once, as in `names = self.names`."""
    stores = Counter[str]()
    values: dict[str, ast.expr] = {}
    for node in ast.walk(source):
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            stores[node.id] += 1
        elif isinstance(node, ast.Assign) and len(node.targets) == 1:
            values[ast.unparse(node.targets[0])] = node.value
    return {name: value for name, value in values.items() if stores[name] == 1}
