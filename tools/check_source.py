"""Check what the linters do not: long functions, import cycles, suppressions and decoders.

Run as `python tools/check_source.py DIRECTORY ...`. It prints each problem as
`file:line: message`, and exits with status 1 if there are any.

- A function has at most 70 lines, including its docstring.
- No two modules in `src` define a class with the same exported name, except in `paxos.blocking`.
- No modules in `src` import each other, even indirectly, in a function or under `TYPE_CHECKING`.
- A new module of the library has an underscore in its path, unless the API reference lists it, and
  no new member relies on `:meta private:`. `exposed.toml` lists the old ones.
- A comment that silences a tool (`type: ignore`, `pragma: no cover`, `noqa`, ...) is followed by
  its reason, on the same line.
- The library builds decoders only through `paxos.codec._decoders`. An application, which cannot use
  that private module, builds them at import.
"""

import ast
import builtins
import gc
import io
import json
import re
import sys
import tokenize
import tomllib
from collections.abc import Container, Iterable, Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

MAX_FUNCTION_LINES = 70

IMPORT = re.compile(r"^ *(?:lazy )?(?:from ([\w.]+) )?import (\([^)]*\)|.*)", re.MULTILINE)
DOCSTRING_OR_COMMENT = re.compile(r'"""(?s:.*?)"""|#.*')

PUBLIC_API = Path(__file__).parents[1] / "tests/docs/public-api.json"
EXPOSED = Path(__file__).with_name("exposed.toml")
NAMED_BY_DJANGO = {"paxos.sqlite.django", "paxos.sqlite.django.base"}
"""An `ENGINE` is the name of a package, from which Django imports `base`."""

SILENCER = re.compile(
    r"#\s*(?:type:\s*ignore|pyright:\s*ignore|noqa|pragma:\s*no\s+\w+)"
    r"(?:\[[^\]]*\]|:\s*[A-Z]+\d+(?:,\s*[A-Z]+\d+)*)?"
)
REASON = re.compile(r"\w+\W+\w+")  # two words at least

DECODER_GUARD = "src/paxos/codec/_decoders.py"
ANALYZES_TYPE = re.compile(r"msgspec\.(convert|\w+\.(Decoder|(multi_)?type_info|schema\w*))")
DECODES = re.compile(r"msgspec\.\w+\.decode")


def long_functions(source: str) -> Iterator[tuple[int, str]]:
    """Yield line and complaint for each function that is too long."""
    pending: list[ast.AST] = [ast.parse(source)]
    while pending:
        node = pending.pop()
        if isinstance(node, ast.stmt):
            length = (node.end_lineno or node.lineno) - node.lineno + 1
            if length <= MAX_FUNCTION_LINES:
                continue  # it cannot contain a longer function
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                yield node.lineno, f"{node.name} has {length} lines, more than {MAX_FUNCTION_LINES}"
        pending += ast.iter_child_nodes(node)


def silenced_without_reason(source: str) -> Iterator[tuple[int, str]]:
    """Yield line and complaint for each comment that silences a tool and does not say why."""
    silenced_lines = filter(SILENCER.search, source.split("\n"))
    if all(REASON.search(SILENCER.split(line)[-1]) for line in silenced_lines):
        return  # true of most files, and tokenizing is the slowest step
    for token in tokenize.generate_tokens(io.StringIO(source).readline):
        if token.type != tokenize.COMMENT:
            continue
        silencers = SILENCER.findall(token.string)
        if silencers and not REASON.search(SILENCER.sub("", token.string)):
            yield token.start[0], f"'{silencers[0]}' without a reason: say why after it"


def unguarded_decoders(source: str, *, allow_at_import: bool = False) -> Iterator[tuple[int, str]]:
    """Yield line and complaint for each call that makes msgspec analyze a type."""
    if "msgspec" not in source:
        return
    module = ast.parse(source)
    imports = imported_names(module)
    remedy = "build the decoder at import" if allow_at_import else "use paxos.codec._decoders"
    for statement in module.body:
        if allow_at_import and isinstance(statement, ast.Assign | ast.AnnAssign):
            continue
        for node in ast.walk(statement):
            if isinstance(node, ast.Call) and analyzes_type(node, imports):
                yield node.lineno, f"msgspec can crash if two threads analyze a type: {remedy}"


def analyzes_type(call: ast.Call, imports: dict[str, str]) -> bool:
    """Whether a call makes msgspec analyze a type, directly or as `map` and `partial` would."""
    names = [full_name(node, imports) for node in (call.func, *call.args[:1])]
    if any(ANALYZES_TYPE.fullmatch(name) for name in names):
        return True
    if not any(DECODES.fullmatch(name) for name in names):
        return False
    types = [keyword.value for keyword in call.keywords if keyword.arg in {"type", None}]
    return not all(map(is_builtin, types))


