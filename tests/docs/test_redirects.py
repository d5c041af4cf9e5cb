"""The URLs of the websites of 0.8.0 and 0.10.0 keep working."""

import re
from functools import cache
from pathlib import Path

import pytest
from docutils.nodes import make_id

from docs.pages import PAGES, ROOT, headings
from sphinx_redirects import read_redirects, write_redirects

RELEASED = Path(__file__).with_name("released-anchors.txt")
"""Each line has a page of one of those releases, and its anchors."""


@cache
def anchors_on_the_site(page):
    return {make_id(heading) for heading in headings(ROOT / "docs" / f"{page}.md")}


def exists(place):
    page, _, anchor = place.partition("#")
    return anchor in {"", *anchors_on_the_site(page)}


def destination(place, redirects):
    """Follow the redirects, as a browser does."""
    page, _, anchor = place.partition("#")
    moved = redirects.get(page, {})
    if f"#{anchor}" in moved:
        return destination(moved[f"#{anchor}"], redirects)
    if "page" not in moved:
        return place
    new_page, _, section = moved["page"].partition("#")
    return destination(f"{new_page}#{anchor or section}", redirects)


def test_every_released_page_and_section_has_a_new_place():
    redirects = read_redirects()
    places = [place for moved in redirects.values() for place in moved.values()]
    for page, *anchors in map(str.split, RELEASED.read_text().splitlines()):
        places += [page, *(f"{page}#{anchor}" for anchor in anchors)]
    lost = [place for place in places if not exists(destination(place, redirects))]
    assert lost == [], "update docs/redirects.toml"


@pytest.fixture
def site(tmp_path):
    """The manual's part of a website, after the redirects were added."""
    pages = [page.relative_to(ROOT).with_suffix(".html") for page in PAGES]
    for page in *pages, "docs/reference/api/paxos.log.html":
        (tmp_path / page).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / page).write_text("<head></head>The text.")
    write_redirects(tmp_path)
    return tmp_path / "docs"


def links_of(page):
    return set(re.findall(r'"(\S+\.html\S*?)"', page.read_text()))


def test_an_old_url_gets_a_page_with_relative_links_to_its_new_places(site):
    assert links_of(site / "api/paxos.log.html") == {"../reference/api/paxos.log.html"}
    moved = {"reference/performance.html", "../benchmarks/README.html#timers"}
    assert moved <= links_of(site / "performance.html")


def test_a_page_that_has_lost_a_section_keeps_its_text_and_forwards_the_anchor(site):
    page = site / "start/guarantees.html"
    assert "../reference/failures.html#sqlite" in links_of(page)
    assert page.read_text().endswith("</head>The text.")
