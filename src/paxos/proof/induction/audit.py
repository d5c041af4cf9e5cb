"""Refuses code that could behave differently on symbols than on real values.

A symbol notices every operation that Python forwards to it. It cannot notice `is`, `type()`, a
caught `TypeError`, the order of a set, or state that is kept outside a role. So before anything
runs, the source of each method is checked against a short list of what it may use. The library's
own classes get the same check.

This guards against mistakes. It is not a sandbox for hostile code.
"""

import ast
import builtins
import dataclasses
import dis
import enum
import linecache
import typing
from collections.abc import Iterator
from functools import cache
from types import CodeType, FunctionType, MemberDescriptorType, ModuleType, WrapperDescriptorType
from typing import Any, NoReturn

from msgspec import NODEFAULT, structs

from paxos import messages
from paxos.errors import PaxosError
from paxos.immutable import Immutable
from paxos.messages import MESSAGES, Absent, Proposal, ProposalID, flaw_in
from paxos.node import Acceptor, DurableState, Learner, Node, Phase, Proposer
from paxos.proof.induction.steps import STEPS
from paxos.proof.induction.symbols import NotModeledError, has_type
from paxos.proof.rules.breakage import Breakage
from paxos.quorum import Quorums

ROLES = (Acceptor, Proposer, Learner)
CLASSES: tuple[type, ...] = (*ROLES, Quorums, Node)

FIELDS: dict[type, tuple[str, ...]] = {
    Acceptor: ("promised", "accepted"),
    Proposer: (
        *("node_id", "quorums", "value", "ballot", "phase", "promised_by", "adopted", "proposal"),
        *("refused_by", "highest_seen"),
    ),
    Learner: ("quorums", "votes", "chosen"),
    Quorums: ("weights", "phase1", "phase2", "members", "_weight_of"),
    Node: ("identity", "quorums", "proposer", "acceptor", "learner", "incarnations"),
    DurableState: ("ballot", "promised", "accepted"),
}
"""The fields that `roles` and `steps` model. A step would reset any other one to its default."""

NODE_METHODS = ("recover", "durable")
"""The part of `Node` that the proof covers."""

BUILTINS = (
    *("all", "any", "enumerate", "filter", "iter", "len", "map", "max", "min", "next", "range"),
    *("reversed", "sorted", "sum", "zip", "abs", "isinstance", "repr"),
    *("bool", "dict", "int", "list", "str", "tuple"),
)
DATA_TYPES: tuple[type, ...] = (Absent, Phase, Proposal, ProposalID, DurableState, *MESSAGES)

ALLOWED: tuple[object, ...] = (
    *(getattr(builtins, name) for name in BUILTINS),
    *(getattr(typing, name) for name in ("Any", "Self", "cast")),
    *(dataclasses.replace, structs.replace, messages.V),
    *CLASSES,
    *DATA_TYPES,
    flaw_in,  # it only inspects types, and the symbols for IDs report theirs exactly
)
"""Functions and classes that have no state, and reach a symbol only through its operators."""

FORBIDDEN_SYNTAX: dict[type[ast.AST], str] = {
    ast.Global: "global",
    ast.Nonlocal: "nonlocal",
    ast.Import: "import",
    ast.ImportFrom: "import",
    ast.With: "with",
    ast.ClassDef: "class",
    ast.TryStar: "except*",
    ast.MatchSingleton: "a pattern that compares with `is`",
    ast.MatchSequence: "a sequence pattern",
    ast.MatchMapping: "a mapping pattern",
}

SET_ORDER = (
    "uses a set, whose order differs between processes. Use a tuple, or build the set directly in "
    "a comparison, len() or sorted()"
)

_UNKNOWN = object()


def is_covered(kind: type) -> bool:
    """Whether a class changes only code that the proof runs."""
    if Node not in kind.__mro__:
        return issubclass(kind, CLASSES)
    changed = {name for name, _ in _own_attributes(kind, Node) if not _is_special(name)}
    return not any(hasattr(Node, name) for name in changed.difference(NODE_METHODS))


