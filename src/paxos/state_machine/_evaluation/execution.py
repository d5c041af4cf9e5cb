"""One run of a command or query. It never writes the tree, so dropping it undoes everything."""

from _thread import get_ident
from collections.abc import Callable, Hashable, Mapping
from contextlib import nullcontext
from datetime import datetime
from functools import partial
from typing import Any, Final

from msgspec import Struct

from paxos.errors import MisuseError
from paxos.state_machine._database.rows import Rows, effect_followers
from paxos.state_machine._declarations.effects import Effect
from paxos.state_machine._declarations.methods import traits_of
from paxos.state_machine._evaluation.cache import MIN_RUN, ScanCache
from paxos.state_machine._evaluation.composites import CompositeShape
from paxos.state_machine._evaluation.costs import report_decoding
from paxos.state_machine._evaluation.handled_errors import LISTENER
from paxos.state_machine._evaluation.layout import Layout
from paxos.state_machine._evaluation.limits import (
    MAX_CHANGE_BYTES,
    size_of_effect,
    too_many_changes,
)
from paxos.state_machine._evaluation.list_views import LIST_VIEWS
from paxos.state_machine._evaluation.map_views import MAP_VIEWS
from paxos.state_machine._evaluation.shapes import Shape
from paxos.state_machine._evaluation.undo import Undo
from paxos.state_machine._evaluation.views import BaseView
from paxos.state_machine._evaluation.without_views import without_views
from paxos.state_machine._levels import NEWEST_LEVEL
from paxos.state_machine._tree.nodes import (
    Node,
    Path,
    Root,
    are_leaves,
    entries_of,
    is_array,
    is_map,
    is_smaller,
    items_of,
    join,
)
from paxos.state_machine._tree.watches import CLOCK
from paxos.state_machine._types.codecs import INVALID

WHOLE_MODEL_BYTES: Final = 64 << 10
"""A smaller Pydantic model gets no views, because its serializer would warn about them."""

MAX_SAVED_ITEMS: Final = 20_000
"""If inner atomic calls copy more, the call starts again, with views that log their changes."""

_VIEWS: Final[dict[type, Any]] = LIST_VIEWS | MAP_VIEWS


class Context(Struct, frozen=True):
    """What a call sees of its node, besides the state."""

    active_version: int

    now: datetime
    """The result of `timers.now()`."""

    check_effect: Callable[[Effect], None]
    """Raises `MisuseError` if a timer or a job could not be applied."""

    rows: Rows | None = None
    """The database, if the class has one."""

    format_level: int = NEWEST_LEVEL
    """The level that the changes of a command may use."""

    names_in_force: Mapping[str, str] | None = None
    """Those of the `Timers` and `Outbox` attributes, if a command may add them to the schema."""


class Plan(Struct, frozen=True):
    """How a method's earlier runs say that its containers should be opened."""

    real: frozenset[Shape] = frozenset()
    """These are real containers, however large they are."""

    prefers_views: bool = False
    """Whether the others are views, however small they are."""


class NeedsViews(BaseException):
    """Ends a run that would spend quadratic time on saving real containers."""


