"""The application's own functions, aggregates and collations on one connection.

They belong to one call. But replacing a function makes SQLite compile all statements again, so
each name gets one permanent stand-in, which looks up the function of the running call.
"""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from enum import StrEnum
from functools import cache, partial
from typing import Any, Final, NamedTuple, NoReturn

from paxos.errors import MisuseError
from paxos.sqlite._language.rules import CHECKED_FUNCTIONS
from paxos.sqlite._language.sql import folded, routines_in
from paxos.sqlite._steps.inputs import Inputs, MissingInputError, RecordedInputs

MAX_ROUTINES: Final = 1000
"""How many names a connection can have stand-ins for."""

_POLYFILLS: Final = frozenset(
    {"acos", "asin", "atan", "atan2", "ceil", "ceiling", "cos", "degrees", "exp", "floor", "ln"}
    | {"log", "mod", "pi", "pow", "power", "radians", "sign", "sin", "sqrt", "tan"}
    | {"any_value", "cot", "lpad", "md5", "regexp", "repeat", "reverse", "rpad", "sha1", "sha256"}
    | {"stddev_pop", "stddev_samp", "var_pop", "var_samp"}
)
"""ORMs define these, which some builds of SQLite have. A built-in one then stays in force."""

_COLLATIONS: Final = frozenset({"binary", "nocase", "rtrim"})


class Form(StrEnum):
    """What a routine is."""

    FUNCTION = "function"
    AGGREGATE = "aggregate"
    COLLATION = "collation"


class Routine(NamedTuple):
    """The signature of something that the application has defined."""

    form: Form
    name: str
    arity: int

    @property
    def mention(self) -> str:
        """How `routines_in` reports a use."""
        return f"collate {self.name}" if self.form is Form.COLLATION else self.name


type Routines = dict[Routine, Callable[..., Any]]


@cache
def _built_in() -> frozenset[str]:
    with closing(sqlite3.Connection(":memory:")) as connection:
        return frozenset(name for name, *_ in connection.execute("pragma function_list"))


@cache
def _is_reserved(name: str) -> bool:
    return name in _built_in() or name in CHECKED_FUNCTIONS or name.startswith("_paxos")


class Functions:
    """Connects SQLite's callbacks to the running call."""

    def __init__(self, connection: sqlite3.Connection, builtin: Callable[..., object]) -> None:
        """`builtin(name, *arguments)` calls a function of SQLite."""
        self.routines: Routines = {}
        """Those of the running call."""

        self.inputs: Inputs | None = None
        """Those of the running statement, unless it belongs to a query."""

        self.mentions = set[str]()
        """The `mention` of each stand-in."""

        self.is_calling = False
        """Whether one of the application's functions is running."""

        self.error: Exception | None = None
        """Why a stand-in had no result. `sqlite3` replaces an exception with its own."""

        self._connection = connection
        self._builtin = builtin
        self._installed = set[Routine]()

    def reset(self) -> None:
        """Forget the running call."""
        self.routines = {}
        self.inputs = None
        self.is_calling = False
        self.error = None

    def define(self, routine: Routine, target: Callable[..., Any] | None) -> None:
        """Let the running call use a routine, or with None, stop using it."""
        routine = routine._replace(name=folded(routine.name))
        if target is None:
            self.routines.pop(routine, None)
            return
        is_collation = routine.form is Form.COLLATION
        if routine.name in _COLLATIONS if is_collation else _is_reserved(routine.name):
            if routine.name in _POLYFILLS:
                return
            raise MisuseError(
                f"the {routine.form} {routine.name} is built in, and indexes may depend on it: "
                "give yours another name"
            )
        if len(self._installed) >= MAX_ROUTINES and routine not in self._installed:
            raise MisuseError(f"more than {MAX_ROUTINES} SQL functions are refused: reuse a name")
        self.install(routine)
        self.routines[routine] = target

    def install(self, routine: Routine) -> None:
        """Make sure that SQLite can compile a use of this routine."""
        if routine in self._installed:
            return
        form, name, arity = routine
        connection = self._connection
        if form is Form.FUNCTION:
            stand_in = partial(self._call_function, routine)
            # The flag affects query plans, so the application's does not count. A replay hides a
            # built-in function, which an index may call, only if the leader's SQLite lacks that.
            connection.create_function(name, arity, stand_in, deterministic=name in _built_in())
        elif form is Form.AGGREGATE:
            connection.create_aggregate(name, arity, partial(self._call, routine))
        else:
            connection.create_collation(name, partial(self._compare, routine))
        if form is not Form.COLLATION:  # one has replaced the other
            self._installed -= {Routine(it, name, arity) for it in (Form.FUNCTION, Form.AGGREGATE)}
        self._installed.add(routine)
        if form is Form.COLLATION or name not in _built_in():
            self.mentions.add(routine.mention)

    def named_in(self, sql: str) -> list[Routine]:
        """Return the routines with a stand-in that a statement may use by itself."""
        mentions = self.mentions.intersection(routines_in(sql))
        return sorted(it for it in self._installed if it.mention in mentions) if mentions else []

    def _call_function(self, routine: Routine, *arguments: object) -> Any:
        inputs = self.inputs
        name = routine.name
        is_built_in = name in _built_in()
        if is_built_in and not (isinstance(inputs, RecordedInputs) and inputs.has_function(name)):
            return self._builtin(name, *arguments)
        if inputs is None:
            return self._call(routine, *arguments)
        try:
            return inputs.result(name, arguments, partial(self._call, routine, *arguments))
        except MissingInputError as error:
            self.error = error
            raise
        except (OverflowError, MemoryError) as error:  # these would have other result codes
            raise ValueError(name) from error

    def _compare(self, routine: Routine, left: str, right: str) -> Any:
        """A collation cannot fail its statement, so the guard looks at `error` afterward."""
        try:
            return self._call(routine, left, right)
        except Exception as error:  # noqa: BLE001 - see above
            self.error = error
            return 0

    def _call(self, routine: Routine, *arguments: object) -> Any:
        target = self.routines.get(routine) or self._raise_undefined(routine)
        was_calling = self.is_calling
        inputs = self.inputs
        self.is_calling = True
        try:
            self.inputs = None if inputs is None else inputs.for_reads
            return target(*arguments)
        finally:
            self.inputs = inputs
            self.is_calling = was_calling

    def _raise_undefined(self, routine: Routine) -> NoReturn:
        form, name, _ = routine
        self.error = MisuseError(
            f"no such {form}: {name}. Call `create_{form}` in each command or query that uses it"
        )
        raise self.error
