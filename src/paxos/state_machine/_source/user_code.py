"""Tells the modules of an application from those of Python and of libraries, and reads them."""

import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from typing import Any, TypeAlias

from paxos.state_machine._source.syntax import Source

Namespace: TypeAlias = dict[str, Any]
"""The variables of a module."""


class UserCode:
    """The application of a machine: the packages of its classes, and all that is not installed."""

    def __init__(self, cls: type, *, finds_libraries: bool) -> None:
        """Without `finds_libraries`, only `site-packages` counts as installed, as in 0.9.0."""
        self.has_skipped_library = False
        """Whether `finds_libraries` has made a difference."""

        self._finds_libraries = finds_libraries
        self._packages = {_package_of(base.__module__) for base in cls.__mro__}
        self._sources: dict[str, Source] = {}
        self._installed_files = cache(_installed_files)

    def contains(self, namespace: Namespace) -> bool:
        """Whether a module belongs to the application, and not to Python or to a library."""
        module = namespace.get("__name__", "")
        package = _package_of(module)
        if package in sys.stdlib_module_names or package == _package_of(__name__):
            return False
        if package in self._packages:
            return True
        path = namespace.get("__file__") or ""
        if "site-packages" in path or "dist-packages" in path:
            return False
        if self._finds_libraries and self._is_installed(module, path):
            self.has_skipped_library = True
            return False
        return True

    def source_of(self, namespace: Namespace, path: str = "") -> Source:
        """Return the source of a module, or of the file at `path` that runs in it."""
        path = path or namespace.get("__file__") or ""
        if path not in self._sources:
            self._sources[path] = Source(path, namespace)
        return self._sources[path]

    def _is_installed(self, module: str, path: str) -> bool:
        """Whether an installer has put this file there, as `pip install --target` does."""
        parts = path.replace("\\", "/").split("/")
        depth = len(module.split("."))
        if parts[-1].startswith("__init__."):
            depth += 1
        directory = "/".join(parts[:-depth])
        return bool(directory) and "/".join(parts[-depth:]) in self._installed_files(directory)


def _installed_files(directory: str) -> frozenset[str]:
    """Return the relative paths that the distributions in a directory list in their `RECORD`."""
    lines = (line for record in _records_in(directory) for line in record.splitlines())
    return frozenset(line.partition(",")[0] for line in lines)


def _records_in(directory: str) -> Iterator[str]:
    from importlib.metadata import distributions  # noqa: PLC0415 - slow, and rarely needed

    for distribution in distributions(path=[directory]):
        with suppress(OSError, ValueError):  # then its files count as the application's
            yield distribution.read_text("RECORD") or ""


def _package_of(module: str) -> str:
    return module.partition(".")[0]
