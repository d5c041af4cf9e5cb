"""The Sphinx extension that turns the repository's Markdown files into the website.

The files stay plain Markdown that reads well in a repository browser. This adds the navigation,
from the lists in docs/README.md, and generates the API and command-line references.
"""

import argparse
import builtins
import re
import shutil
from contextlib import redirect_stdout, suppress
from importlib import import_module
from io import StringIO
from pathlib import Path
from typing import Any, cast

from sphinx.addnodes import pending_xref
from sphinx.application import Sphinx

from paxos.cli._arguments import program

ROOT = Path(__file__).parents[1]
API = ROOT / "docs/reference/api"
PARTS = ROOT / "docs/parts"
INHERITING = ("paxos.objects", "paxos.blocking", "paxos.runtime", "paxos.log")
"""The packages whose classes get public methods from private base classes."""


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    hooks = {
        "config-inited": write_part_pages,
        "builder-inited": write_api_pages,
        "source-read": extend_page,
        "autodoc-process-docstring": markdown_to_rst,
        "autodoc-process-signature": hide_private_constructor,
        "doctree-read": unlink_builtins,
        "build-finished": write_index,
    }
    for event, hook in hooks.items():
        app.connect(event, cast("Any", hook))


def public_packages() -> list[str]:
    """Return the packages in the table of docs/reference/api.md."""
    return re.findall(r"^\| `([\w.]+)`", API.with_suffix(".md").read_text("utf-8"), re.MULTILINE)


def write_api_pages(_: Sphinx) -> None:
    """Write a page for each public package. A name that several export is described once."""
    shutil.rmtree(API, ignore_errors=True)
    API.mkdir()
    homes: dict[object, str] = {}
    for package in public_packages():
        module = import_module(package)
        classes = {n: c for n in module.__all__ if isinstance(c := getattr(module, n), type)}
        shared = {
            n: homes[c] for n, c in classes.items() if homes.setdefault(c, package) != package
        }
        page = f"{package}\n{'=' * len(package)}\n\n.. automodule:: {package}\n"
        if package in INHERITING:
            page += "   :inherited-members: BaseException, OSError, tuple\n"
        if shared:
            links = ", ".join(f"`~{home}.{name}`" for name, home in shared.items())
            page += f"   :exclude-members: {', '.join(shared)}\n\nAlso exported here: {links}.\n"
        (API / f"{package}.rst").write_text(page, "utf-8")


def extend_page(_: Sphinx, name: str, source: list[str]) -> None:
    """Add the generated parts to a page."""
    text = source[0]
    if name == "README":
        text += toctree(["", "docs/README", *(f"docs/parts/{part}" for part in parts())])
    elif name == "docs/reference/api":
        text = re.sub(r"^\| `([\w.]+)`", r"| [`\1`](api/\1.rst)", text, flags=re.MULTILINE)
        text += toctree(["", *(f"api/{package}" for package in public_packages())])
    elif name == "docs/learn/rules":
        chapters = dict.fromkeys(re.findall(r"\]\((\.\./\.\./src/[\w/]+)\.md", text))
        text += toctree(["", *chapters])
    elif name == "docs/reference/command-line":
        text += command_reference()
    elif name == "docs/learn/lab":
        button = '<p><a href="../../lab/"><strong>Open the lab in your browser</strong></a></p>'
        text = text.replace("\n", f"\n\n{button}\n", 1)
    source[0] = without_directory_links(text, (ROOT / name).parent)


def parts() -> dict[str, str]:
    """Return the sections of docs/README.md, by the names of their pages."""
    sections = (ROOT / "docs" / "README.md").read_text("utf-8").split("\n## ")[1:]
    return {re.sub(r"\W+", "-", text.partition("\n")[0].lower()): text for text in sections}


def write_part_pages(*_: object) -> None:
    """Write a page for each part of the manual, so that the sidebar can collapse it."""
    shutil.rmtree(PARTS, ignore_errors=True)
    PARTS.mkdir()
    for name, section in parts().items():
        title, summary, links = section.split("\n\n", 2)
        page = f"{title}\n{'=' * len(title)}\n\n{summary}\n\n.. toctree::\n   :maxdepth: 1\n\n"
        for text, path in re.findall(r"^- \[(.+?)\]\((.+?)\.md\)", links, re.MULTILINE):
            page += f"   {text.replace('`', '')} <../{path}>\n"
        (PARTS / f"{name}.rst").write_text(page, "utf-8")


def toctree(lines: list[str]) -> str:
    """Return a directive that adds pages to the sidebar."""
    return "\n".join(["", "```{toctree}", ":hidden:", *lines, "```", ""])


def without_directory_links(text: str, base: Path) -> str:
    """Keep only the text of links to directories, which a website cannot serve."""
    return re.sub(
        r"\[([^]\n]+)\]\(([\w./-]+)\)",
        lambda link: link[1] if (base / link[2]).is_dir() else link[0],
        text,
    )


def command_reference() -> str:
    """Return a section with the `--help` of each command."""
    parser = program()
    commands = next(action for action in parser._actions if action.dest == "command")  # pyright: ignore[reportPrivateUsage] - argparse has no public way
    return "".join(
        f"\n## paxos {name}\n\n```text\n{help_of(parser, name)}```\n"
        for name in commands.choices or ()
    )


def help_of(parser: argparse.ArgumentParser, command: str) -> str:
    """Return what `paxos COMMAND --help` prints. Some commands add their options only then."""
    with redirect_stdout(StringIO()) as printed, suppress(SystemExit):
        parser.parse_args([command, "--help"])
    return printed.getvalue()


def markdown_to_rst(*event: Any) -> None:
    """Translate the Markdown in docstrings: tables and indented examples become literal blocks."""
    lines: list[str] = event[-1]
    text = re.sub(
        r"(?:^\|.*\n?)+",
        lambda rows: re.sub("(?m)^(?=.)", "    ", rows[0]),
        "\n".join(lines),
        flags=re.MULTILINE,
    )
    text = re.sub(r"(?m)^([^\s:.].*\n)\n(?=    )", r"\1\n::\n\n", text)
    lines[:] = [*re.sub(r"(?<=\S)`(?=\w)(?<=\w`)", r"`\\ ", text).splitlines(), ""]


def hide_private_constructor(*event: Any) -> tuple[str, None] | None:
    """Omit a signature with private parameters: only the library calls it."""
    return ("", None) if re.search(r"(\(|, )_\w+:", event[5] or "") else None


def unlink_builtins(_: Sphinx, page: Any) -> None:
    """Keep `dict` in an annotation from linking to a method of that name."""
    for link in list(page.findall(pending_xref)):
        if link.get("refdomain") == "py" and hasattr(builtins, link["reftarget"]):
            link.replace_self(link.next_node(str))  # the first text node


def write_index(app: Sphinx, error: Exception | None) -> None:
    """Serve the README as the front page."""
    if error is None:
        shutil.copyfile(app.outdir / "README.html", app.outdir / "index.html")
