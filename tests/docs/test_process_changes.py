"""The manual lists each place where the library changes its host process, or uses its internals."""

import ast
import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "src/paxos"
PAGE = ROOT / "docs/reference/your-process.md"

OWN_PROCESSES = {"cli", "lab", "proof", "workbench"}
"""No application imports these."""

INTRUSIVE = re.compile(
    r"sys\.(monitoring|meta_path|lazy_modules|addaudithook|getrefcount|path\.(append|insert)|_\w+|set[a-z_]+)"
    r"|gc\.(freeze|disable|set_threshold|callbacks)|ctypes\.(pythonapi|CDLL)"
    r"|os\.(register_at_fork|chdir|umask)|atexit\.register|signal\.signal|resource\.setrlimit"
    r"|threading\.set\w+|sqlite3\.register_\w+|sqlalchemy\.event\.listen\w*"
)
INTRUSIVE_METHODS = {"add_signal_handler", "addFilter"}


def imports_of(tree):
    """The full name of each imported name, except the library's own."""
    names = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names |= {alias.asname or alias.name: alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            names |= {a.asname or a.name: f"{node.module}.{a.name}" for a in node.names}
    return {name: full for name, full in names.items() if not full.startswith("paxos")}


def intrusions(source):
    """The intrusive functions that this code uses, and what it replaces in other packages."""
    tree = ast.parse(source)
    imports = imports_of(tree)
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and node.attr in INTRUSIVE_METHODS:
            yield node.attr
        if not isinstance(node, ast.Attribute | ast.Name):
            continue
        written = ast.unparse(node)
        first, dot, rest = written.partition(".")
        if first not in imports or "(" in written:
            continue
        full_name = imports[first] + dot + rest
        if dot and isinstance(node.ctx, ast.Store):
            yield written
        elif INTRUSIVE.fullmatch(full_name) and not full_name.endswith("__"):
            yield full_name


def found():
    for path in sorted(PACKAGE.rglob("*.py")):
        file = path.relative_to(PACKAGE)
        if file.parts[0] not in OWN_PROCESSES:
            yield from {(file.as_posix(), name) for name in intrusions(path.read_text("utf-8"))}


def test_each_intrusion_has_a_row_that_names_it_and_its_file():
    rows = PAGE.read_text("utf-8").splitlines()
    unlisted = [
        (file, name)
        for file, name in found()
        if not any(f"`{file}`" in row and f"`{name}`" in row for row in rows)
    ]
    assert unlisted == []


def test_each_listed_file_exists():
    files = re.findall(r"`([\w/]+\.py)`", PAGE.read_text("utf-8"))
    assert [file for file in files if not (PACKAGE / file).is_file()] == []


def test_a_patch_and_an_imported_hook_are_found():
    source = "from json import JSONEncoder\nfrom sys import settrace\n"
    source += "JSONEncoder.default = str\nsettrace(print)\n"
    assert set(intrusions(source)) == {"JSONEncoder.default", "sys.settrace"}
