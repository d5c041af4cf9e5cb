"""The space-time diagram of a run, as one SVG file that needs nothing else.

It can be read in black and white: a ballot is a colour and a pattern of dashes and stands in each
label; phase 2 is drawn thicker than phase 1; what broke is framed, not only red. Text is text, so
it can be searched, selected and read aloud.
"""

from __future__ import annotations

import math
import textwrap
import unicodedata
from collections import Counter
from collections.abc import Iterable
from typing import TypeAlias
from xml.etree import ElementTree as ET

from paxos.immutable import Immutable
from paxos.messages import Accept, Accepted, Chosen, Envelope, Message, Prepare, Promise
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.diagram.chart import (
    DONE,
    Arrow,
    Bar,
    Chart,
    ChartStep,
    Remark,
    ballot_of,
    label_of,
)
from paxos.proof.scenario.diagram.style import BALLOT_STYLES, STYLE
from paxos.proof.scenario.happenings import (
    Arrived,
    Broke,
    Commanded,
    Left,
    SaveEnded,
    SaveFailed,
    TimePassed,
    TraceEvent,
)
from paxos.proof.scenario.words import text_of_message

GUTTER = 44
"""Room for the steps' numbers, at the left edge."""

LEFT_MARGIN = 104
"""Room to the left of the first column, for half a note."""

COLUMN = 212
"""The distance between two columns, and the room to the right of the last one, for labels."""

NAMES = 74
"""Room above the first step and below the title, for the names of the nodes."""

TITLE_LINE = 22

LINE = 15
LOSS = 17
SHORTEST_STEP = 30
SPACE_AFTER_STEP = 9

SPACE: dict[type, tuple[float, float]] = {
    Left: (0, 8),
    Arrived: (4, 21),
    SaveEnded: (18, 0),
    SaveFailed: (30, 12),
    TimePassed: (6, 6),
}
"""The free space above and below each kind of happening."""

FOOT = 62
"""Room below the last step, for the names and the legend."""

LEGEND_LINE = 20

ROOM = COLUMN - 16
"""Room for a label beside a column. A longer one would reach the next column."""

Element = ET.Element
Point: TypeAlias = tuple[float, float]


def svg(cluster: ClusterModel, happenings: Iterable[TraceEvent], title: str) -> str:
    """Draw a run. `title` says in a few words what it shows.

    The same happenings give the same text. Raises `MisuseError` if they are not a complete run.
    """
    return _Drawing(Layout(Chart(cluster, happenings), printable(title))).text()


class Loss(Immutable):
    """Copies of one message that leave to one side and never arrive."""

    arrows: tuple[Arrow, ...]
    side: int
    """Left (-1) or right (1)."""

    y: float


