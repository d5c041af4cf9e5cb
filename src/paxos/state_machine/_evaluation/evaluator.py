"""Runs the commands and queries of a class on a tree, without changing the tree."""

from collections.abc import Callable, Iterator
from copy import deepcopy
from sys import getrefcount
from typing import Any, Final, NamedTuple

from paxos.errors import MisuseError
from paxos.state_machine._classes.calls import decode_call, encode_result
from paxos.state_machine._classes.methods import AnyMethod, traits_of
from paxos.state_machine._errors import CommandError
from paxos.state_machine._evaluation.blueprint import IN_COMMAND, Blueprint
from paxos.state_machine._evaluation.call import Call, Context, NeedsViews, Plan
from paxos.state_machine._evaluation.contents import without_views
from paxos.state_machine._evaluation.kept import Before, Kept, check_unchanged
from paxos.state_machine._evaluation.layout import Layout
from paxos.state_machine._evaluation.records import ORIGINS, check_unknown_fields
from paxos.state_machine._evaluation.schema import SCHEMA, SchemaError
from paxos.state_machine._evaluation.shapes import Seen, Shape, View, encode
from paxos.state_machine._evaluation.writing import Changes
from paxos.state_machine._tree.changes import SET
from paxos.state_machine._tree.nodes import LEAF_BYTES, NIL, Path, Root
from paxos.state_machine._typed.effects import Effect
from paxos.state_machine._typed.running import RUNNING

__all__ = ["MAX_CHANGE_BYTES", "Context", "Evaluation", "Evaluator", "SchemaError"]

MAX_CHANGE_BYTES: Final = 32 << 20
"""The size limit for the encoded changes, timers and jobs of one command."""

PLAN_CALLS: Final = 100
"""For how many calls a method gets real containers, once it has needed them."""

_USUAL: Final = Plan()


class Evaluation(NamedTuple):
    """What a command did."""

    changes: bytes = b""
    """For `Tree.apply`, or empty if there are none."""

    result: bytes = b""

    error: BaseException | None = None
    """With an error, there are no changes or effects, unless the command has `atomic=False`."""

    effects: tuple[Effect, ...] = ()
    """Its timers and jobs, in order."""

    growth: int = 0
    """The net number of bytes that it adds to the attributes."""

    may_exceed: bool = False
    """Whether it has `adds_data=False`."""


type Body[R] = Callable[[Call, Any], R]
"""Runs on a call and its instance."""


