"""Links between the pages, and paths that they name, lead somewhere."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

import pytest

from docs.pages import PAGES, ROOT, headings
from paxos._engine.divergence.findings import MANUAL

LINK = re.compile(r"\]\(([^)\s]+)\)|src=\"([^\"]+)\"")
NAMED = re.compile(r"`((?:src|tests|docs|tools|benchmarks|examples)/[\w./-]+)")
PAGE = re.compile(r"(docs/[\w/-]+\.md)(?:#([\w-]+))?")
MODULE = re.compile(r"`(paxos(?:\.[a-z_]+)+)")


def without_code(page: Path) -> str:
    """The text. `cluster.dict[str, int]("stock")` in it would look like a link."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    return re.sub(r"`[^`\n]*\]\([^`\n]*`", "", text)


@cache
def anchors(page: Path) -> frozenset[str]:
    """The anchors that GitHub gives the headings of a page."""
    plain = [re.sub(r"[^\w\- ]", "", heading.lower()) for heading in headings(page)]
    return frozenset(each.replace(" ", "-") for each in plain)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_links_lead_to_a_file_and_a_heading(page: Path) -> None:
    links = ["".join(found) for found in LINK.findall(without_code(page))]
    for link in [link for link in links if "://" not in link]:
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        assert target.exists(), f"{page.name} links to {link}, which does not exist"
        assert not anchor or anchor in anchors(target), f"{page.name}: no heading for {link}"


def test_the_table_of_contents_lists_every_page() -> None:
    contents = ROOT / "docs" / "README.md"
    listed = {link for link, _ in LINK.findall(contents.read_text())}
    pages = {page.relative_to(contents.parent).as_posix() for page in ROOT.glob("docs/**/*.md")}
    assert pages - listed == {contents.name}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_paths_in_the_text_exist(page: Path) -> None:
    missing = [path for path in NAMED.findall(page.read_text()) if not any(ROOT.glob(path))]
    assert not missing


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_modules_in_the_text_exist(page: Path) -> None:
    without_removed = re.sub(r"(?ms)^### Removed names$.*?^## ", "", page.read_text())
    for name in set(MODULE.findall(without_removed)):
        path = ROOT / "src" / name.replace(".", "/")
        inner = (
            path.parent / "__init__.py" if path.parent.is_dir() else path.parent.with_suffix(".py")
        )
        is_module = path.is_dir() or path.with_suffix(".py").exists()
        assert is_module or path.name in inner.read_text(), f"{page.name} names {name}"


@pytest.mark.parametrize("directory", ["src", "deploy", "apps", "examples", "tools", "benchmarks"])
def test_pages_that_messages_alerts_and_manifests_name_exist(directory: str) -> None:
    files = [file for file in (ROOT / directory).rglob("*") if file.suffix != ".pyc"]
    for file in filter(Path.is_file, files):
        for path, anchor in PAGE.findall(file.read_text(errors="replace")):
            assert (ROOT / path).exists(), f"{file} names {path}"
            assert not anchor or anchor in anchors(ROOT / path), f"{file}: no heading for {anchor}"


def test_sections_that_messages_about_divergence_name_exist() -> None:
    sources = "".join(file.read_text() for file in (ROOT / "src").rglob("*.py"))
    named = set(re.findall(r"\{MANUAL\}#([\w-]+)", sources))
    assert named
    assert named <= anchors(ROOT / MANUAL)