class Audit:
    """Checks the library's classes, and those that replace them.

    Raises:
        NotModeledError: The proof cannot follow one of them.
    """

    def __init__(self, breakage: Breakage) -> None:
        """Audit the library's classes, and the replacements for them in `breakage`.

        `breakage.part(cls)` is the class that the proof runs: a replacement, or else `cls` itself.

        Raises:
            NotModeledError: The code does something that the proof cannot follow.
        """
        self.tests_none = False
        """Whether the code uses `is None`, so that a value of `None` needs its own paths."""

        self._classes = [base for cls in breakage.classes for base in cls.__mro__]
        self._seen: set[FunctionType] = set()
        for library_class, modeled_fields in FIELDS.items():
            _check_fields(breakage.part(library_class), modeled_fields)
        for library_class in ROLES:
            self._check_library_class(library_class)
        self._check_library_class(Quorums)
        self._check_data_types()
        # An `is None` in these methods must not set the flag, because a restart always tries None.
        saved_tests_none = self.tests_none
        for name in NODE_METHODS:
            self._check_attribute(vars(Node)[name], f"Node.{name}")
        self.tests_none = saved_tests_none

        for library_class in CLASSES:
            replacements = [cls for cls in breakage.classes if issubclass(cls, library_class)]
            if len(replacements) > 1:
                names = " and ".join(cls.__name__ for cls in replacements)
                raise NotModeledError(f"{names} replace the same class: name one of them")
            for cls in replacements:
                self._check_replacement(cls, library_class)
        for library_class in ROLES:
            _check_steps(breakage.part(library_class), library_class)

    def _check_library_class(self, real: type) -> None:
        for name, attribute in vars(real).items():
            is_constructor = real is Quorums and isinstance(attribute, classmethod)
            if not _is_special(name) and not is_constructor:
                self._check_attribute(attribute, f"{real.__name__}.{name}")

    def _check_data_types(self) -> None:
        """The formulas compare IDs as tuples, and proposals and messages by their fields."""
        for kind in DATA_TYPES:
            for name in ("__eq__", "__ne__", "__lt__", "__le__", "__gt__", "__ge__"):
                if not has_type(getattr(kind, name), WrapperDescriptorType):
                    raise NotModeledError(f"{kind.__name__}.{name} is not modeled")
        self._check_attribute(ProposalID.next_for, "ProposalID.next_for")

    def _check_replacement(self, kind: type, real: type) -> None:
        if type(kind) is not type(real):
            raise NotModeledError(f"the metaclass of {kind.__name__} is not modeled")
        for name, attribute in _own_attributes(kind, real):
            place = f"{kind.__name__}.{name}"
            if name in FIELDS[real]:
                raise NotModeledError(f"{place} hides a field")
            if not _is_special(name):
                self._check_attribute(attribute, place)
            elif _is_code(attribute) and not name.startswith("__annotate"):
                raise NotModeledError(f"{place} is a special method, which is not modeled")
        for default in getattr(kind, "__struct_defaults__", ()):
            if default is not NODEFAULT:
                self._check_object(default, f"a default of {kind.__name__}")

    def _check_attribute(self, attribute: Any, place: str) -> None:
        if type(attribute) is property:
            self._check_object(attribute.fget, place)
        elif type(attribute) in (classmethod, staticmethod):
            self._check_object(attribute.__func__, place)
        elif type(attribute) is not MemberDescriptorType:
            self._check_object(attribute, place)

    def _check_object(self, value: Any, place: str) -> None:
        """Refuse an object from outside a call, such as a global, unless it is known to be safe.

        `place` names the object in the error message.
        """
        value = typing.get_origin(value) or value  # `Proposal[V]` counts as `Proposal`
        if any(value is allowed for allowed in (*ALLOWED, *self._classes)):
            return
        if value is None or has_type(value, bool, int, float, str, bytes, Absent, Phase):
            return
        if _is_exception(value):
            return
        if has_type(value, Proposal):
            value = (value.id, value.value)  # check its fields as a tuple, below
        if has_type(value, tuple, ProposalID):
            for part in value:
                self._check_object(part, place)
        elif has_type(value, FunctionType) and not vars(value):  # attributes could keep state
            self._check_function(value)
        else:
            raise NotModeledError(
                f"{place} is not modeled: it could keep state, or tell a symbol from a value"
            )

    def _check_function(self, function: FunctionType) -> None:
        if function in self._seen:
            return
        self._seen.add(function)
        source = _Source(function)
        defaults = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
        for default in defaults:
            self._check_object(default, f"a default argument of {function.__qualname__}")
        for statement in source.body:
            self._check_syntax(statement, source)

    def _check_syntax(self, node: ast.AST, source: _Source) -> None:
        """Refuse any syntax or object in this subtree that the proof does not model."""
        if type(node) in FORBIDDEN_SYNTAX:
            source.refuse(node, f"uses {FORBIDDEN_SYNTAX[type(node)]}")
        if _builds_set(node, source):
            source.refuse(node, SET_ORDER)
        if isinstance(node, ast.Attribute):
            _check_access(node, source)
        elif isinstance(node, ast.Compare):
            self._check_comparison(node, source)
        elif isinstance(node, ast.Try):
            _check_handlers(node, source)

        # If the node names a global, a builtin or a closure variable, check that object instead of
        # the node's children.
        outside_object = source.resolve(node)
        if outside_object is not _UNKNOWN:
            self._check_object(outside_object, f"{ast.unparse(node)} {source.place(node)}")
            return
        for child in _children_to_check(node, source):
            self._check_syntax(child, source)

    def _check_comparison(self, node: ast.Compare, source: _Source) -> None:
        operands = [node.left, *node.comparators]
        for index, operator in enumerate(node.ops):
            if not isinstance(operator, ast.Is | ast.IsNot):
                continue
            pair = operands[index : index + 2]
            if any(isinstance(it, ast.Constant) and it.value is None for it in pair):
                self.tests_none = True
            elif not any(source.is_marker(it) for it in pair):
                source.refuse(node, "uses `is` without None, a marker or a Phase: use ==")


