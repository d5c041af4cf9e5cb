"""Finds definitions in the source of a module, and describes them alike in every Python."""

import _thread
import ast
import linecache
import warnings
from collections.abc import Iterator
from itertools import groupby
from types import CodeType
from typing import Any, Final, TypeAlias, cast

from paxos._forks import call_in_children

Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef

_IGNORED_FIELDS: Final = frozenset({"ctx", "kind", "type_comment", "returns"})

_parser_lock = _thread.RLock()
"""Guards `catch_warnings`, which changes the filters of the whole process."""


def _replace_lock() -> None:
    """The thread that held the lock at a fork does not exist in the child."""
    global _parser_lock  # noqa: PLW0603 - a lock cannot be reset
    _parser_lock = _thread.RLock()


call_in_children(_replace_lock)


class Source:
    """The syntax tree of one file. It is empty if the file cannot be read."""

    def __init__(self, path: str, namespace: dict[str, Any]) -> None:
        """`namespace` has the variables of its module."""
        self._functions: dict[tuple[str, int], Function] = {}
        self._assignments: dict[str, list[ast.expr]] = {}
        self._defaults: dict[str, list[ast.expr]] = {}
        self.origins: dict[str, str] = {}
        """The result of `imports_in` for the top level of the module."""

        self.statements: dict[str, list[ast.stmt]] = {}
        """The functions and classes at the top level, by their names."""

        linecache.checkcache(path)
        text = "".join(linecache.getlines(path, namespace))
        try:
            # Importing the file has shown its warnings. `catch_warnings` is not thread-safe.
            with _parser_lock, warnings.catch_warnings(action="ignore"):
                tree = ast.parse(text)
        except SyntaxError, ValueError:  # the file was replaced after its import
            return
        self._index(tree, scope="")

    def function(self, code: CodeType) -> Function | None:
        """Return the definition of a function."""
        return self._functions.get((code.co_name, code.co_firstlineno))

    def values_of(self, qualified_name: str) -> list[ast.expr]:
        """Return the expressions that are assigned to a variable of the module, or of a class."""
        return self._assignments.get(qualified_name, [])

    def defaults_of(self, qualified_name: str) -> list[ast.expr]:
        """Return the defaults of the fields of a class, except those that a version has added."""
        return self._defaults.get(qualified_name, [])

    def _index(self, node: ast.AST, scope: str) -> None:
        if not scope:
            self.origins.update(imports_in(node))
            if isinstance(node, Function | ast.ClassDef):
                self.statements.setdefault(node.name, []).append(node)
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                first_line = min(part.lineno for part in (node, *node.decorator_list))
                self._functions[node.name, first_line] = node
                scope += f"{node.name}.<locals>."
            case ast.ClassDef():
                self._defaults[scope + node.name] = list(_defaults_in(node))
                scope += f"{node.name}."
            case ast.Assign():
                for target in node.targets:
                    self._add_assignment(scope, target, node.value)
            case ast.AnnAssign() | ast.AugAssign() if node.value is not None:
                self._add_assignment(scope, node.target, node.value)
            case _:
                pass
        for child in ast.iter_child_nodes(node):
            if not isinstance(child, ast.expr):
                self._index(child, scope)

    def _add_assignment(self, scope: str, target: ast.expr, value: ast.expr) -> None:
        match target:
            case ast.Name():
                self._assignments.setdefault(scope + target.id, []).append(value)
            case ast.Subscript():
                self._add_assignment(scope, target.value, value)
            case ast.Tuple():
                for item in target.elts:
                    self._add_assignment(scope, item, value)
            case _:
                pass


def imports_in(node: ast.AST) -> Iterator[tuple[str, str]]:
    """Yield each name that an import statement binds, with its origin, such as `.prices.TAX`."""
    if isinstance(node, ast.Import):
        for alias in node.names:
            origin = alias.name if alias.asname else alias.name.partition(".")[0]
            yield alias.asname or origin, origin
    elif isinstance(node, ast.ImportFrom):
        module = f"{node.module}." if node.module else ""
        for alias in node.names:
            yield alias.asname or alias.name, "." * node.level + module + alias.name


def _defaults_in(node: ast.ClassDef) -> Iterator[ast.expr]:
    fields = [statement for statement in node.body if isinstance(statement, ast.AnnAssign)]
    for field in fields:
        if field.value is not None and "Since" not in describe(field.annotation):
            yield field.value


def describe(node: object) -> str:
    """Describe a syntax tree without its layout, comments and docstrings.

    The text is hashed and stored, so it must never change. That of `ast.dump` does.
    """
    match node:
        case ast.Constant():
            return ascii(node.value)  # `repr` depends on the version of Unicode
        case ast.JoinedStr():
            return f"f({','.join(_parts_of_string(node))})"
        case ast.AST():
            return f"{type(node).__name__}({','.join(_fields_of(node))})"
        case list():
            items = [item for item in cast("list[object]", node) if not _is_docstring(item)]
            return f"[{','.join(map(describe, items))}]"
        case _:
            return ascii(node)


def _fields_of(node: ast.AST) -> Iterator[str]:
    for name, value in sorted(ast.iter_fields(node)):
        # The fields that a newer Python adds are empty or zero for older syntax.
        if value and name not in _IGNORED_FIELDS:
            yield f"{name}={describe(value)}"


def _parts_of_string(node: ast.JoinedStr) -> Iterator[str]:
    """Join the literal parts of an f-string, which Python versions divide differently."""
    for is_literal, parts in groupby(node.values, lambda part: isinstance(part, ast.Constant)):
        if not is_literal:
            yield from map(describe, parts)
        elif text := "".join(map(ast.literal_eval, parts)):
            yield ascii(text)


def _is_docstring(node: object) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
