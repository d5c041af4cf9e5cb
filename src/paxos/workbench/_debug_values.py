"""Recognizes values that are only printed or logged, such as timestamps and debug counters.

They cannot change a run, so they may come from a clock or a global variable. A value is followed
through the source by name. If it goes anywhere else, or cannot be followed, it counts as used.
"""

import ast
from itertools import islice
from types import FrameType

_PRINTERS = frozenset(
    {
        "debug",
        "info",
        "warning",
        "error",
        "exception",
        "critical",
        "log",
        "print",
        "pprint",
        "write",
    }
)


class DebugValues:
    """Answers questions about the syntax trees of a student's files."""

    def __init__(self, trees: dict[str, ast.Module]) -> None:
        self._parents: dict[ast.AST, ast.AST] = {}
        self._calls: dict[tuple[str, int | None, int | None], ast.Call] = {}
        self._functions: dict[str, list[ast.FunctionDef]] = {}
        self._reads: dict[str, list[ast.AST]] = {}
        self._printers = set(_PRINTERS)
        for file, tree in trees.items():
            for node in ast.walk(tree):
                self._parents.update(dict.fromkeys(ast.iter_child_nodes(node), node))
                if isinstance(node, ast.Call):
                    self._calls[file, node.end_lineno, node.end_col_offset] = node
                elif isinstance(node, ast.Assign) and _names_a_printer(node.value):
                    self._printers.update(map(_name_of, node.targets))
                elif isinstance(node, ast.FunctionDef):
                    self._functions.setdefault(node.name, []).append(node)
                elif isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Load):
                    self._reads.setdefault(_name_of(node), []).append(node)

    def has_variable(self, name: str) -> bool:
        """Whether the variables and attributes of this name serve only for output."""
        return self._end_in_output(self._reads.get(name, []))

    def has_call(self, frame: FrameType) -> bool:
        """Whether the result of the call that this frame is making serves only for output."""
        code = frame.f_code
        _, line, _, column = next(islice(code.co_positions(), frame.f_lasti // 2, None))
        call = self._calls.get((code.co_filename, line, column))
        return call is not None and self._end_in_output([call])

    def _end_in_output(self, sources: list[ast.AST]) -> bool:
        pending = list(sources)
        seen: set[ast.AST] = set()
        while pending:
            node = pending.pop()
            if node in seen:
                continue
            seen.add(node)
            successors = self._successors(node)
            if successors is None:
                return False
            pending += successors
        return True

    def _successors(self, node: ast.AST) -> list[ast.AST] | None:
        """Return the expressions that a value flows into, or None if it may change the run."""
        parent = self._parents[node]
        match parent:
            case ast.Call() if node is not parent.func:
                return self._after_argument(parent, node)
            case (
                ast.Assign(targets=[target])
                | ast.AugAssign(target=target)
                | ast.AnnAssign(target=target)
            ):
                return self._reads_of(target)
            case ast.Return() if function := self._function_around(parent):
                return self._reads.get(function.name)
            case ast.Compare() | ast.NamedExpr():
                return None
            case ast.expr() | ast.keyword():
                return [parent]
            case _:
                return None

    def _after_argument(self, call: ast.Call, argument: ast.AST) -> list[ast.AST] | None:
        name = _name_of(call.func)
        if name in self._functions:
            reads: list[ast.AST] = []
            for function in self._functions[name]:
                parameter = _parameter_of(function, call, argument)
                if parameter is None:
                    return None
                reads += self._local_reads(function, parameter)
            return reads
        is_statement = isinstance(self._parents[call], ast.Expr)
        return [] if is_statement and name in self._printers else [call]

    def _reads_of(self, target: ast.expr) -> list[ast.AST] | None:
        """Return the expressions that read what an assignment has stored."""
        while isinstance(target, ast.Subscript):
            target = target.value
        name = _name_of(target)
        if not name or ".disk" in ast.unparse(target):
            return None
        function = self._function_around(target)
        if function is not None and _is_local(target, function):
            return self._local_reads(function, name)
        return self._reads.get(name, [])

    def _local_reads(self, function: ast.FunctionDef, name: str) -> list[ast.AST]:
        reads = self._reads.get(name, [])
        return [node for node in ast.walk(function) if isinstance(node, ast.Name) and node in reads]

    def _function_around(self, node: ast.AST) -> ast.FunctionDef | None:
        while node in self._parents:
            node = self._parents[node]
            if isinstance(node, ast.FunctionDef):
                return node
        return None


def _name_of(node: ast.AST) -> str:
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name
        case _:
            return ""


def _names_a_printer(value: ast.expr) -> bool:
    """Whether this is like `logger.info`, `partial(print, ...)`, or a lambda that prints."""
    return any(_name_of(node) in _PRINTERS for node in ast.walk(value))


def _is_local(target: ast.expr, function: ast.FunctionDef) -> bool:
    if not isinstance(target, ast.Name) or not isinstance(target.ctx, ast.Store):
        return False
    outer = [node for node in ast.walk(function) if isinstance(node, ast.Global | ast.Nonlocal)]
    return all(target.id not in declaration.names for declaration in outer)


def _parameter_of(function: ast.FunctionDef, call: ast.Call, argument: ast.AST) -> str | None:
    """Return the name of the parameter that receives an argument."""
    parameters = function.args
    if isinstance(argument, ast.keyword):
        named = [each.arg for each in (*parameters.args, *parameters.kwonlyargs)]
        if argument.arg in named:
            return argument.arg
        return None if parameters.kwarg is None else parameters.kwarg.arg
    names = [each.arg for each in (*parameters.posonlyargs, *parameters.args)]
    if isinstance(call.func, ast.Attribute) and names[:1] in (["self"], ["cls"]):
        del names[0]
    for name, given in zip(names, call.args, strict=False):
        if given is argument:
            return name
    return None if parameters.vararg is None else parameters.vararg.arg
