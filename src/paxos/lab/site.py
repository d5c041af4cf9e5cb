"""Writes the lab as a static site: `paxos lab --site DIRECTORY`.

The same Python code then runs in the reader's browser, on Pyodide. Pyodide and msgspec are
downloaded from their registries, in the versions pinned below. The responses to the likely first
clicks are precomputed, so that readers need not wait for Python to start.
"""

import json
import re
import shutil
import subprocess
import sys
import tarfile
import zlib
from collections.abc import Callable, Sequence
from hashlib import sha256
from html import unescape
from importlib.resources import as_file, files
from pathlib import Path
from tempfile import TemporaryDirectory
from zipfile import ZIP_DEFLATED, ZipFile

from paxos.errors import FaultError, MisuseError
from paxos.lab._html.page import NARROW, demo
from paxos.lab._text.lessons import LESSONS
from paxos.lab.play import answer
from paxos.lab.server import KINDS, page_file
from paxos.proof.scenario.transcript import shipped

PYODIDE = "pyodide@314.0.8", "9a52704e0ae5b07aaacb8e4fed9f1658e8024694a078695ea45ac79dee4cefcb"
MSGSPEC = "msgspec==0.23.0", "1836f50ad87e7c56600b648a1b75c3bbcce62835cb1f489435fc5fee8d068831"
"""Compatible versions, with the SHA-256 of each package. Upgrade both together."""

PLATFORM = ("--platform=pyemscripten_2026_0_wasm32", "--python-version=314", "--abi=cp314")
"""The pip options that select this Pyodide's platform."""

PYODIDE_FILES = (
    "pyodide.mjs",
    "pyodide.asm.mjs",
    "pyodide.asm.wasm",
    "python_stdlib.zip",
    "pyodide-lock.json",
)
"""The files of Pyodide that the page needs."""

EXCLUDED = ("cli", "runtime", "testing")
"""The subpackages that the site omits, because they need sockets or a terminal."""

LAZY_EXPORTS = (("objects", "__init__.py"), ("proof", "__init__.py"))
"""The files that are empty on the site, because Pyodide's Python has no `lazy import`."""

WIDTHS = (390, 1280)
"""The window widths of the precomputed pages: a phone and a desktop."""

DEPTH = 4
"""How many clicks of free play are precomputed."""


def write_site(directory: Path, report: Callable[[str], object]) -> None:
    """Write the site into a new directory, and pass progress messages to `report`.

    Raises:
        MisuseError: If the directory is not empty.
        FaultError: If a package cannot be downloaded.
    """
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise MisuseError(f"{directory} is not empty: choose a new directory")
    # Build in a temporary directory, so that a failed download leaves no partial site behind.
    with TemporaryDirectory() as work:
        staging = Path(work) / "site"
        (staging / "packages").mkdir(parents=True)
        report("downloading Pyodide ...")
        _download(Path(work), staging)
        report("precomputing the first pages ...")
        _write_page(staging)
        # The page answers the first clicks from this file while Python is still loading.
        (staging / "first.bin").write_bytes(zlib.compress(first_answers().encode()))
        shutil.copytree(staging, directory, dirs_exist_ok=True)


def _download(work: Path, site: Path) -> None:
    """Download Pyodide and msgspec into `work`, and copy the files that the site needs."""
    package = _fetched(["npm", "pack", "--silent", PYODIDE[0]], work, "pyodide-*.tgz", PYODIDE[1])
    (site / "pyodide").mkdir()
    with tarfile.open(package) as archive:
        for name in PYODIDE_FILES:
            if (source := archive.extractfile(f"package/{name}")) is None:
                raise FaultError(f"{package.name} lacks {name}")
            (site / "pyodide" / name).write_bytes(source.read())
    pip = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--only-binary=:all:"]
    wheel = _fetched([*pip, *PLATFORM, MSGSPEC[0]], work, "msgspec-*.whl", MSGSPEC[1])
    shutil.copyfile(wheel, site / "packages/msgspec.zip")


