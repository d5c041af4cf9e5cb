"""The Sphinx extension that keeps the website's old URLs working: see docs/redirects.toml."""

import json
import posixpath
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sphinx.application import Sphinx

REDIRECTS = Path(__file__).parents[1] / "docs/redirects.toml"

# A server never sees the anchor, so only a script can follow a section to another page.
PAGE = """\
<!doctype html>
<meta charset="utf-8">
<title>This page has moved</title>
<script>
const sections = {sections};
const page = new URL("{target}", location);
page.hash = location.hash || page.hash;
location.replace(sections[location.hash] ?? page);
</script>
<noscript><meta http-equiv="refresh" content="0; url={target}"></noscript>
<a href="{target}">This page has moved.</a>
"""

MOVED_SECTIONS = """\
<script>
const movedSection = {sections}[location.hash];
if (movedSection) location.replace(movedSection);
</script>
"""


def setup(app: Sphinx) -> None:
    """Register the hook."""

    def finish(_: Sphinx, error: Exception | None) -> None:
        if error is None:
            write_redirects(Path(app.outdir))

    app.connect("build-finished", finish)


def read_redirects() -> dict[str, dict[str, str]]:
    """Return the new place of each old `page`, and of its anchors that have moved elsewhere."""
    return tomllib.loads(REDIRECTS.read_text("utf-8"))


def write_redirects(site: Path) -> None:
    """Write a page at each old URL, and let the other pages forward their moved sections."""
    redirects = read_redirects()
    for package in site.glob("docs/reference/api/*.html"):
        redirects[f"api/{package.stem}"] = {"page": f"reference/api/{package.stem}"}
    for old, places in redirects.items():
        urls = {key: relative_url(place, old) for key, place in places.items()}
        target = urls.pop("page", None)
        sections = json.dumps(urls)
        file = site / "docs" / f"{old}.html"
        if target is None:
            script = MOVED_SECTIONS.format(sections=sections)
            text = file.read_text("utf-8").replace("</head>", f"{script}</head>", 1)
        else:
            text = PAGE.format(target=target, sections=sections)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text, "utf-8")


def relative_url(place: str, origin: str) -> str:
    """Return the URL of a page or section, as seen from another page. Both are relative to docs."""
    page, separator, anchor = place.partition("#")
    path = posixpath.relpath(f"/docs/{page}", posixpath.dirname(f"/docs/{origin}"))
    return f"{path}.html{separator}{anchor}"