class Layout:
    """Places and their heights, nodes and their distance from the left."""

    def __init__(self, chart: Chart, title: str) -> None:
        """Compute the height of every happening. Steps stand below each other."""
        self.chart = chart
        self.title = title
        self.width = GUTTER + LEFT_MARGIN + COLUMN * len(chart.columns)
        self.heading = wrapped(title, self.width - 2 * GUTTER, 10.4)
        """The title, split into lines that fit."""

        self.head = NAMES + TITLE_LINE * len(self.heading)
        """The top of the first step."""

        self.end: float = self.head
        """The bottom of the last step."""

        self.y: list[float] = []
        """The height of each happening."""

        self.steps: list[tuple[float, float]] = []
        """Top and bottom of each step."""

        self.losses: list[Loss] = []
        self._lost = {arrow.left: arrow for arrow in chart.arrows if arrow.arrived is None}
        self._noted = {note.place for note in chart.notes}
        for step in chart.steps:
            self._add_step(step)

    def x(self, node_id: str) -> float:
        """Return the position of a node's column."""
        return GUTTER + LEFT_MARGIN + COLUMN * self.chart.columns.index(node_id)

    def side(self, envelope: Envelope[Message[str]], alone: int = 1) -> int:
        """Return the side to which a message goes: right (1), left (-1); `alone` if to itself."""
        distance = self.x(envelope.recipient) - self.x(envelope.sender.node_id)
        return alone if distance == 0 else (1 if distance > 0 else -1)

    def sentence(self, breach: Broke) -> list[str]:
        """Return the sentence of a broken invariant, split into lines that fit."""
        return wrapped(f"{breach.invariant}: {breach.sentence}", self.width - 2 * GUTTER, 8.2)

    def _add_step(self, step: ChartStep) -> None:
        top, cursor = self.end, self.end + SPACE_AFTER_STEP
        places = range(step.first, step.end)
        for place in places:
            before, after = self._room(place)
            if place > step.first and self._is_beside(place):
                before = 0
            elif isinstance(self.chart.happenings[place], Left):
                before = self._add_losses(places[place - step.first :], cursor)
            cursor += before
            self.y.append(cursor)
            if place + 1 == step.end or not self._is_beside(place + 1):
                cursor += after
        self.end = max(cursor, top + SHORTEST_STEP) + SPACE_AFTER_STEP
        self.steps.append((top, self.end))

    def _is_beside(self, place: int) -> bool:
        """Whether this has the same height as the previous happening of the same step.

        That holds for messages that leave one node at one instant, and for commands that form one
        step.
        """
        match self.chart.happenings[place - 1 : place + 1]:
            case Left(one), Left(other):
                return one.sender == other.sender
            case _, Commanded():
                return True
            case _:
                return False

    def _add_losses(self, places: range, top: float) -> float:
        """Give each lost message of a broadcast a line, above the others.

        Copies of one message to one side share a line. Returns the height of all these lines.
        """
        groups: dict[tuple[int, Message[str]], list[Arrow]] = {}
        for place in places:
            if place > places[0] and not self._is_beside(place):
                break
            if place in self._lost:
                envelope = self._lost[place].envelope
                key = self.side(envelope), envelope.message
                groups.setdefault(key, []).append(self._lost[place])
        lines: Counter[int] = Counter()
        for (side, _), arrows in groups.items():
            self.losses.append(Loss(tuple(arrows), side, top + LOSS * (lines[side] + 0.6)))
            lines[side] += 1
        return LOSS * max(lines.values(), default=0)

    def _room(self, place: int) -> tuple[float, float]:
        """Return the free space above and below a happening."""
        happening = self.chart.happenings[place]
        if isinstance(happening, Broke):
            return LINE, LINE * (len(self.sentence(happening)) - 1) + 6
        if place in self._noted and not isinstance(happening, SaveFailed):
            return 12, 14
        return SPACE.get(type(happening), (0, 0))


# The width of text. The font is unknown here, so these widths suit common ones.

_NARROW = frozenset("fijlrtI.,:;'|!()[] -")
_WIDE = frozenset("mwMW@%→✕")


def width_of(text: str, size: float) -> float:
    """Estimate the width of a text in a sans-serif font."""
    return size * sum(map(_em, text))


def _em(character: str) -> float:
    if unicodedata.east_asian_width(character) in "WF":
        return 1.0
    if character in _NARROW:
        return 0.36
    return 0.9 if character in _WIDE else 0.6


def shortened(text: str, room: float, size: float) -> str:
    """Shorten a text to its beginning and end if it is too wide."""
    cut, kept = text, len(text)
    while width_of(cut, size) > room and kept > 1:
        kept -= 1
        tail = kept // 3
        cut = f"{text[: kept - tail]}…{text[len(text) - tail :]}"
    return cut


def wrapped(text: str, width: float, letter: float) -> list[str]:
    """Split a text into lines of at most this width, for letters of about this width."""
    return textwrap.wrap(text, max(10, int(width / letter))) or [""]


def printable(text: str) -> str:
    """Replace the characters that XML cannot hold: control characters and single surrogates."""
    return "".join(
        character if character.isprintable() else f"\\x{ord(character):02x}" for character in text
    )


# The elements.


def _add(
    parent: Element, tag: str, css: str = "", text: str = "", **attributes: float | str
) -> Element:
    """Add an element to another one. Numbers are rounded, so that the text is stable."""
    element = ET.SubElement(parent, tag)
    if css:
        element.set("class", css)
    for name, value in attributes.items():
        element.set(name, value if isinstance(value, str) else _number(value))
    if text:
        element.text = printable(text)
    return element


def _number(number: float) -> str:
    return f"{number:.1f}".removesuffix(".0")


def _titled(parent: Element, css: str, full: str) -> Element:
    """Add a group with a tooltip."""
    group = _add(parent, "g", css)
    _add(group, "title", text=full)
    return group


