"""What `paxos try-deploy` checks for a class whose commands run once."""

from collections import Counter
from collections.abc import Iterator

from paxos._engine.divergence.first_run import Code
from paxos.state_machine._declarations.calls import decode_call
from paxos.state_machine._errors import UnknownCommandError
from paxos.state_machine._evaluation.gaps import gaps_between, release_schema
from paxos.state_machine._evaluation.readability import find_unreadable
from paxos.state_machine._evaluation.schema import SCHEMA, Stored, decode_schema
from paxos.state_machine._inspection.logged_calls import name_of_call
from paxos.state_machine._once.handles import names_in_force
from paxos.state_machine._once.recorded import Recorded
from paxos.state_machine._tree.nodes import NIL, join


def problems_of_state(recorded: Recorded, level: int) -> Iterator[str]:
    """Say what would fail after the node has started with this class."""
    root = recorded.tree.root
    layout = recorded.blueprint.layout(root)
    if unreadable := find_unreadable(layout, root):
        yield f"this code {unreadable}"
    yield from _problems_of_timers(recorded)
    names = names_in_force(recorded, level)
    for attribute, obstacle in recorded.host.surroundings(names).obstacles.items():
        if recorded.host.is_in_use(attribute, names[attribute]):  # with another type of jobs
            yield obstacle


def _problems_of_timers(recorded: Recorded) -> Iterator[str]:
    cls = recorded.blueprint.cls
    counts = Counter[str]()
    reasons: dict[str, str] = {}
    for timer in recorded.host.pending_timers():
        name = name_of_call(timer.call)
        try:
            decode_call(cls, "command", timer.call, cls.version)
        except UnknownCommandError:
            reasons[name] = "which this class lacks: keep that command"
        except Exception as error:  # noqa: BLE001 - a `__post_init__` may raise anything
            cause = error.__cause__ or error
            reasons[name] = f"with arguments that no longer fit ({cause!s:.200}): accept them"
        else:
            continue
        counts[name] += 1
    for name, count in counts.items():
        timers = "1 pending timer calls" if count == 1 else f"{count} pending timers call"
        yield f"{timers} {name}, {reasons[name]} for as long as such timers are pending"


def one_way_changes(recorded: Recorded, running: Code | None) -> list[str]:
    """Describe what this class may store that the node's present class cannot read."""
    writer = release_schema(recorded.blueprint.layout({}))
    gaps = gaps_between(writer, _schema_of(running, recorded))
    return [f"{gap.place} may hold {gap.contents}" for gap in gaps]


def _schema_of(running: Code | None, recorded: Recorded) -> Stored:
    if running is not None and running.schema:
        return decode_schema(running.schema)
    node = recorded.tree.root.get(SCHEMA)  # this has all releases, and so is the best guess
    stored = Stored() if node is None else decode_schema(join(node))
    for fields in stored.composites.values():
        for field in fields.values():
            if field.may_be_absent:
                field.default = NIL
    return stored
