"""The public API is pinned and documented."""

import json
import re
from importlib import import_module
from pathlib import Path

import pytest

from docs.pages import PAGES, code_in, tables

PINNED = json.loads((Path(__file__).parent / "public-api.json").read_text())


@pytest.mark.parametrize("package", PINNED)
def test_a_package_exports_exactly_its_pinned_names(package):
    assert sorted(import_module(package).__all__) == PINNED[package]


@pytest.mark.parametrize("package", PINNED)
def test_every_export_exists(package):
    module = import_module(package)
    assert [name for name in module.__all__ if not hasattr(module, name)] == []


def test_the_reference_lists_the_public_packages():
    assert {code_in(row[0])[0] for row in tables("reference/api.md")["Python API"]} == set(PINNED)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_the_docs_import_only_public_names(page):
    imports = re.findall(
        r"^ *from (paxos[\w.]*) import (\([^)]*\)|.*)", page.read_text(), re.MULTILINE
    )
    private = [
        f"{package}.{name}"
        for package, names in imports
        for name in re.findall(r"\w+", names.partition("#")[0])
        if name not in PINNED.get(package, ()) and f"{package}.{name}" not in PINNED
    ]
    assert private == []