def _write_page(directory: Path) -> None:
    """Write the page's files, and this library as a zip archive."""
    page = files("paxos.lab") / "page"
    for name in KINDS:
        (directory / name).write_bytes(page_file(name))
    for name in ("python.js", "worker.js"):
        (directory / name).write_bytes((page / "site" / name).read_bytes())
    with (
        as_file(files("paxos")) as package,
        ZipFile(directory / "packages/paxos.zip", "w", ZIP_DEFLATED) as archive,
    ):
        for file in sorted(package.rglob("*")):
            parts = file.relative_to(package).parts
            if parts in LAZY_EXPORTS:
                archive.writestr("/".join(("paxos", *parts)), "")
            elif file.is_file() and parts[0] not in EXCLUDED and "__pycache__" not in parts:
                archive.write(file, Path("paxos", *parts))


def _fetched(command: Sequence[str], directory: Path, pattern: str, digest: str) -> Path:
    """Download a package with its registry's client, and verify its checksum."""
    try:
        subprocess.run(  # noqa: S603 - our own arguments
            command, cwd=directory, check=True, capture_output=True, text=True
        )
    except FileNotFoundError as error:
        raise FaultError(f"the site needs {command[0]}: install it first") from error
    except subprocess.CalledProcessError as error:
        raise FaultError(f"{' '.join(command)} failed: {error.stderr.strip()[-500:]}") from error
    found = next(directory.glob(pattern))
    if sha256(found.read_bytes()).hexdigest() != digest:
        raise FaultError(f"{found.name} is not the package that was tested: its checksum differs")
    return found


# Precomputed responses.

LETTER = re.compile(r'class="open" data-do="(act deliver [^"]*)"')

FIRST_CLICK = re.compile(r'data-do="(act propose \w+ \w+|start [^"]+|open \w+|lesson 0|lecture 1)"')
STEPS = ("on", "pause", "play", "go -1", "go +1")


def first_answers() -> str:
    """Return the responses to a reader's likely first clicks, as JSON.

    They cover the first messages of free play, and every step of "Deliver everything" and of the
    two stories that the first screen links to.
    """
    index_by_page: dict[str, int] = {}  # the index of each distinct response
    index_by_click: dict[str, int] = {}  # the index of the response to each click
    for width in WIDTHS:
        # Each entry has an action, the page's state as JSON, and the click's depth, which counts
        # toward `DEPTH`. Opening the site is the action `link`, with no state yet.
        pending = [("link", "null", 0)]
        # Starting at the maximum depth precomputes only the page that each link opens.
        pending += [(f"link{name}", "null", DEPTH) for name in _short_links()]
        while pending:
            action, state, depth = pending.pop()
            click_key = f"{width} {action} {state}"
            if click_key in index_by_click:
                continue
            # In `link#NAME`, the URL fragment is sent as the click's value.
            verb, hash_sign, fragment = action.partition("#")
            value = hash_sign + fragment
            click = {"do": verb, "value": value, "state": json.loads(state), "width": width}
            page = answer(json.dumps(click))
            index_by_click[click_key] = index_by_page.setdefault(page, len(index_by_page))
            response = json.loads(page)
            # The state is part of a key, so write it compactly, as the browser does.
            next_state = json.dumps(response["state"], separators=(",", ":"), ensure_ascii=False)
            for next_action, next_depth in _next_clicks(response["html"], action, depth):
                pending.append((next_action, next_state, next_depth))
    precomputed = {
        "narrow": NARROW,
        "widths": WIDTHS,
        "answers": index_by_click,
        "pages": [*index_by_page],
    }
    return json.dumps(precomputed, separators=(",", ":"), ensure_ascii=False)


def _short_links() -> list[str]:
    """Return the links that teachers hand out, which must open without waiting for Python."""
    lessons = [f"lesson-{number + 1}" for number in range(len(LESSONS))]
    return [f"#{name}" for name in ("lecture", "log", *lessons, *shipped())]


def _next_clicks(html: str, action: str, depth: int) -> list[tuple[str, int]]:
    """Return the reader's likely next clicks, each with its depth."""
    if action == "link":
        takeovers = [(f"demo {step + 1}", DEPTH) for step in range(demo().last)]
        return [(do, 1) for do in FIRST_CLICK.findall(html)] + takeovers
    if action.startswith(("act", "lesson")) and depth < DEPTH:
        letters = [(unescape(do), depth + 1) for do in LETTER.findall(html)]
        if depth == 1:
            return [*letters, ("play", DEPTH)]
        return letters
    is_over = re.search(r"<output>(\d+) / \1<", html)
    if action.startswith(("act", "lesson", "link", "demo")) or is_over:
        return []
    return [(do, DEPTH) for do in STEPS if f'data-do="{do}"' in html]
