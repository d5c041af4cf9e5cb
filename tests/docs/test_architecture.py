"""The maps of the source and of the tests, in ARCHITECTURE.md and CONTRIBUTING.md, are true."""

import re

import pytest

from docs.pages import ROOT, code_in, tables

SOURCE = ROOT / "src/paxos"
ARCHITECTURE = tables("../ARCHITECTURE.md")
CORE_FILES = [
    name for row in ARCHITECTURE["Source layout"] if ".py`" in row[0] for name in code_in(row[0])
]


def count_lines(names):
    """Return the length of these files and packages."""
    paths = [SOURCE / name for name in names]
    files = [file for path in paths for file in (path.rglob("*.py") if path.is_dir() else [path])]
    return sum(len(file.read_text().splitlines()) for file in files)


def number_in(text):
    return int(text.replace(",", ""))


@pytest.mark.parametrize("row", ARCHITECTURE["What to review"], ids=lambda row: row[1])
def test_the_size_of_a_layer_is_right_within_a_tenth(row):
    _, layer, lines, _ = row
    assert number_in(lines) == pytest.approx(count_lines(code_in(layer) or CORE_FILES), rel=0.1)


def test_the_totals_are_right_within_a_tenth():
    text = (ROOT / "ARCHITECTURE.md").read_text()
    (paragraph,) = re.findall(
        r"^So consensus and its storage.*?\n\n", text, re.DOTALL | re.MULTILINE
    )
    consensus = [*CORE_FILES, "log", "durable", "codec", "store"]
    node = [*consensus, "state_machine", "_wire", "_engine", "runtime", "objects"]
    sizes = [count_lines(names) for names in (consensus, node, ["proof", "lab", "workbench"])]
    stated = [number_in(text) for text in re.findall(r"\d+,\d+", paragraph)]
    assert stated == pytest.approx(sizes, rel=0.1)


def test_each_file_to_change_exists():
    names = [name for _, files in ARCHITECTURE["Where to change what"] for name in code_in(files)]
    assert [name for name in names if not (SOURCE / name).exists()] == []


def test_each_directory_of_tests_is_described():
    rows = tables("../CONTRIBUTING.md")["Tests"]
    described = {name for row in rows for name in code_in(row[0]) if not name.startswith("@")}
    assert described == {file.parent.name for file in ROOT.glob("tests/*/*.py")}
