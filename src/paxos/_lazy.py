"""Exports that a package imports on first use (PEP 562)."""

import sys
from collections.abc import Callable
from importlib import import_module


def lazy_exports(package: str, *modules: str) -> Callable[[str], object]:
    """Return a module `__getattr__` that looks up `__all__` in these submodules, in order."""

    def find(name: str) -> object:
        exports = vars(sys.modules[package])
        for module in modules if name in exports["__all__"] else ():
            if name in (found := vars(import_module(f"{package}.{module}"))):
                return exports.setdefault(name, found[name])
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return find