class Execution:
    """Opens nodes as values, and keeps what the user's code has done besides changing them."""

    state: dict[str, Any]
    """What the instance holds: the attributes that the call has read or assigned."""

    # Few calls change these, so they are not set for each.

    opened: dict[str, tuple[Any, int]] | None = None
    """If a task asks for it, the value that each attribute had, and the length of that."""

    effect_bytes = 0
    """Includes those that were refused, so that catching that error does not hide it."""

    has_shown_vars = False
    needs_views = False
    undo: Undo | None = None

    def __init__(
        self,
        root: Root,
        layout: Layout,
        context: Context,
        plan: Plan,
        cache: ScanCache | None = None,
        reads: set[Path] | None = None,
    ) -> None:
        """Only a query has a `cache`. It may assume that frozen composites do not change."""
        self.root = root
        self.layout = layout
        self.reads = reads
        self.effects: list[Effect] = []
        self.views: Any = []
        self.refused: set[Shape] = set()
        """The shapes of the views that have fallen back."""

        self._context = context
        self._plan = plan
        self._cache = cache

    @property
    def is_command(self) -> bool:
        """Whether the changes of this run are meant to last."""
        return self._cache is None

    @property
    def is_query(self) -> bool:
        """Whether this is a query, as opposed to a command or to a function that reads."""
        return self.opened is not None and not self.is_command

    @property
    def active_version(self) -> int:
        """The version that the cluster has activated."""
        return self._context.active_version

    @property
    def format_level(self) -> int:
        """The level that the changes may use."""
        return self._context.format_level

    @property
    def rows(self) -> Rows | None:
        """The database, if the class has one."""
        return self._context.rows

    def open(self, shape: Shape, node: Any, path: Path) -> Any:
        """Return the value of a node: a view if it is a large container, or else a real object."""
        if type(node) is bytes:
            wants_views = shape.has_instant_keys or (self._plan.prefers_views and shape.has_view)
            if not wants_views or not (is_map(node) or is_array(node)):
                return self._decode(shape, node, path)
            if self.reads is not None:
                self.reads.add(path)
            node = entries_of(node) if is_map(node) else items_of(node)
        if self.reads is not None:
            self.reads.add((*path, None))
        member: Any = shape if shape.has_view else shape.of_node(node)
        if member.has_view and member.fits_view(node) and member not in self._plan.real:
            view = _VIEWS[member.kind](self, member, node, path)
            self.views.append(view)
            if self.views:  # a call that never ends keeps none
                LISTENER.calls[self] = get_ident()
                if LISTENER.tool is None:
                    LISTENER.start()
            return view
        if (
            isinstance(member, CompositeShape)
            and member.may_be(node)
            and not _stays_whole(member, node)
        ):
            return self._open_composite(member, node, path)
        if member not in self._plan.real:
            report_decoding(member, node)
        return self._decode(shape, join(node), path)

    def _decode(self, shape: Shape, data: bytes, path: Path) -> Any:
        if self.reads is not None:
            self.reads.add(path)
        try:
            return shape.decode(data)
        except INVALID as error:
            raise self.layout.failed_read(shape, error) from error

    def _open_composite(self, shape: CompositeShape, node: Node, path: Path) -> Any:
        if self.reads is not None:  # also the fields that are absent
            self.reads.update((*path, field.step, None) for field in shape.fields)
            if shape.description.is_positional:
                self.reads.add(path)
        try:
            return shape.open(node, lambda part, child, step: self.open(part, child, (*path, step)))
        except MisuseError:
            raise
        except INVALID as error:
            raise self.layout.failed_read(shape, error) from error

    def open_run(self, shape: Shape, nodes: list[Any], position: Hashable) -> list[Any] | None:
        """Return the values of many nodes, or None if each must be opened by itself.

        This is several times faster than `open` for each. Do not change the result.
        """
        if shape.has_instant_keys and shape.is_mutable:
            return None
        cache = None if len(nodes) < MIN_RUN else self._cache
        if cache is not None:
            known = cache.find(shape, position, nodes)
            if known is not None:
                return known
        try:
            if are_leaves(nodes):
                if cache is None:
                    return shape.decode_all(nodes)
                return cache.decode(shape, position, nodes)
            if shape.is_mutable and shape.has_containers:
                return None
            return shape.decode_all(list(map(join, nodes)))
        except INVALID as error:
            raise self.layout.failed_read(shape, error) from error

    def tracks(self, shape: Shape) -> bool:
        """Whether to keep a decoded value until the call ends: it may change, or meet `is`."""
        return shape.is_mutable or shape.has_composites

    def next_plan(self) -> Plan:
        """Return the plan for another run, which is needed after `refused` or `needs_views`."""
        return Plan(self._plan.real | self.refused, self._plan.prefers_views or self.needs_views)

    def close(self) -> None:
        """Make the views unusable, and break their reference cycles."""
        view: BaseView
        for view in self.views:
            view._end()  # pyright: ignore[reportPrivateUsage] - hidden from users
        if self.views and LISTENER.calls.pop(self, None) and not LISTENER.nodes:
            LISTENER.stop_if_unused()
        self.views = ()

    def call_inner(
        self, method: Any, machine: Any, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        """Call a command or query from another. If it has `atomic=True`, undo it by itself."""
        if method.kind == "command" and self.is_query:
            raise MisuseError(
                f"a query cannot call the command {method.name}, whose changes would be lost: "
                "mark the query with @command"
            )
        if not traits_of(method).is_atomic:
            return method.function(machine, *args, **kwargs)
        if self.undo is None:
            self.undo = Undo()
        # A class with a database has no attributes. Another run would repeat its SQL.
        can_use_views = self.layout.attributes and not self._plan.prefers_views
        if self.undo.saved_items > MAX_SAVED_ITEMS and can_use_views:
            self.needs_views = True  # in case the user's code catches this
            raise NeedsViews
        effects = len(self.effects)
        effect_bytes = self.effect_bytes
        rows = self._context.rows
        in_database = rows.savepoint() if rows is not None and self.is_command else nullcontext()
        try:
            with in_database, self.undo.savepoint((self.state, *args, *kwargs.values())):
                return method.function(machine, *args, **kwargs)
        except Exception:
            del self.effects[effects:]
            self.effect_bytes = effect_bytes
            raise

    def now(self) -> datetime:
        """Return the time for `timers.now()`."""
        if self.reads is not None:
            self.reads.add(CLOCK)
        return self._context.now

    def record(self, effect: Effect) -> None:
        """Make a timer or a job part of the command."""
        self._context.check_effect(effect)
        self.effect_bytes += size_of_effect(effect)
        if self.effect_bytes > MAX_CHANGE_BYTES:
            raise too_many_changes()
        for follow in effect_followers:
            follow(partial(self._withdraw_effects, len(self.effects)))
        self.effects.append(effect)

    def _withdraw_effects(self, first: int) -> None:
        self.effect_bytes -= sum(map(size_of_effect, self.effects[first:]))
        del self.effects[first:]

    def plain(self, value: Any) -> Any:
        """Return a value without views."""
        if not self.views:
            return value
        if value is not self.views[0]:
            return without_views(value)
        contents = value.copy()
        return contents if len(self.views) == 1 else without_views(contents)


def refuse_effect(effect: Effect) -> None:
    """The `check_effect` of a query."""
    raise MisuseError(f"only a command that was sent to the cluster can change {effect.attribute}")


def _stays_whole(shape: CompositeShape, node: Node) -> bool:
    return shape.has_extras or (shape.is_model and is_smaller(node, WHOLE_MODEL_BYTES))
