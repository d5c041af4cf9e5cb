"""Exports that a package imports on first use (PEP 562), so that a client loads no server."""

import sys
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec


def lazy_exports(package: str, *modules: str) -> Callable[[str], object]:
    """Return a module `__getattr__` that looks up `__all__` in these submodules, in order.

    It also finds the submodules themselves, and `dir` lists the exports before they are loaded.
    """
    namespace = vars(sys.modules[package])

    def find(name: str) -> object:
        if name in namespace["__all__"]:
            for module in modules:
                submodule = import_module(f"{package}.{module}")
                if name in vars(submodule):
                    # Cache it in the package, so that later lookups bypass `__getattr__`.
                    return namespace.setdefault(name, getattr(submodule, name))
        may_be_submodule = name.isidentifier() and not name.startswith("__")
        if may_be_submodule and find_spec(f"{package}.{name}"):
            return import_module(f"{package}.{name}")
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    def list_names() -> list[str]:
        return sorted({*namespace, *namespace["__all__"]})

    namespace["__dir__"] = list_names
    return find
