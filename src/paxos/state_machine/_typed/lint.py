"""Lints a typed machine: finds class attributes and module variables that commands change."""

import ast
from collections import Counter
from collections.abc import (
    Callable,
    Collection,
    Iterator,
    MutableMapping,
    MutableSequence,
    MutableSet,
)
from importlib.util import find_spec
from inspect import getattr_static, getsource, isfunction, unwrap
from textwrap import dedent
from types import FunctionType
from typing import Any, Final

from paxos.errors import MisuseError

CHANGING: Final = {
    *("add", "append", "appendleft", "clear", "difference_update", "discard", "extend"),
    *("extendleft", "insert", "intersection_update", "pop", "popitem", "popleft", "remove"),
    *("reverse", "rotate", "setdefault", "sort", "subtract", "symmetric_difference_update"),
    "update",
}
"""The methods that change dicts, lists, sets and similar types."""

HEAPS: Final = frozenset({"heappush", "heappop", "heapify", "heapreplace", "heappushpop"})


def check_class_attributes(
    cls: type, command: Callable[..., object], annotated: Collection[str]
) -> None:
    """Raise `MisuseError` if a command changes a class attribute without an annotation.

    Reading such an attribute is allowed. Methods that the command calls are checked too. The check
    is static, so it misses changes that are not visible in the source.
    """
    functions = [item for item in [unwrap(command)] if isfunction(item)]
    for function in functions:  # grows during the loop
        names = [name for name in function.__code__.co_names if hasattr(cls, name)]
        used = {name: getattr_static(cls, name) for name in names if name not in annotated}
        functions += {item for item in used.values() if isfunction(item)}.difference(functions)
        values = {name for name, item in used.items() if not hasattr(item, "__get__")}
        for name in _changed_by(function, cls) if values else ():  # avoid parsing most functions
            if name in values:
                raise MisuseError(
                    f"{function.__qualname__} changes {name}, which is not included in snapshots: "
                    f"annotate it in the class, as in `{name}: dict[str, int]`. Only a cache may "
                    "be a ClassVar"
                )


def warnings_of(machine: Any) -> Iterator[str]:
    """Yield a warning for each pattern in a machine's class that is legal but probably a bug.

    For example, a module variable that a command changes is legal if it is a cache.
    """
    commands: list[Any] = [*getattr(machine, "_commands", ())]
    attributes = getattr(machine, "_attributes", {}).values()
    versions = [item.since for item in (*commands, *attributes)]
    newest = max([*versions, *(item.codec.newest for item in attributes)], default=1)
    if newest > machine.version:
        yield (
            f"{machine.__name__} uses features of version {newest}, but declares a lower version, "
            f"so they can never be activated: set `version = {newest}` in the class"
        )
    for function in filter(isfunction, [unwrap(item.function) for item in commands]):
        for name in sorted(_module_variables(function)):
            yield (
                f"{function.__qualname__} changes the module variable {name}, which is not "
                "included in snapshots. Unless it is a cache, make it an annotated attribute"
            )
        for name in sorted(_missing_modules(function)):
            yield (
                f"{function.__qualname__} needs the module {name}, which is missing here: install "
                "the same modules on all nodes, or their replicas will diverge"
            )
        if HEAPS.intersection(function.__code__.co_names):
            yield (
                f"{function.__qualname__} uses heapq, whose changes cannot be undone if the "
                "command fails: use bisect.insort"
            )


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
    found = {
        name for node in ast.walk(source) if isinstance(node, ast.Global) for name in node.names
    }
    used = {name: function.__globals__.get(name) for name in function.__code__.co_names}
    for changed in _changed_in(source):
        if isinstance(changed, ast.Name) and isinstance(
            used.get(changed.id), MutableMapping | MutableSequence | MutableSet
        ):
            found.add(changed.id)
    return found


def _source_of(function: Callable[..., object]) -> ast.Module:
    try:
        return ast.parse(dedent(getsource(function)))
    except (OSError, TypeError, SyntaxError):  # code typed in the REPL has no source
        return ast.Module([], [])


def _changed_by(method: FunctionType, cls: type) -> Iterator[str]:
    """Yield the attributes of a machine or its class that a method changes."""
    source = _source_of(method)
    (self_name, *_) = method.__code__.co_varnames or ("self",)
    owners = {
        self_name,
        f"type({self_name})",
        f"{self_name}.__class__",
        *(item.__name__ for item in cls.__mro__),
    }
    aliases = _aliases(source, owners)
    for changed in _changed_in(source):
        match changed:
            case ast.Attribute(value=owner, attr=name) if ast.unparse(owner) in owners:
                yield name
            case ast.Name(id=name) if name in aliases:
                yield aliases[name]
            case _:
                pass


def _changed_in(source: ast.AST) -> Iterator[ast.expr]:
    """Yield the names and attributes whose values are changed."""
    for node in ast.walk(source):
        changed: ast.expr
        match node:
            case ast.Attribute(ctx=ast.Store()):
                changed = node
            case ast.Subscript(value=changed, ctx=ast.Store() | ast.Del()):
                pass
            case ast.Call(func=ast.Attribute(value=changed, attr=name)) if name in CHANGING:
                pass
            case _:
                continue
        while isinstance(changed, ast.Subscript):
            changed = changed.value
        yield changed


def _aliases(source: ast.AST, owners: Collection[str]) -> dict[str, str]:
    """Return the local variables that only alias an attribute, as in `names = self.names`."""
    nodes = list(ast.walk(source))
    stored = Counter(
        node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
    )
    found: dict[str, str] = {}
    for node in nodes:
        match node:
            case ast.Assign([ast.Name(id=name)], ast.Attribute(value=owner, attr=attribute)) if (
                stored[name] == 1 and ast.unparse(owner) in owners
            ):
                found[name] = attribute
            case _:
                pass
    return found