class Evaluator:
    """One thread's access to a user's class."""

    def __init__(self, blueprint: Blueprint, leaf_bytes: int = LEAF_BYTES) -> None:
        self._blueprint = blueprint
        self._leaf_bytes = leaf_bytes
        self._layout: Layout | None = None
        self._kept = Kept()
        self._plans: dict[object, tuple[Plan, int]] = {}
        """For each method that needs an unusual plan, that plan and its remaining calls."""

    def check(self, root: Root) -> None:
        """Raise `SchemaError` if this code conflicts with the stored schema."""
        self._layout_for(root).additions(root, self._leaf_bytes)

    def prepare(self, root: Root, context: Context) -> Evaluation:
        """Return only what this code adds to the state: its schema, and initial values."""
        return self._evaluate(root, context, None, lambda _: NIL)

    def new_cluster(self, root: Root, position: int, context: Context) -> Evaluation:
        """Run `on_new_cluster`."""

        def run(machine: Any) -> bytes:
            machine.on_new_cluster(position)
            return NIL

        return self._evaluate(root, context, None, run)

    def command(self, root: Root, payload: bytes, context: Context) -> Evaluation:
        """Run a command. This raises nothing, not even a `BaseException`."""
        try:
            method, run = self._decode("command", payload, context)
        except BaseException as error:  # noqa: BLE001 - the caller sorts them out
            return Evaluation(error=error)
        return self._evaluate(root, context, method, run)

    def query(
        self, root: Root, payload: bytes, context: Context, reads: set[Path] | None = None
    ) -> bytes:
        """Run a query, and add the paths that it reads to `reads`. Raises what the query raises."""
        method, run = self._decode("query", payload, context)
        return self._read(root, context, method, run, reads)

    def read(self, root: Root, function: Callable[[Any], Any], context: Context) -> Any:
        """Call a function with an instance. Its changes are dropped, and its result has no view."""

        def run(machine: Any) -> Any:
            result = function(machine)
            return deepcopy(machine) if result is machine else without_views(result)

        return self._read(root, context, None, run, None)

    def _decode(
        self, kind: str, payload: bytes, context: Context
    ) -> tuple[AnyMethod, Callable[[Any], bytes]]:
        """Return the method, and a function that runs it, and returns its encoded result."""
        cls = self._blueprint.cls
        method, *unused = decode_call(cls, kind, payload, context.active_version)

        def run(machine: Any) -> bytes:
            if not unused:  # an earlier run may have changed the arguments
                unused.append(decode_call(cls, kind, payload, context.active_version)[1])
            result = method.function(machine, **unused.pop())
            call = machine.__dict__[RUNNING]
            if result is None or not call.views:
                return encode_result(method, result)
            return _encode_with_views(method, result, call)

        return method, run

    def _layout_for(self, root: Root) -> Layout:
        layout = self._layout
        if layout is None or layout.stored != root.get(SCHEMA):
            layout = self._layout = self._blueprint.layout(root)
            self._plans = {}
        return layout

    def _read[R](
        self,
        root: Root,
        context: Context,
        method: object,
        run: Callable[[Any], R],
        reads: set[Path] | None,
    ) -> R:
        layout = self._layout_for(root)
        additions = layout.additions(root, self._leaf_bytes)
        complete = root | additions if additions else root
        if reads is not None:
            reads.add((SCHEMA,))

        def attempt(plan: Plan) -> tuple[Call, Body[R]]:
            call = Call(complete, layout.attributes, context, plan, layout.cache, reads)
            return call, lambda _, machine: run(machine)

        return self._run(method, context, attempt)

    def _evaluate(
        self, root: Root, context: Context, method: AnyMethod | None, run: Callable[[Any], bytes]
    ) -> Evaluation:
        seen: Seen = {}
        try:
            layout = self._layout_for(root)
            additions = layout.additions(root, self._leaf_bytes)
            complete = root | additions if additions else root
            before = self._kept.before_command() if self._kept.objects else []

            def body(call: Call, machine: Any) -> Evaluation:
                return self._commit(call, machine, method, run, additions, seen, before)

            def attempt(plan: Plan) -> tuple[Call, Body[Evaluation]]:
                seen.clear()
                return Call(complete, layout.attributes, context, plan), body

            if layout.needs_origins or self._blueprint.others:
                with ORIGINS.set({}), IN_COMMAND.set(True):
                    evaluation = self._run(method, context, attempt)
            else:
                evaluation = self._run(method, context, attempt)
        except BaseException as error:  # noqa: BLE001 - the caller sorts them out
            return Evaluation(error=error)
        self._kept.add(seen)
        return evaluation

    def _run[R](
        self, method: object, context: Context, attempt: Callable[[Plan], tuple[Call, Body[R]]]
    ) -> R:
        """Run with views. If code refuses one, run again with a real container, and remember."""
        first = plan = self._plan_for(method) if self._plans else _USUAL
        while True:
            call, body = attempt(plan)
            machine = object.__new__(self._blueprint.running_class)
            state = machine.__dict__
            state[RUNNING] = call
            state["active_version"] = context.active_version
            try:
                result = body(call, machine)
                refused = call.refused
                if not refused:
                    if plan is not first and method is not None:
                        self._plans[method] = plan, PLAN_CALLS
                    return result
            except NeedsViews:
                plan = plan._replace(prefers_views=True)
                continue
            except Exception as error:
                refused = call.refused or _suspects(error, call)
                if not refused:
                    _remove_views(error)
                    raise
            finally:
                call.close()
                state.clear()
                if getrefcount(machine) > _UNUSED:
                    object.__setattr__(machine, "__class__", self._blueprint.ended_class)
            plan = plan._replace(real=plan.real | refused)

    def _plan_for(self, method: object) -> Plan:
        plan, calls = self._plans.pop(method, (_USUAL, 0))
        if calls:
            self._plans[method] = plan, calls - 1
        return plan

    def _commit(
        self,
        call: Call,
        machine: Any,
        method: AnyMethod | None,
        run: Callable[[Any], bytes],
        additions: Root,
        seen: Seen,
        before: Before,
    ) -> Evaluation:
        """Run a command, and find its changes."""
        traits = None if method is None else traits_of(method)
        origins = ORIGINS.get()
        if origins:
            origins.clear()
        result = b""
        error = None
        try:
            result = run(machine)
        except CommandError as raised:
            if traits is None or traits.is_atomic is not False or _suspects(raised, call):
                raise
            _remove_views(raised)
            error = raised
        touched = self._touched(call, machine.__dict__)
        for shape, _, value in touched:
            shape.inspect(value, seen)
        if origins:
            check_unknown_fields(origins, seen)
        if before:
            check_unchanged(before, seen)
        changes = Changes(self._leaf_bytes)
        for key, node in additions.items():
            changes.found.append((SET, (key,), node))
        for shape, path, value in touched:
            changes.write(shape, call.root[path[0]], value, path)
        data = encode(changes.found) if changes.found else b""
        if call.effects or len(data) > MAX_CHANGE_BYTES:
            _check_size(data, call.effects)
        may_exceed = traits is not None and traits.adds_data is False
        return Evaluation(data, result, error, tuple(call.effects), changes.growth, may_exceed)

    def _touched(self, call: Call, state: dict[str, Any]) -> list[tuple[Shape, Any, Any]]:
        """Return the shape, path and value of each attribute that a command has used."""
        touched: list[tuple[Shape, Any, Any]] = []
        for name, value in state.items():
            if name in call.attributes:
                touched.append((*call.attributes[name], value))
            elif name not in self._blueprint.transient:
                self._check_other(name, value)
        return touched

    def _check_other(self, name: str, value: object) -> None:
        others = self._blueprint.others
        if name not in others or others[name] is not value:
            raise MisuseError(
                f"{self._blueprint.cls.__name__}.{name} is not state, so its new value would be "
                f"lost: annotate it in the class, as in `{name}: int = 0`"
            )


