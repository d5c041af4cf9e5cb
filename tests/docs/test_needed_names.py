"""Every class that a guide names, or that a call of the public API needs, is public."""

import inspect
import re
from annotationlib import Format
from functools import cache
from importlib import import_module
from typing import get_args

import pytest

from docs.pages import ROOT
from docs.test_public_api import PINNED

OPAQUE = {
    "IncomingSnapshot": "only passed back to its store",
    "MachineWithObjects": "only passed on to `serve_log`",
    "Ticker": "`ticking` is used without `as`",
}
"""The results whose classes a program never names."""

INTERNAL = [
    r"(Counter|Dict|Election|Queue|ReadWriteLock|Set|ThreadBlock)\.__init__",
    r"(AcquiredLock|ReceivedJob|Transaction|LogServer|NodeServer|(Log)?Result|Restored)\.__init__",
    r"(Database|Mirror|Store|LogStore|SnapshotReader)\.__init__",
    r"LogClient\.(heard|lost|incompatible|snapshot_part)|(Log)?Result\.by|DiskState\.with_file",
    r"Stats\.observe",
    r"Player\.(__init__|delivery_of|servers)",
    r"\w+Suite\.(crashes|failing|network|open|some)",
]
"""The members that only the library calls, such as the constructors of what it returns."""


@cache
def private_classes():
    """Return the names of the library's classes that are neither exported, nor in such a union."""
    sources = "".join(path.read_text() for path in (ROOT / "src/paxos").rglob("*.py"))
    names = set(re.findall(r"^class (\w+)", sources, re.MULTILINE))
    for module in map(import_module, PINNED):
        for name in module.__all__:
            variants = get_args(getattr(module, name))
            names -= {name, *(getattr(variant, "__name__", "") for variant in variants)}
    return names


def functions_of(module):
    """Yield the exported functions, and the documented methods and properties of the classes."""
    for name in module.__all__:
        value = getattr(module, name)
        members = {name: value}
        if inspect.isclass(value):
            members = {
                f"{name}.{attribute}": inspect.getattr_static(value, attribute, None)
                for attribute in dir(value)
                if attribute == "__init__" or not attribute.startswith("_")
            }
        for path, member in members.items():
            function = getattr(member, "fget", getattr(member, "__func__", member))
            is_own = inspect.isfunction(function) and function.__module__.startswith("paxos")
            if is_own and ":meta private:" not in (function.__doc__ or ""):
                yield path, function


def needed_by(function):
    """Return the private classes in the types of the required arguments and of the result."""
    signature = inspect.signature(function, annotation_format=Format.STRING)
    required = [each for each in signature.parameters.values() if each.default is each.empty]
    types = [signature.return_annotation, *(each.annotation for each in required)]
    names = private_classes().intersection(re.findall(r"\w+", str(types))) - OPAQUE.keys()
    scope = vars(import_module(function.__module__))
    return {name for name in names if name not in scope or is_own_class(scope[name])}


def is_own_class(value):
    return inspect.isclass(value) and value.__module__.startswith("paxos")


@pytest.mark.parametrize("package", PINNED)
def test_signatures_need_only_public_classes(package):
    needs = {path: needed_by(function) for path, function in functions_of(import_module(package))}
    is_internal = re.compile("|".join(INTERNAL)).fullmatch
    assert {path: names for path, names in needs.items() if names and not is_internal(path)} == {}


@pytest.mark.parametrize("package", PINNED)
def test_every_signature_can_be_inspected(package):
    for path, function in functions_of(import_module(package)):
        assert isinstance(inspect.signature(function), inspect.Signature), path


def test_the_guides_name_only_public_classes():
    not_guides = {"design-decisions.md", "upgrade.md"}
    guides = [page for page in ROOT.glob("docs/**/*.md") if page.name not in not_guides]
    text = "".join(page.read_text() for page in guides)
    without_source_links = re.sub(r"\[`[\w.]+`\]\([./]+src/", "", text)  # to read, not to import
    named = re.findall(r"`(\w+)[`(.]", without_source_links)
    unrelated = {"KeyValues", "Note"}  # a name to avoid, and a model of Django
    assert private_classes().intersection(named) <= unrelated
