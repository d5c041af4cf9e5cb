"""The interface to the Z3 solver."""

import importlib
from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager
from typing import Any

from paxos.errors import MisuseError
from paxos.proof.induction.formulas import Term, sort_of, variables_in
from paxos.proof.induction.state import Relation

MAX_TIMEOUT_MILLISECONDS = 2**31


class UndecidedError(Exception):
    """The solver has given no definite answer."""


class Solver:
    """A set of assumptions, about which the solver answers questions."""

    def __init__(self, relations: Iterable[Relation], timeout: float) -> None:
        """Start Z3, and declare the relations. `timeout` limits each query, in seconds.

        Raises:
            MisuseError: Z3 is not installed.
        """
        try:
            self._z3: Any = importlib.import_module("z3")
        except ImportError as error:
            remedy = "pip install 'plain-paxos[prove]'"
            raise MisuseError(f"the proof needs the z3-solver package: {remedy}") from error
        self._context = self._z3.Context()
        self._declared: set[Term] = set()
        milliseconds = min(max(1, round(timeout * 1000)), MAX_TIMEOUT_MILLISECONDS)
        self._run("(set-option :produce-unsat-cores true)")
        self._run(f"(set-option :timeout {milliseconds})")
        for relation in relations:
            # A relation is a function that says whether it contains a row of `width` integers.
            self._run(f"(declare-fun {relation.name} ({'Int ' * relation.width}) Bool)")

    def assume(self, fact: Term) -> None:
        """Add an assumption."""
        self._declare(fact)
        self._run(f"(assert {fact})")

    @contextmanager
    def scope(self) -> Generator[None]:
        """Drop the assumptions that were added in the `with` block when it ends."""
        declared = set(self._declared)
        self._run("(push)")
        try:
            yield
        finally:
            self._run("(pop)")
            self._declared = declared

    def is_satisfiable(self, flags: Sequence[Term] = ()) -> bool:
        """Whether all assumptions can hold while these flags are true.

        Raises:
            UndecidedError: The solver has timed out or given up.
        """
        answer = self._run(f"(check-sat-assuming ({' '.join(flags)}))")
        if answer not in ("sat", "unsat"):
            reason = self._run("(get-info :reason-unknown)")
            raise UndecidedError(reason.removeprefix("(:reason-unknown ").strip('()"'))
        return answer == "sat"

    def conflicting_flags(self) -> list[Term]:
        """After a negative answer, return some of its flags that cannot all be true."""
        return variables_in(self._run("(get-unsat-core)"))

    def evaluate(self, term: Term) -> int:
        """After a positive answer, return a term's value in the solution. True is 1."""
        self._declare(term)
        text = self._run(f"(eval {term} :completion true)")
        if text in ("true", "false"):
            return int(text == "true")
        return int(text.strip("()").replace(" ", ""))

    @property
    def variables(self) -> list[Term]:
        """All variables that were mentioned so far."""
        return sorted(self._declared)

    def _declare(self, term: Term) -> None:
        for name in variables_in(term):
            if name not in self._declared:
                self._declared.add(name)
                self._run(f"(declare-const {name} {sort_of(name)})")

    def _run(self, command: str) -> str:
        try:
            output: str = self._z3.Z3_eval_smtlib2_string(self._context.ref(), command)
        except self._z3.Z3Exception as error:
            raise UndecidedError(str(error)) from error
        if "(error" in output:
            raise UndecidedError(output.strip())
        return output.strip()