def _count_of_unused() -> int:
    machine = object()
    return getrefcount(machine)


_UNUSED: Final = _count_of_unused()


def _encode_with_views(method: AnyMethod, result: Any, call: Call) -> bytes:
    """Search a result for views only if it needs that, because most have none."""
    refused = set(call.refused)
    try:
        return encode_result(method, result.copy() if isinstance(result, View) else result)
    except MisuseError:
        return encode_result(method, without_views(result))
    finally:
        call.refused = refused


def _check_size(changes: bytes, effects: list[Effect]) -> None:
    parts = [part for effect in effects for part in effect if isinstance(part, bytes)]
    size = len(changes) + sum(map(len, parts))
    if size > MAX_CHANGE_BYTES:
        raise MisuseError(
            f"this command changes {size / (1 << 20):.1f} MiB, but the limit is "
            f"{MAX_CHANGE_BYTES >> 20} MiB: divide the work among several commands"
        )


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    visited: set[int] = set()
    while error is not None and id(error) not in visited:
        visited.add(id(error))
        yield error
        error = error.__cause__ or error.__context__


def _suspects(error: BaseException, call: Call) -> set[Shape]:
    """Return the shape of the latest view that may have caused this error, if there is one."""
    if not call.views:
        return set()
    refused = set(call.refused)
    for cause in _chain(error):
        text = _text_of(cause)
        call.refused = set(refused)  # printing a view in the error is no reason to run again
        for view in reversed(call.views):
            name = type(view).__name__ if "View" in text else view.__class__.__name__
            if name in text and (isinstance(cause, TypeError) or "View" in name):
                return {view._shape}
    return set()


def _text_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - the user's `__str__` can raise anything
        return ""


def _remove_views(error: BaseException) -> None:
    """Let an error outlive its call."""
    for cause in _chain(error):
        cause.args = without_views(cause.args)
        vars(cause).update(without_views(vars(cause)))
