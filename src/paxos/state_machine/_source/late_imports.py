"""Finds the definitions that a function reaches through its own `import` statements.

Such a module may not be loaded when a node starts, and loading it would run the user's code. So
only source files are read, which gives the same result before and after the import.
"""

import ast
from collections.abc import Container, Sequence
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, resolve_name
from typing import NamedTuple, TypeAlias

from paxos.state_machine._source.syntax import Source, describe, imports_in
from paxos.state_machine._source.user_code import UserCode

_Path: TypeAlias = tuple[str, ...]
"""The parts of a name such as `shop.prices.TAX`."""


class _Module(NamedTuple):
    name: str
    source: Source
    directories: list[str]
    """Where its submodules are, if it is a package."""

    @property
    def package(self) -> str:
        return self.name if self.directories else self.name.rpartition(".")[0]


class ModuleReader:
    """Finds and analyzes each module and definition once, for all commands of a class."""

    def __init__(self, code: UserCode) -> None:
        self.describe = cache(describe)
        self.paths_in = cache(_paths_in)
        self.imported_names = cache(_imported_names)
        self._code = code
        self._modules: dict[str, _Module | None] = {}

    def find(self, name: str, parent: _Module | None) -> _Module | None:
        """Return a top-level module or a submodule, if it is the user's."""
        full_name = name if parent is None else f"{parent.name}.{name}"
        if full_name not in self._modules:
            self._modules[full_name] = self._read(name, full_name, parent)
        return self._modules[full_name]

    def _read(self, name: str, full_name: str, parent: _Module | None) -> _Module | None:
        spec = _find_top(name) if parent is None else PathFinder.find_spec(name, parent.directories)
        if spec is None:
            return None
        namespace = {"__name__": full_name, "__file__": spec.origin}
        if not self._code.contains(namespace):
            return None
        directories = list(spec.submodule_search_locations or ())
        return _Module(full_name, self._code.source_of(namespace), directories)


class LateImports:
    """Adds to the texts of one fingerprint."""

    def __init__(
        self, texts: set[str], reader: ModuleReader, machine_classes: Container[str]
    ) -> None:
        """The classes of the machine are left out, or each command would reach all others."""
        self._texts = texts
        self._reader = reader
        self._machine_classes = machine_classes
        self._seen: set[tuple[str, str]] = set()
        self._resolving: set[tuple[str, str]] = set()

    def follow(self, tree: ast.AST, package: str) -> None:
        """Add what this code in this package imports and names."""
        for origin, attributes in self._reader.imported_names(tree):
            self._add_import(origin, package, attributes)

    def _add_import(self, origin: str, package: str, attributes: _Path) -> None:
        try:
            parts = resolve_name(origin, package).split(".")
        except ImportError, ValueError:  # a relative import outside of a package
            return
        self._add_module((*parts, *attributes), parent=None)

    def _add_module(self, path: _Path, parent: _Module | None) -> None:
        """Add what a path names in the module with which it begins."""
        rest = path[1:]
        module = self._reader.find(path[0], parent) if rest else None
        if module is not None:
            self._add_variable(module, rest)
            self._add_module(rest, parent=module)

    def _add_variable(self, module: _Module, path: _Path) -> None:
        name = path[0]
        key = (module.name, name)
        if key not in self._seen and name not in self._machine_classes:
            self._seen.add(key)
            self._add_definitions(module, name, module.source.values_of(name))
            self._add_definitions(module, name, module.source.statements.get(name, []))
        origin = module.source.origins.get(name)
        if origin is not None and key not in self._resolving:
            self._resolving.add(key)  # in a package, `from .fee import fee` leads back here
            self._add_import(origin, module.package, path[1:])
            self._resolving.remove(key)

    def _add_definitions(self, module: _Module, name: str, trees: Sequence[ast.AST]) -> None:
        for tree in trees:
            self._texts.add(f"{name}={self._reader.describe(tree)}")
            self.follow(tree, module.package)
            for path in self._reader.paths_in(tree):
                self._add_variable(module, path)


def _find_top(name: str) -> ModuleSpec | None:
    try:
        return find_spec(name)  # this imports nothing for a name without dots
    except ImportError, ValueError:  # such as for `__main__`
        return None


def _imported_names(tree: ast.AST) -> list[tuple[str, _Path]]:
    """Return the origin of each name that this code imports, with the attributes that it uses."""
    imports = [found for node in ast.walk(tree) for found in imports_in(node)]
    paths = _paths_in(tree) if imports else []
    return [(origin, path[1:]) for name, origin in imports for path in paths if path[0] == name]


def _paths_in(tree: ast.AST) -> list[_Path]:
    return sorted({path for path in map(_path_of, ast.walk(tree)) if path})


def _path_of(node: ast.AST) -> _Path:
    """Return the parts of a dotted name, or none for any other expression."""
    if isinstance(node, ast.Name):
        return (node.id,)
    if isinstance(node, ast.Attribute) and (holder := _path_of(node.value)):
        return (*holder, node.attr)
    return ()
