"""Writes a run as a Mermaid sequence diagram.

Mermaid cannot show a delay between sending and arrival, so a message appears where it arrives, with
the number of that step. A message that never arrives appears where it was sent, and ends in a
cross.
"""

from collections.abc import Iterable, Iterator
from operator import itemgetter

from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.diagram.chart import DONE, Chart
from paxos.proof.scenario.diagram.picture import shortened
from paxos.proof.scenario.syntax import text_of_message
from paxos.proof.scenario.trace import TimePassed, TraceEvent

_MAX_DETAIL_WIDTH = 400
_FONT_SIZE = 12
"""In pixels. The detail of a note is truncated to that width at this font size."""

_PLAIN = frozenset(" .,:=+-/>()'|→✕")
"""The characters, besides letters and digits, that need no escaping."""


def mermaid(cluster: ClusterModel, happenings: Iterable[TraceEvent], title: str) -> str:
    """Write a run as a Mermaid sequence diagram. The same events always give the same text.

    Args:
        cluster: The nodes of the run.
        happenings: All its events, in order.
        title: What the run shows, in a few words.

    Raises:
        MisuseError: If the events are not a complete run.
    """
    chart = Chart(cluster, happenings)
    lines = [f"accTitle: {_escaped(title)}", f"title: {_escaped(title)}"]
    for node_id in chart.columns:
        # Mermaid draws a participant as a box, and an actor (a nonmember) as a stick figure.
        kind = "participant" if node_id in cluster.members else "actor"
        lines.append(f"{kind} {_column(chart, node_id)} as {_escaped(node_id)}")
    entries = [*_notes(chart), *_messages(chart)]  # pairs of an event index and a line
    entries.sort(key=itemgetter(0))  # by event index
    lines += [line for _, line in entries]
    return "\n    ".join(["sequenceDiagram", *lines]) + "\n"


def _messages(chart: Chart) -> Iterator[tuple[int, str]]:
    """Yield the event index and the Mermaid line of each message."""
    for arrow in chart.arrows:
        envelope = arrow.envelope
        said = text_of_message(arrow.envelope.message)
        sender = _column(chart, envelope.sender.node_id)
        recipient = _column(chart, envelope.recipient)
        if arrow.arrived is None:
            yield arrow.left, f"{sender}-x{recipient}: {_escaped(said)}"
        else:
            number = chart.step_at(arrow.arrived).label
            again = " (again)" if arrow.again else ""
            yield arrow.arrived, f"{sender}->>{recipient}: {_escaped(f'{number}. {said}{again}')}"


def _notes(chart: Chart) -> Iterator[tuple[int, str]]:
    """Yield the event index and the Mermaid line of each note."""
    first = _column(chart, chart.columns[0])
    last = _column(chart, chart.columns[-1])
    all_columns = first if first == last else f"{first},{last}"
    for disk_write in chart.bars:
        if disk_write.fate != DONE:  # only failed or unfinished writes get a note
            column = _column(chart, disk_write.node_id)
            text = f"persist {disk_write.fate}: {disk_write.text}"
            yield disk_write.began, f"Note over {column}: {_escaped(text)}"
    for note in chart.notes:
        column = _column(chart, note.node_id)
        text = note.text
        if note.detail:
            text += ": " + shortened(note.detail, _MAX_DETAIL_WIDTH, _FONT_SIZE)
        yield note.place, f"Note over {column}: {_escaped(text)}"
    for event_index, happening in enumerate(chart.happenings):
        if isinstance(happening, TimePassed):
            yield event_index, f"Note over {all_columns}: {happening.now:g} s"
    for event_index, violation in chart.breaches:
        step = chart.step_at(event_index)
        text = f"✕ step {step.label} breaks {violation.invariant}: {violation.sentence}"
        yield event_index, f"Note over {all_columns}: {_escaped(text)}"


def _column(chart: Chart, node_id: str) -> str:
    return f"n{chart.columns.index(node_id)}"


def _escaped(text: str) -> str:
    """Escape Mermaid's special characters as numeric entities."""
    return "".join(
        character if character.isalnum() or character in _PLAIN else f"#{ord(character)};"
        for character in text
    )
