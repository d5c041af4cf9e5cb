"""`paxos._history` says what it holds, and who may use it."""

import re
import tomllib
from pathlib import Path

import paxos._history

PACKAGE = Path(paxos._history.__file__).parent
SOURCE = PACKAGE.parents[1]


def test_its_table_lists_each_module():
    listed = set(re.findall(r"^    (\w+)", paxos._history.__doc__, re.MULTILINE)) - {"module"}
    assert listed == {path.stem for path in PACKAGE.glob("[a-z]*")}


def test_each_module_that_may_import_it_does():
    settings = tomllib.loads((SOURCE.parent / "pyproject.toml").read_text())
    (contract,) = [
        it for it in settings["tool"]["importlinter"]["contracts"] if it["id"] == "history"
    ]
    for module in set(contract["allowed_importers"]) - {"paxos._history"}:
        path = SOURCE.joinpath(*module.split(".")).with_suffix(".py")
        assert "paxos._history" in path.read_text(), module