def _children_to_check(node: ast.AST, source: _Source) -> list[ast.AST]:
    """Return the parts of an expression, without the harmless uses of `type`, `super` and sets."""
    children = list(ast.iter_child_nodes(node))
    match node:
        case ast.Call(func=ast.Call(args=[ast.Name("self")])) if source.calls(node.func, type):
            return [*node.args, *node.keywords]
        case ast.Attribute(value=ast.Call() as call) if source.calls(call, super):
            return [*call.args]
        case ast.Call(args=[argument], keywords=[]) if source.calls(node, len, sorted):
            return _without_sets(argument, source)
        case ast.Compare():
            return [part for child in children for part in _without_sets(child, source)]
        case _:
            return children


def _builds_set(node: ast.AST, source: _Source) -> bool:
    match node:
        case ast.Set() | ast.SetComp():
            return True
        case ast.BinOp():  # as in `votes.keys() - refused_by`
            return _is_dict_view(node.left) or _is_dict_view(node.right)
        case _:
            return source.calls(node, set, frozenset)


def _is_dict_view(node: ast.AST) -> bool:
    match node:
        case ast.Call(func=ast.Attribute(attr="keys" | "items")):
            return True
        case _:
            return False


def _without_sets(node: ast.AST, source: _Source) -> list[ast.AST]:
    """Return what remains to be checked of an expression whose order has no effect."""
    match node:
        case ast.BinOp(op=ast.BitOr() | ast.BitAnd() | ast.BitXor() | ast.Sub()):
            return [*_without_sets(node.left, source), *_without_sets(node.right, source)]
        case ast.Set() | ast.SetComp():
            return list(ast.iter_child_nodes(node))
        case ast.Call() if source.calls(node, set, frozenset):
            return [*node.args]
        case _:
            return [node]


def _check_access(node: ast.Attribute, source: _Source) -> None:
    if not isinstance(node.ctx, ast.Load):
        source.refuse(node, "changes an attribute")
    is_mutable = node.attr == "_weight_of" and source.function.__module__ != Quorums.__module__
    if _is_special(node.attr) or is_mutable:
        source.refuse(node, f"uses the attribute {node.attr}")
    is_field = any(node.attr in fields for fields in FIELDS.values())
    if is_field and source.calls(node.value, super):  # a deferred field would stay unresolved
        source.refuse(node, f"reads the field {node.attr} through super()")


def _check_handlers(node: ast.Try, source: _Source) -> None:
    """Refuse to catch an exception that a symbol could cause, and a real value would not."""
    if node.finalbody:
        source.refuse(node, "uses finally")
    for handler in node.handlers:
        caught = None if handler.type is None else source.resolve(handler.type)
        is_ours = isinstance(caught, type) and issubclass(caught, PaxosError)
        if not is_ours or source.is_shadowed(handler.type):
            source.refuse(handler, "catches an exception that is not one of the library's")


def _check_steps(kind: type, real: type) -> None:
    """Refuse a public method that no step calls."""
    for name in dir(kind):
        is_public_code = not name.startswith("_") and _is_code(getattr(kind, name))
        if is_public_code and f"{real.__name__}.{name}" not in STEPS:
            raise NotModeledError(
                f"no step calls {kind.__name__}.{name}. If it is a helper, rename it to _{name}"
            )


def _own_attributes(kind: type, real: type) -> Iterator[tuple[str, object]]:
    """Yield what a class and its bases define in addition to the library's class."""
    for base in kind.__mro__:
        if base not in real.__mro__:
            yield from vars(base).items()


