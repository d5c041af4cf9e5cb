"""Checks an edited class against the state, when a node starts and for `paxos try-deploy`."""

from collections.abc import Collection, Iterator
from typing import Annotated, Any, Final, get_args, get_origin

from paxos.state_machine._evaluation.layout import Layout
from paxos.state_machine._evaluation.schema import check_former_handles
from paxos.state_machine._evaluation.shapes import Shape
from paxos.state_machine._once.handles import names_in_force
from paxos.state_machine._once.recorded import Recorded
from paxos.state_machine._tree.nodes import Node, join
from paxos.state_machine._types.equality import are_equal
from paxos.state_machine._types.stored_as import removed_from


def check_edits(recorded: Recorded, level: int, former_handles: Collection[str]) -> list[str]:
    """Raise `MisuseError` if the class would misread the state. Otherwise return the warnings.

    `former_handles` are the `Timers` and `Outbox` attributes of the class that has run last.
    """
    root = recorded.tree.root
    recorded.evaluator.check(root)
    layout = recorded.blueprint.layout(root)
    if not layout.declared.handles:
        removed = removed_from(recorded.blueprint.cls)
        check_former_handles(layout.class_name, layout.handles, former_handles, removed)
    return [*_orphaned_timers(recorded, level), *_edited_constants(recorded, layout)]


def _orphaned_timers(recorded: Recorded, level: int) -> Iterator[str]:
    used = {timer.attribute for timer in recorded.host.pending_timers()}
    for name in sorted(used.difference(names_in_force(recorded, level).values())):
        yield (
            f"the class has no attribute {name}, but its pending timers still fire, and no command "
            "can cancel them: keep that attribute until they have fired"
        )


def _edited_constants(recorded: Recorded, layout: Layout) -> Iterator[str]:
    for name, (shape, (key,)) in layout.attributes.items():
        node = recorded.tree.root.get(key) if isinstance(key, bytes) else None
        if node is None or shape.is_mutable or not _is_final(layout.hints[name]):
            continue  # commands may change the contents of a mutable one
        if _differs(shape, node, recorded.blueprint.initial[name]):
            yield (
                f"{layout.class_name}.{name} is Final, but it is state, so its stored value "
                "stays, although its default differs. For a constant, replace Final with ClassVar, "
                f'and add `__paxos_removed__ = ("{shape.place}",)`. If its default is generated, '
                "remove Final"
            )


def _differs(shape: Shape, stored: Node, default: Any) -> bool:
    data = shape.checked(default, shape.encode(default))
    if join(stored) == data:
        return False
    try:  # the order of a set differs between processes
        return not are_equal(shape.decode(join(stored)), shape.decode(data))
    except Exception:  # noqa: BLE001 - a `__post_init__` may raise anything
        return True


def _is_final(annotation: Any) -> bool:
    if get_origin(annotation) is Annotated:
        return _is_final(get_args(annotation)[0])
    origin: object = get_origin(annotation)
    return origin is Final
