"""Runs the commands and queries of a class on a tree, without changing the tree."""

from collections.abc import Callable
from contextvars import Context as Variables
from decimal import setcontext
from functools import partial
from sys import getrefcount
from typing import Any, Final, cast

from msgspec import Struct

from paxos.codec._decision import MAX_VALUE_BYTES
from paxos.errors import MisuseError
from paxos.state_machine._declarations.base import StateMachine
from paxos.state_machine._declarations.effects import Effect
from paxos.state_machine._declarations.running import RUNNING
from paxos.state_machine._errors import CommandError
from paxos.state_machine._evaluation.blueprint import IN_COMMAND, Blueprint
from paxos.state_machine._evaluation.class_attributes import ClassAttributes
from paxos.state_machine._evaluation.composites import ORIGINS, Decoded, check_unknown_fields
from paxos.state_machine._evaluation.execution import Context, Execution, NeedsViews, Plan
from paxos.state_machine._evaluation.instances import cannot_delete
from paxos.state_machine._evaluation.kept import QuerySample, check_unchanged, collect
from paxos.state_machine._evaluation.layout import Layout
from paxos.state_machine._evaluation.limits import (
    MAX_CHANGE_BYTES,
    free_if_out_of_memory,
    too_many_changes,
)
from paxos.state_machine._evaluation.queries import CountedQuery, Query, SearchedQuery
from paxos.state_machine._evaluation.refusals import remove_views, suspects
from paxos.state_machine._evaluation.schema import SCHEMA, SchemaError
from paxos.state_machine._evaluation.shapes import Seen, encode
from paxos.state_machine._evaluation.tasks import Function, Invocation, Task
from paxos.state_machine._evaluation.writing import TreeChanges
from paxos.state_machine._tree.changes import SET
from paxos.state_machine._tree.nodes import LEAF_BYTES, NIL, Path, Root

__all__ = ["Context", "Evaluation", "Evaluator", "SchemaError"]

PLAN_CALLS: Final = 100
"""For how many calls a method gets real containers, once it has needed them."""

_USUAL: Final = Plan()
_new: Final = cast("Callable[[type], Any]", object.__new__)
_assign: Final = object.__setattr__
_vars_of: Final = vars(StateMachine)["__dict__"].__get__
"""Like `stored_vars`, but in C."""


class Evaluation(Struct, frozen=True):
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

    adds_data: bool | None = None
    """The option of its `@command`."""

    is_undone: bool = True