def _check_fields(kind: Any, modeled: tuple[str, ...]) -> None:
    if issubclass(kind, Immutable):
        names = list(kind.__struct_fields__)
    else:
        names = [field.name for field in dataclasses.fields(kind)]
    for name in names:
        if name not in modeled:
            raise NotModeledError(f"the field {kind.__name__}.{name} is not modeled")


def _is_exception(found: object) -> bool:
    """Whether this is an exception class of Python or of the library, and not `SystemExit`."""
    if not isinstance(found, type) or not issubclass(found, Exception):
        return False
    return found.__module__ in ("builtins", PaxosError.__module__)


def _is_code(attribute: object) -> bool:
    return callable(attribute) or isinstance(attribute, classmethod | property)


def _is_special(name: str) -> bool:
    return name.startswith("__") and name.endswith("__")


class _Source:
    """The syntax tree of a function, and the outside objects that its names refer to."""

    def __init__(self, function: FunctionType) -> None:
        """Find the function's syntax tree, and the objects that its nonlocal names refer to."""
        self.function = function
        code = function.__code__
        linecache.checkcache(code.co_filename)
        text = "".join(linecache.getlines(code.co_filename))
        # Functions are identified by name and first line. Two lambdas on one line are ambiguous.
        bodies = _functions_in(text).get((code.co_name, code.co_firstlineno), [])
        if len(bodies) != 1:
            raise NotModeledError(f"the source of {function.__qualname__} cannot be found")
        self.body = bodies[0]

        self._outside: dict[str, object] = {}  # the globals, builtins and closure variables in use
        self._locals: set[str] = set()
        namespace = vars(builtins) | function.__globals__
        for block in _code_blocks(code):
            self._locals.update(block.co_varnames, block.co_cellvars)
            for instruction in dis.get_instructions(block):
                if instruction.opname == "LOAD_GLOBAL":
                    name = instruction.argval
                    self._outside[name] = namespace.get(name, _UNKNOWN)
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            self._outside[name] = cell.cell_contents

        # Python renames `__private` names, so the bytecode may use a name that the source lacks.
        nodes = [node for statement in self.body for node in ast.walk(statement)]
        names_in_source = {node.id for node in nodes if isinstance(node, ast.Name)}
        # `__class__` is harmless: the compiler adds it for `super()`.
        mangled = self._outside.keys() - names_in_source - {"__class__"}
        if mangled:
            name = min(mangled)
            raise NotModeledError(f"{function.__qualname__} uses {name}, which its source hides")

    def resolve(self, node: ast.AST) -> object:
        """Return the outside object that a name may refer to, also through modules and enums."""
        if isinstance(node, ast.Name):
            return self._outside.get(node.id, _UNKNOWN)
        if isinstance(node, ast.Attribute):
            owner = self.resolve(node.value)
            if isinstance(owner, ModuleType | enum.EnumType):
                return getattr(owner, node.attr, _UNKNOWN)
        return _UNKNOWN

    def calls(self, node: ast.AST, *functions: object) -> bool:
        """Whether an expression is a call of one of these functions."""
        if not isinstance(node, ast.Call) or self.is_shadowed(node.func):
            return False
        return any(self.resolve(node.func) is function for function in functions)

    def is_shadowed(self, node: ast.AST | None) -> bool:
        """Whether a name could also refer to a local variable."""
        while isinstance(node, ast.Attribute):
            node = node.value
        return isinstance(node, ast.Name) and node.id in self._locals

    def is_marker(self, node: ast.AST) -> bool:
        """Whether an expression always stands for a marker or a phase, which are never symbols."""
        return type(self.resolve(node)) in (Absent, Phase) and not self.is_shadowed(node)

    def place(self, node: ast.AST) -> str:
        """Describe where a node is."""
        return f"({self.function.__code__.co_filename}:{getattr(node, 'lineno', 0)})"

    def refuse(self, node: ast.AST, reason: str) -> NoReturn:
        """Raise `NotModeledError` for a node."""
        raise NotModeledError(f"{self.function.__qualname__} {reason} {self.place(node)}")


@cache
def _functions_in(text: str) -> dict[tuple[str, int], list[list[ast.AST]]]:
    """Return the bodies of a module's functions, by name and first line."""
    bodies: dict[tuple[str, int], list[list[ast.AST]]] = {}
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Lambda):
            bodies.setdefault(("<lambda>", node.lineno), []).append([node.body])
        elif isinstance(node, ast.FunctionDef):
            first_line = min([node.lineno, *(it.lineno for it in node.decorator_list)])
            bodies.setdefault((node.name, first_line), []).append([*node.body])
    return bodies


def _code_blocks(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _code_blocks(constant)
