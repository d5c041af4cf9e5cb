"""The lab's static site runs this library on Pyodide, whose Python is one release behind."""

import subprocess
import sys
from pathlib import Path

import paxos
from paxos.lab.site import LAZY_EXPORTS

PACKAGE = Path(paxos.__file__).parent

# As on the site, the packages with lazy exports are empty.
IMPORT_AS_THE_SITE = """
import sys, types, paxos
from pathlib import Path
for name in sys.argv[1:]:
    package = sys.modules[f"paxos.{name}"] = types.ModuleType(f"paxos.{name}")
    package.__path__ = [str(Path(paxos.__file__).parent / name)]
import paxos.lab.play, paxos.workbench
for name, module in sys.modules.items():
    if name.partition(".")[0] == "paxos" and hasattr(module, "__file__"):
        print(module.__file__)
"""


def test_what_the_site_imports_has_no_syntax_or_builtin_that_pyodide_lacks():
    empty = [name for name, _ in LAZY_EXPORTS]
    importing = [sys.executable, "-c", IMPORT_AS_THE_SITE, *empty]
    files = subprocess.run(importing, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert str(PACKAGE / "node.py") in files.splitlines()
    linter = [sys.executable, "-m", "ruff", "check", "--isolated", "--no-cache", "--select=F821"]
    linting = [*linter, "--target-version=py314", *files.splitlines()]
    done = subprocess.run(linting, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