def is_builtin(annotation: ast.expr) -> bool:
    """Whether a type consists only of built-in classes, for which msgspec caches nothing."""
    names = {node.id for node in ast.walk(annotation) if isinstance(node, ast.Name)}
    return names <= vars(builtins).keys() - {"type"}


def imported_names(module: ast.Module) -> dict[str, str]:
    """Return the full name of everything that a module imports, by its local name."""
    names: dict[str, str] = {}
    for node in ast.walk(module):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            for alias in node.names:
                names[alias.asname or alias.name] = prefix + alias.name
    return names


def full_name(node: ast.expr, imports: dict[str, str]) -> str:
    """Return the dotted name to which an expression refers, without type arguments."""
    match node:
        case ast.Name():
            return imports.get(node.id, node.id)
        case ast.Attribute():
            return f"{full_name(node.value, imports)}.{node.attr}"
        case ast.Subscript():
            return full_name(node.value, imports)
        case _:
            return ""


def complaints(path: Path) -> Iterator[str]:
    """Yield all complaints about one file, in line order."""
    source = path.read_text(encoding="utf-8")
    found = [*long_functions(source), *silenced_without_reason(source)]
    if "src" in path.parts and not path.match(DECODER_GUARD):
        found += unguarded_decoders(source, allow_at_import="apps" in path.parts)
    for line, text in sorted(found):
        yield f"{path}:{line}: {text}"


def shared_names(paths: Iterable[Path]) -> Iterator[str]:
    """Yield a complaint for each exported class whose name is also defined in another module."""
    exported = {name for names in json.loads(PUBLIC_API.read_bytes()).values() for name in names}
    first: dict[str, Path] = {}
    for path in paths:
        source = path.read_text(encoding="utf-8")
        if "blocking" in path.parts:  # it mirrors the classes of `paxos.objects`
            continue
        if exported.isdisjoint(re.findall(r"class\s+(\w+)", source)):
            continue  # true of most files, and parsing is slow
        for node in ast.parse(source).body:
            if isinstance(node, ast.ClassDef) and node.name in exported:
                if node.name in first:
                    yield f"{path}:{node.lineno}: {first[node.name]} has a {node.name}, too"
                first.setdefault(node.name, path)


def exposed_internals(paths: Iterable[Path]) -> Iterator[str]:
    """Yield a complaint for each new module or member that only looks public."""
    documented = json.loads(PUBLIC_API.read_bytes())
    exposed = tomllib.loads(EXPOSED.read_text(encoding="utf-8"))
    for path in paths:
        module = module_name(path)
        package, _, name = module.rpartition(".")
        is_listed = module in documented or name in exposed["modules"].get(package, ())
        if "._" not in module and not is_listed and module not in NAMED_BY_DJANGO:
            yield f"{path}:1: the module looks public: start its name with an underscore"
        hidden_members = path.read_text(encoding="utf-8").count(":meta private:")
        if hidden_members > exposed["hidden-members"].get(module, 0):
            yield f"{path}:1: a new `:meta private:`: start the member's name with an underscore"


def module_name(path: Path) -> str:
    """Return the dotted name of a file below a `src` directory."""
    parts = path.with_suffix("").parts
    return ".".join(parts[parts.index("src") + 1 :]).removesuffix(".__init__")


def imported_modules(source: str, modules: Container[str]) -> Iterator[str]:
    """Yield each of `modules` that the source imports. Parsing it would take much longer."""
    for parent, clause in IMPORT.findall(DOCSTRING_OR_COMMENT.sub("", source)):
        for name in re.findall(r"([\w.*]+)(?: as \w+)?", clause):
            submodule = f"{parent}.{name}" if parent else name
            if submodule in modules:
                yield submodule
            elif parent in modules:
                yield parent


def import_cycles(paths: Iterable[Path]) -> Iterator[str]:
    """Yield a complaint for the first import cycle."""
    files = {module_name(path): path for path in paths}
    graph: dict[str, list[str]] = {}
    for module, path in files.items():
        imported = set(imported_modules(path.read_text(encoding="utf-8"), files))
        graph[module] = sorted(imported)
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        cycle = error.args[1][::-1]
        yield f"{files[cycle[0]]}:1: import cycle: {' -> '.join(cycle)}"


def main(directories: list[str]) -> int:
    """Check every Python file in these directories, and return the exit status."""
    files = [path for directory in directories for path in sorted(Path(directory).rglob("*.py"))]
    found = [complaint for path in files for complaint in complaints(path)]
    library = [path for path in files if path.parts[:2] == ("src", "paxos")]
    found += shared_names(library)
    found += exposed_internals(library)
    found += import_cycles(path for path in files if "src" in path.parts)
    for complaint in found:
        print(complaint)
    return 1 if found else 0


if __name__ == "__main__":
    gc.disable()  # syntax trees have many objects, and no cycles
    sys.exit(main(sys.argv[1:]))