class Evaluator:
    """One thread's access to a user's class."""

    def __init__(self, blueprint: Blueprint, leaf_bytes: int = LEAF_BYTES) -> None:
        self._blueprint = blueprint
        self._cls = blueprint.cls
        self._has_others = bool(blueprint.others)
        self.new_decimal_context = blueprint.decimal_context.copy
        self._leaf_bytes = leaf_bytes
        self._layout: Layout | None = None
        self._kept_by_commands = blueprint.kept_by_commands
        self._kept_by_queries = blueprint.kept_by_queries
        self._sample = QuerySample(is_thorough=self._kept_by_queries.is_thorough)
        self._class_attributes: ClassAttributes | None = None
        self._plans: dict[object, tuple[Plan, int]] = {}
        """For each method that needs an unusual plan, that plan and its remaining calls."""

    def check(self, root: Root) -> None:
        """Raise `SchemaError` if this code conflicts with the stored schema."""
        self._blueprint.layout(root).additions(root, self._leaf_bytes)

    def prepare(self, root: Root, context: Context) -> Evaluation:
        """Return only what this code adds to the state: its schema, and initial values."""
        return self.evaluate(root, context, Function(lambda _: NIL))

    def new_cluster(self, root: Root, position: int, context: Context) -> Evaluation:
        """Run `on_new_cluster`."""

        def run(machine: Any) -> bytes:
            machine.on_new_cluster(position)
            return NIL

        return self.evaluate(root, context, Function(run))

    def evaluate(self, root: Root, context: Context, task: Function) -> Evaluation:
        """Run a function of the instance like a command."""
        try:
            run = Variables().run
            run(setcontext, self.new_decimal_context())
            return run(self.run_command, root, context, task)
        except BaseException as error:  # noqa: BLE001 - the caller sorts them out
            return Evaluation(error=error)

    def command(self, root: Root, payload: bytes, context: Context) -> Evaluation:
        """Run a command. This raises nothing, not even a `BaseException`."""
        try:
            run = Variables().run  # decoding an argument runs its `__post_init__`
            run(setcontext, self.new_decimal_context())
            task = run(Invocation, self._cls, "command", payload, context.active_version)
            return run(self.run_command, root, context, task)
        except BaseException as error:  # noqa: BLE001 - the caller sorts them out
            return Evaluation(error=error)

    def query(
        self, root: Root, payload: bytes, context: Context, reads: set[Path] | None = None
    ) -> bytes:
        """Run a query, and add the paths that it reads to `reads`. Raises what the query raises."""
        run = Variables().run
        run(setcontext, self.new_decimal_context())
        task = run(Query, self._cls, "query", payload, context.active_version)
        if reads is not None:
            reads.add((SCHEMA,))
        if context.rows is None:
            return run(self.run_query, root, context, task, reads)
        query: Callable[[], bytes] = partial(self.run_query, root, context, task, reads)
        return context.rows.read(partial(run, query))

    def run_query(
        self, root: Root, context: Context, query: Query, reads: set[Path] | None
    ) -> bytes:
        """Run a decoded query. Call this in a new context that has only a `decimal` context."""
        if self._sample.is_due(query.method):
            result = self._run_and_search(root, context, query, reads)
        else:
            result = self._run(root, context, query, None, reads)
        if query.grown:
            self._run(root, context, CountedQuery(query), None, None)
        return result

    def _run_and_search(
        self, root: Root, context: Context, query: Query, reads: set[Path] | None
    ) -> bytes:
        """Run a query, and let later commands compare the objects that it keeps, as in a cache."""
        kept = self._kept_by_queries
        task = SearchedQuery(query, kept.max_objects)
        try:
            result: bytes = self._run(root, context, task, None, reads)
        except Exception:
            kept.add_later(task.seen)
            raise
        objects = len(task.seen)
        self._sample.record(query.method, objects, has_kept=kept.add(task.seen))
        return result

    def read(self, root: Root, function: Callable[[Any], Any], context: Context) -> Any:
        """Call a function with an instance. Its changes are dropped, and its result has no view."""
        task = Function(function)
        run = partial(self._run, root, context, task, None, None)
        return run() if context.rows is None else context.rows.read(run, is_limited=False)

    def run_command(self, root: Root, context: Context, task: Task) -> Evaluation:
        """Run a decoded command, and raise what undoes it. Call this like `run_query`."""
        if self._has_others:
            IN_COMMAND.set(True)
        class_attributes = self._class_attributes or self._watch_classes(root)
        if not class_attributes.are_unchanged():
            class_attributes.accept()
        seen: Seen = {}
        try:
            evaluation: Evaluation = self._run(root, context, task, seen, None)
        except BaseException:
            if not class_attributes.are_unchanged():
                class_attributes.undo()
            raise
        if seen:
            self._kept_by_commands.add(seen)
        if not class_attributes.are_unchanged() and (refusal := class_attributes.undo()):
            raise refusal
        if len(evaluation.result) > MAX_VALUE_BYTES:
            raise _too_large(evaluation.result)
        return evaluation

    def _watch_classes(self, root: Root) -> ClassAttributes:
        blueprint = self._blueprint
        composites = [*blueprint.layout(root).composite_classes, *blueprint.composites_in_calls]
        self._class_attributes = ClassAttributes(
            [blueprint.cls, blueprint.running_class, *composites]
        )
        return self._class_attributes

    def _new_layout(self, root: Root) -> Layout:
        self._layout = self._blueprint.layout(root)
        self._plans = {}
        return self._layout

    def _run(
        self,
        root: Root,
        context: Context,
        task: Task,
        seen: Seen | None,
        reads: set[Path] | None,
        plan: Plan = _USUAL,
    ) -> Any:
        """Run with views. If code refuses one, run again with a real container, and remember.

        Only a command has `seen`. It gets an `Evaluation`, and any other task just its result.
        """
        layout = self._layout
        if layout is None or layout.stored != root.get(SCHEMA):
            layout = self._new_layout(root)
        additions = layout.additions(root, self._leaf_bytes)
        if layout.has_new_handles and context.names_in_force:
            additions[SCHEMA] = layout.schema_with_handles(context.names_in_force)
        cache = self._blueprint.cache if seen is None else None
        if self._plans and plan is _USUAL:
            plan = self._plan_for(task.method)
        call = Execution(
            root | additions if additions else root, layout, context, plan, cache, reads
        )
        machine = _new(self._blueprint.running_class)
        call.state = _vars_of(machine)
        _assign(machine, RUNNING, call)
        try:
            if seen is None:
                result = task.run(call, machine)
            else:
                result = self._commit(task, call, machine, additions, seen)
        except (Exception, NeedsViews) as error:
            if self._is_final(error, call):
                raise
        else:
            if not call.refused and not call.needs_views:
                return result
        finally:
            call.close()
            if getrefcount(machine) > _UNUSED:
                call.state.clear()
                _assign(machine, RUNNING, None)
                _assign(machine, "__class__", self._blueprint.ended_class)
        again = partial(self._run, root, context, task, seen, reads, self._next_plan(task, call))
        del call, machine  # they may hold a copy of a large container
        is_read = seen is None and task.method is None  # it uses the variables of its caller
        return again() if is_read else self._new_variables().run(again)

    def _new_variables(self) -> Variables:
        """Return the context variables as the call began, because a run may have changed them."""
        variables = Variables()
        variables.run(setcontext, self.new_decimal_context())
        variables.run(IN_COMMAND.set, IN_COMMAND.get())
        return variables

    def _next_plan(self, task: Task, call: Execution) -> Plan:
        plan = call.next_plan()
        if task.method is not None:
            self._plans[task.method] = plan, PLAN_CALLS
        return plan

    def _is_final(self, error: BaseException, call: Execution) -> bool:
        """Handle the error of a run. Return whether other containers would not prevent it."""
        if free_if_out_of_memory(error):
            return True
        call.refused = call.refused or suspects(error, call)
        if call.is_command:
            self._keep_discarded(call)
        if call.refused or call.needs_views:
            return False
        remove_views(error, call)
        return True

    def _keep_discarded(self, call: Execution) -> None:
        """The user's code can also keep the objects of a run that has failed."""
        seen: Seen = {}
        collect(call, seen)
        self._kept_by_commands.add_later(seen)

    def _plan_for(self, method: object) -> Plan:
        plan, calls = self._plans.pop(method, (_USUAL, 0))
        if not calls:
            return _USUAL
        self._plans[method] = plan, calls - 1
        return plan

    def _commit(
        self, task: Task, call: Execution, machine: Any, additions: Root, seen: Seen
    ) -> Evaluation:
        """Run a command, and find its changes."""
        seen.clear()
        before = self._kept_by_commands.before_command() if self._kept_by_commands.objects else None
        if self._kept_by_queries.objects:
            before = (before or []) + self._kept_by_queries.before_command()
        origins = _new_origins() if call.layout.needs_origins else None
        result = b""
        error = None
        try:
            result = task.run(call, machine)
        except CommandError as raised:
            if task.traits.is_atomic is not False or suspects(raised, call):
                raise
            remove_views(raised, call)
            error = raised
        touched = self._inspect(call, seen)
        if origins:
            check_unknown_fields(origins, seen)
        if before:
            check_unchanged(before, seen)
        changes = TreeChanges(self._leaf_bytes)
        if additions:
            changes.found += [(SET, (key,), node) for key, node in additions.items()]
        for (shape, path), value in touched:
            changes.write(shape, call.root[path[0]], value, path)
        data = encode(changes.found) if changes.found else b""
        if len(data) + call.effect_bytes > MAX_CHANGE_BYTES:
            raise too_many_changes()
        if origins:
            origins.clear()  # or its composites would count as kept
        effects = tuple(call.effects)
        adds_data = task.traits.adds_data
        return Evaluation(data, result, error, effects, changes.growth, adds_data, is_undone=False)

    def _inspect(self, call: Execution, seen: Seen) -> list[tuple[Any, Any]]:
        """Return the shape and path, and the value, of each attribute that a command has used."""
        touched: list[tuple[Any, Any]] = []
        if call.has_shown_vars:
            deleted = self._blueprint.initial.keys() - call.state.keys()
            if deleted:
                raise cannot_delete(min(deleted))
        for name, value in call.state.items():
            attribute = call.layout.attributes.get(name)
            if attribute is not None:
                attribute[0].inspect(value, seen)
                touched.append((attribute, value))
            elif name in self._blueprint.cached_properties:
                continue
            elif name not in self._blueprint.others or self._blueprint.others[name] is not value:
                raise MisuseError(
                    f"{self._cls.__name__}.{name} is not state, so its new value would be "
                    f"lost: annotate it in the class, as in `{name}: int = 0`"
                )
        return touched


def _new_origins() -> dict[int, Decoded]:
    origins: dict[int, Decoded] = {}
    ORIGINS.set(origins)
    return origins


def _too_large(result: bytes) -> MisuseError:
    return MisuseError(
        f"the result has {len(result)} bytes, but the limit is {MAX_VALUE_BYTES}, so the command "
        "was undone: return less, and read the rest in pages with a query"
    )


def _references_of_a_local() -> int:
    unused = object()
    return getrefcount(unused)


_UNUSED: Final = _references_of_a_local()