class _Drawing:
    """One picture, drawn from back to front."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._chart = layout.chart
        self._ballots = {
            ballot: f"b{index % len(BALLOT_STYLES)}"
            for index, ballot in enumerate(self._chart.ballots())
        }
        """The CSS class of each ballot."""

        of_all = {"xmlns": "http://www.w3.org/2000/svg", "class": "space-time", "role": "img"}
        self._root = Element("svg", of_all)
        _add(self._root, "title", text=layout.title)
        _add(self._root, "desc", text=_description(self._chart))
        _add(self._root, "style").text = STYLE
        self._ground = _add(self._root, "rect", "ground")
        self._labels = Element("g")
        """The labels of bars and arrows. They are drawn on top of all of them."""

    def text(self) -> str:
        """Return the whole file."""
        self._draw_steps()
        self._draw_columns()
        for bar in self._chart.bars:
            self._draw_bar(bar)
        for arrow in self._chart.arrows:
            if arrow.arrived is not None:
                self._draw_message(arrow, arrow.arrived)
        self._root.extend(self._labels)
        for loss in self._layout.losses:
            self._draw_lost(loss)
        for note in self._chart.notes:
            self._draw_note(note)
        for place, breach in self._chart.breaches:
            self._draw_breach(self._layout.y[place], breach)
        for index, line in enumerate(self._layout.heading):
            _add(self._root, "text", "heading", line, x=GUTTER, y=30 + TITLE_LINE * index)
        width, height = _number(self._layout.width), _number(self._draw_legend())
        self._root.set("viewBox", f"0 0 {width} {height}")
        for each in (self._root, self._ground):
            each.set("width", width)
            each.set("height", height)
        ET.indent(self._root)
        return ET.tostring(self._root, encoding="unicode") + "\n"

    def _draw_steps(self) -> None:
        width = self._layout.width
        broken = {self._chart.step_at(place).first for place, _ in self._chart.breaches}
        for step, (top, bottom) in zip(self._chart.steps, self._layout.steps, strict=True):
            group = _titled(self._root, "step", _told_of_step(step, "step {}: "))
            if step.first in broken:
                height = bottom - top
                _add(group, "rect", "broken", x=6, y=top, width=width - 12, height=height, rx=4)
            _add(group, "path", "rule", d=f"M6 {_number(top)}H{_number(width - 6)}")
            if step.label:
                _add(group, "text", "number", step.label, x=GUTTER - 16, y=top + 18)
            for place in range(step.first, step.end):
                happening, y = self._chart.happenings[place], self._layout.y[place]
                if isinstance(happening, TimePassed):
                    line = f"M{GUTTER} {_number(y)}H{_number(width - 70)}"
                    _add(group, "path", "instant", d=line)
                    _add(
                        group, "text", "instant-text", f"{happening.now:g} s", x=width - 64, y=y + 4
                    )

    def _draw_columns(self) -> None:
        top, bottom = self._layout.head - 16, self._layout.end + 12
        for node_id in self._chart.columns:
            votes = node_id in self._chart.cluster.members
            role = "" if votes else ", which proposes and has no vote"
            group = _titled(self._root, "column", f"node {node_id}{role}")
            self._draw_life(group, node_id, top, bottom)
            x, name = self._layout.x(node_id), shortened(node_id, ROOM - 20, 15)
            width = max(46.0, width_of(name, 15) + 20)
            for y in (top - 28, bottom):
                css = "head" if votes else "head no-vote"
                _add(group, "rect", css, x=x - width / 2, y=y, width=width, height=28, rx=5)
                _add(group, "text", "name", name, x=x, y=y + 19)

    def _draw_life(self, group: Element, node_id: str, top: float, bottom: float) -> None:
        """Draw a line while a node is up, and dots while it is down."""
        x, y = _number(self._layout.x(node_id)), self._layout.y
        up_since = top
        for outage in self._chart.outages:
            if outage.node_id == node_id:
                since = y[outage.began]
                until = bottom if outage.ended is None else y[outage.ended]
                _add(group, "path", "life", d=f"M{x} {_number(up_since)}V{_number(since)}")
                _add(group, "path", "outage", d=f"M{x} {_number(since)}V{_number(until)}")
                up_since = until
        _add(group, "path", "life", d=f"M{x} {_number(up_since)}V{_number(bottom)}")

    def _draw_bar(self, bar: Bar) -> None:
        """Draw a persist. Its label is below the message that waits for it."""
        css = "persist" if bar.fate == DONE else "persist undone"
        full = f"{bar.node_id} persists: {bar.text} ({bar.fate})"
        x, top = self._layout.x(bar.node_id), self._layout.y[bar.began]
        height = (self._layout.end if bar.ended is None else self._layout.y[bar.ended]) - top
        group = _titled(self._root, css, full)
        _add(group, "rect", "bar", x=x - 5, y=top, width=10, height=height, rx=2)
        side = 1
        for happening in self._chart.happenings[self._chart.step_at(bar.began).first : bar.began]:
            if isinstance(happening, Arrived):
                side = -self._layout.side(happening.envelope, alone=-1)
        said = shortened(bar.text if bar.fate == DONE else f"{bar.text}: {bar.fate}", ROOM, 10.5)
        _label(_titled(self._labels, css, full), "disk", said, x + side * 10, top + 13, side)

    def _css(self, message: Message[str]) -> str:
        ballot = self._ballots.get(ballot_of(message), "b-none")
        return f"message {_phase_of(message)} {ballot}"

    def _draw_message(self, arrow: Arrow, arrived: int) -> None:
        layout, message = self._layout, arrow.envelope.message
        sender, recipient = arrow.envelope.sender.node_id, arrow.envelope.recipient
        full = (
            f"{sender} to {'itself' if sender == recipient else recipient}: "
            f"{text_of_message(message)}; leaves in step {self._chart.step_at(arrow.left).label}, "
            f"arrives{' again' if arrow.again else ''} in step {self._chart.step_at(arrived).label}"
        )
        start = layout.x(sender), layout.y[arrow.left]
        tip = layout.x(recipient) - 2 * layout.side(arrow.envelope, alone=-1), layout.y[arrived]
        group = _titled(self._root, self._css(message), full)
        if sender == recipient:
            angle = _loop(group, start, tip)
        else:
            angle = math.atan2(tip[1] - start[1], tip[0] - start[0])
            _line(group, start, tip)
        _head(group, tip, angle)
        if arrow.again:
            _head(group, (tip[0] - 9 * math.cos(angle), tip[1] - 9 * math.sin(angle)), angle)
        side = 1 if start[0] > tip[0] - 3 else -1  # the side that it comes from
        again = ", again" if arrow.again else ""
        said = shortened(label_of(message), ROOM - width_of(again, 12), 12) + again
        group = _titled(self._labels, self._css(message), full)
        _label(group, "said", said, tip[0] + side * 8, tip[1] + 13, side)

    def _draw_lost(self, loss: Loss) -> None:
        """Draw a stub that ends in a cross."""
        side, y, message = loss.side, loss.y, loss.arrows[0].envelope.message
        own = loss.arrows[0].envelope.sender.node_id
        recipients = [arrow.envelope.recipient for arrow in loss.arrows]
        to = ", ".join("itself" if recipient == own else recipient for recipient in recipients)
        full = f"{own} sends to {to}: {text_of_message(message)}; this never arrives"
        group = _titled(self._root, self._css(message) + " lost", full)
        x = self._layout.x(own)
        _line(group, (x, y), (x + side * 22, y))
        _cross(group, (x + side * 22, y))
        to_whom = f" → {to}"
        text = shortened(label_of(message), ROOM - 22 - width_of(to_whom, 12), 12) + to_whom
        _label(group, "said", text, x + side * 31, y + 4, side)

    def _draw_note(self, note: Remark) -> None:
        x, y = self._layout.x(note.node_id), self._layout.y[note.place]
        group = _titled(self._root, f"note {note.tone}", f"{note.node_id}: {note.full}")
        text = shortened(note.text, ROOM - 30, 12.5)
        if note.tone == "down":
            text = f"✕ {text}"
        width = width_of(text, 12.5) + 20
        _add(group, "rect", "chip", x=x - width / 2, y=y - 10, width=width, height=20, rx=10)
        _add(group, "text", "chip-text", text, x=x, y=y + 4)
        if note.detail:
            detail = shortened(note.detail, ROOM - width / 2, 10.5)
            _label(group, "disk", detail, x + width / 2 + 6, y + 4, 1)

    def _draw_breach(self, y: float, breach: Broke) -> None:
        group = _titled(self._root, "breach", f"{breach.invariant}: {breach.sentence}")
        lines = self._layout.sentence(breach)
        width = max(width_of(line, 14) for line in lines) + 8
        height = LINE * len(lines) + 4
        _add(group, "rect", "plate", x=GUTTER - 4, y=y - 14, width=width, height=height)
        _add(group, "text", "mark", "✕", x=GUTTER - 16, y=y)
        for index, line in enumerate(lines):
            _add(group, "text", "sentence", line, x=GUTTER, y=y + index * LINE)

    def _legend(self) -> list[tuple[str, str]]:
        """Return what this picture has to explain: the kind of each sample, and its meaning."""
        arrows = self._chart.arrows
        phases = {_phase_of(arrow.envelope.message) for arrow in arrows}
        others = [
            ("phase1 b-none", "phase 1", "phase1" in phases),
            ("phase2 b-none", "phase 2", "phase2" in phases),
            ("hint b-none", "nack, request, heartbeat", "hint" in phases),
            ("lost", "never arrives", any(arrow.arrived is None for arrow in arrows)),
            ("again", "arrives again", any(arrow.again for arrow in arrows)),
            ("bar", "persist: what changes on the disk", self._chart.bars),
            ("outage", "down", self._chart.outages),
        ]
        ballots = [(f"phase1 {css}", f"ballot {ballot}") for ballot, css in self._ballots.items()]
        return ballots + [(kind, meaning) for kind, meaning, occurs in others if occurs]

    def _draw_legend(self) -> float:
        """Draw the legend in as many lines as it needs. Return the height of the picture."""
        x, y = float(GUTTER), self._layout.end + FOOT
        for kind, meaning in self._legend():
            needed = 42 + width_of(meaning, 11) + 22
            if x > GUTTER and x + needed > self._layout.width - GUTTER:
                x, y = GUTTER, y + LEGEND_LINE
            self._draw_sample(kind, x, y)
            _add(self._root, "text", "legend", meaning, x=x + 42, y=y + 4)
            x += needed
        return y + LEGEND_LINE

    def _draw_sample(self, kind: str, x: float, y: float) -> None:
        if kind == "bar":
            group = _add(self._root, "g", "persist")
            _add(group, "rect", "bar", x=x + 12, y=y - 7, width=10, height=14, rx=2)
        elif kind == "outage":
            _add(self._root, "path", kind, d=f"M{_number(x)} {_number(y)}h32")
        else:
            is_plain = kind in ("lost", "again")
            group = _add(self._root, "g", f"message {'phase1 b-none' if is_plain else kind}")
            _line(group, (x, y), (x + 30, y))
            if kind == "lost":
                _cross(group, (x + 32, y))
                return
            _head(group, (x + 32, y), 0.0)
            if kind == "again":
                _head(group, (x + 23, y), 0.0)


def _told_of_step(step: ChartStep, heading: str) -> str:
    return heading.format(step.label) + step.text if step.label else step.text


def _phase_of(message: Message[str]) -> str:
    if isinstance(message, Prepare | Promise):
        return "phase1"
    if isinstance(message, Accept | Accepted | Chosen):
        return "phase2"
    return "hint"


def _loop(group: Element, start: Point, tip: Point) -> float:
    """Draw a message from a node to itself. Return the direction in which it arrives."""
    out = start[0] + 26
    bend = min(17.0, (tip[1] - start[1]) / 2)
    points = [start, (out, start[1] + bend), (out, tip[1] - bend), tip]
    _add(group, "polyline", "line", points=_points(points))
    return math.atan2(bend, tip[0] - out)


def _points(points: Iterable[Point]) -> str:
    return " ".join(f"{_number(x)},{_number(y)}" for x, y in points)


def _cross(group: Element, centre: Point) -> None:
    x, y = _number(centre[0] - 4), _number(centre[1] - 4)
    _add(group, "path", "cross", d=f"M{x} {y}l8 8m0 -8l-8 8")


def _line(group: Element, start: Point, end: Point) -> None:
    _add(group, "line", "line", x1=start[0], y1=start[1], x2=end[0], y2=end[1])


def _head(group: Element, tip: Point, angle: float) -> None:
    """Draw an arrowhead, without a marker: markers cannot take the colour of their line."""
    corners = [
        (tip[0] + 9.5 * math.cos(angle + turn), tip[1] + 9.5 * math.sin(angle + turn))
        for turn in (2.7, -2.7)
    ]
    _add(group, "polygon", "tip", points=_points([tip, *corners]))


def _label(group: Element, css: str, text: str, x: float, y: float, side: int) -> None:
    """Write text that begins at `x` and runs to the right (1) or to the left (-1)."""
    label = _add(group, "text", css, text, x=x, y=y)
    if side < 0:
        label.set("text-anchor", "end")


def _description(chart: Chart) -> str:
    """Describe the run in words, for people who cannot see the picture."""
    steps = "; ".join(_told_of_step(step, "{}. ") for step in chart.steps)
    broken = "".join(
        f" In step {chart.step_at(place).label} this breaks {breach.invariant}: {breach.sentence}."
        for place, breach in chart.breaches
    )
    nodes = ", ".join(chart.columns)
    return f"A space-time diagram of the nodes {nodes}. The steps: {steps}.{broken}"
