"""Draws a space-time diagram as SVG, for the lab and for `paxos replay`.

Each node is a horizontal line, and time runs to the right. The whole run always fits: steps move
closer together, and a label that would overlap another one is shortened or left to its tooltip.
"""

import math
import textwrap
import unicodedata
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from html import escape
from importlib.resources import files
from itertools import groupby, pairwise
from typing import Literal, NamedTuple, TypeAlias

from paxos.messages import ProposalID
from paxos.proof.scenario.diagram.bands import Band, label_bands
from paxos.proof.scenario.diagram.chart import ballot_of

COLORS = 6
"""The number of ballot colors in `picture.css`."""

HEAD = 30
FOOT = 30
"""The height in pixels of the phase labels above the nodes, and of the milestones below them."""

CLIENTS = "all clients"
"""The name of the line below the nodes, which the clients of a log share. It is not a node ID."""

_CLIENT_ROW = 38
_CLIENT_LINE = 9
_CLIENT_NAME_WIDTH = 44
"""The height of that row, the position of the line in it, and the room for its name (pixels)."""

PHASES = {"Prepare": 1, "Promise": 1, "Accept": 2, "Accepted": 2}
FAULTS = ("crash", "restart", "trouble")

IMPORTANT = (*FAULTS, "vote", "client")
GLYPHS = {"knows": "M-4 0l3 3 5-6", "crash": "M-3-3l6 6m0-6l-6 6", "restart": "M-4 2l4-5 4 5"}
DISK = "M14-5a5 2.2 0 0 0 10 0a5 2.2 0 0 0-10 0v9a5 2.2 0 0 0 10 0v-9"
LEGEND = (
    "Thin arrow: phase 1. Thick arrow: phase 2. Dotted arrow: in flight, or lost if it ends in a"
    " cross. Cylinder: disk write. Dotted line: the node is down."
)

_BASELINE = 0.36
"""How far the baseline of a text lies below its center, as a fraction of the font size."""

_NO_STEP = -2
"""The step of an element that is never highlighted. It differs from any `Picture.current`."""

_MAX_FULL_MILESTONES = 5
"""With more milestones than this, all get their short labels."""

_MAX_DATA_LABEL_EMS = 24
_MAX_LABEL_EMS = 13
_MAX_WORD_LENGTH = 12

# Sizes in pixels.
_MIN_OUTAGE_WIDTH = 2
_MIN_RADIUS_FOR_GLYPH = 6
_MIN_PITCH_FOR_DISK = 34
_MAX_MILESTONE_FONT = 17
_BADGE_HEIGHT = 25
_BADGE_CORNER = 12
_BADGE_PADDING = 14
_BADGE_GAP = 6
_STUB_SLANT = 11  # sideways, for each row that the message would cross
_MAX_BEND = 26
_MIN_ARROWHEAD = 6

Outage: TypeAlias = tuple[str, int, int | None]
"""A node's ID, the step at which it crashes, and the step at which it restarts, if any."""


class PictureArrow(NamedTuple):
    """One transmission of a message, from its sending step to its arrival or loss."""

    key: str
    sender: str
    recipient: str
    sent: int
    end: int
    fate: Literal["arrived", "lost", "waiting"]
    message: object
    label: str
    action: str = ""
    """The action that the lab performs when the arrow is clicked."""

    @property
    def phase(self) -> int:
        """The Paxos phase of the message: 1, 2, or 0 if it belongs to neither."""
        return PHASES.get(type(self.message).__name__.removesuffix("From").removesuffix("In"), 0)


class PictureMark(NamedTuple):
    """An event at one node. `kind` names a CSS class in `picture.css`."""

    node_id: str
    step: int
    label: str
    kind: str = ""
    ballot: ProposalID | None = None
    saves: bool = False
    tooltip: str = ""


class Absence(NamedTuple):
    """A period in which a node is up, but does not fully take part. `end` is None if it lasts."""

    node_id: str
    start: int
    end: int | None
    label: str


class Milestone(NamedTuple):
    """A moment that concerns the whole cluster: a decision, or a violated invariant."""

    step: int
    label: str
    short_label: str
    is_bad: bool = False


@dataclass
class Picture:
    """The contents and the size of a diagram. Steps count from 1."""

    node_ids: Sequence[str]
    ballots: dict[ProposalID, int]
    """The position of each ballot, which selects its color."""

    steps: int
    width: int
    row: int
    font: int = 14
    current: int = -1
    """The step to highlight."""

    first: int = 1
    """The first step to draw in full. Earlier steps are compressed at the left edge."""

    parting: int | None = None
    """The step at which another run diverges from this one."""

    non_voters: Sequence[str] = ()
    arrows: list[PictureArrow] = field(default_factory=list[PictureArrow])
    marks: list[PictureMark] = field(default_factory=list[PictureMark])
    milestones: list[Milestone] = field(default_factory=list[Milestone])

    outages: list[Outage] = field(default_factory=list[Outage])
    has_clients: bool = False
    absences: list[Absence] = field(default_factory=list[Absence])

    @property
    def height(self) -> int:
        """The height in pixels."""
        clients = _CLIENT_ROW if self.has_clients else 0
        return HEAD + len(self.node_ids) * self.row + clients + FOOT

    def inline(self) -> str:
        """Return an `svg` element for a page that links to `picture.css`."""
        name = 'role="group" aria-label="The messages of the run, from left to right"'
        frame = _frame(self.width, self.height, self.font)
        return f"<svg {frame} {name}>{_Drawing(self).body()}</svg>"

    def document(self, title: str, notes: Sequence[str] = (), description: str = "") -> str:
        """Return a self-contained SVG file, with a title above the picture and notes below."""
        return document_of([Figure(title, self)], notes, description)


class Figure(NamedTuple):
    """A picture with its title."""

    title: str
    picture: Picture


def document_of(figures: Sequence[Figure], notes: Sequence[str] = (), description: str = "") -> str:
    """Return a self-contained SVG file, with the figures one above the other, and then notes."""
    width = max(figure.picture.width for figure in figures)
    parts: list[str] = []
    bottom = 0
    for title, picture in figures:
        heading = textwrap.wrap(title, (width - 24) // 13)
        parts += [_text(row, 12, bottom + 30 + 26 * i, "heading") for i, row in enumerate(heading)]
        top = bottom + 16 + 26 * len(heading)
        parts.append(f'<g transform="translate(0 {top})">{_Drawing(picture).body()}</g>')
        bottom = top + picture.height + 22
    below = [line for note in (*notes, LEGEND) for line in textwrap.wrap(note, width // 8)]
    first = figures[0]
    frame = _frame(width, bottom + 18 * len(below), first.picture.font)
    root = f'<svg xmlns="http://www.w3.org/2000/svg" {frame} role="img">'
    lines = [
        f"{root}{_tooltip(first.title)}<desc>{_safe(description)}</desc>",
        f'<style>{stylesheet()}</style><rect class="ground" width="100%" height="100%"/>',
        *parts,
        *(_text(line, 12, bottom + 18 * i, "footnote") for i, line in enumerate(below)),
    ]
    return "\n".join(lines).replace("</g><g", "</g>\n<g") + "\n</svg>\n"


def _frame(width: int, height: int, font: int) -> str:
    size = f'width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
    return f'class="space-time" {size} font-size="{font}"'


@cache
def stylesheet() -> str:
    """Return the text of `picture.css`."""
    return (files("paxos.proof.scenario.diagram") / "picture.css").read_text(encoding="utf-8")


class _Drawing:
    """The geometry of one picture."""

    def __init__(self, picture: Picture) -> None:
        self.picture = picture
        self.badge = min(picture.font + 3, picture.row // 2 - 2)
        """The radius of the circle around a node's name."""

        self.left = 2 * self.badge + 10
        if picture.has_clients:
            self.left = max(self.left, _CLIENT_NAME_WIDTH + 6)
        room = picture.width - self.left - 1.5 * picture.font
        self.compressed = room / 5 if picture.first > 1 else 0
        self.pitch = (room - self.compressed) / max(1, picture.steps - picture.first + 1)
        """The width of one step, in pixels."""

        self.is_dense = self.pitch < picture.font
        self.radius = max(4, min(picture.font * 0.62, self.pitch * 0.45))
        self.y = {name: HEAD + (i + 0.5) * picture.row for i, name in enumerate(picture.node_ids)}
        self.y[CLIENTS] = HEAD + len(picture.node_ids) * picture.row + _CLIENT_LINE
        self.absence_labels: list[tuple[float, ...]] = []
        """The x, y and half width of each label on a bar. The labels of dots avoid them."""

    def x(self, step: float) -> float:
        edge = self.picture.first - 0.5
        if step < edge:
            return self.left + self.compressed * step / edge
        return self.left + self.compressed + (step - edge) * self.pitch

    def body(self) -> str:
        picture = self.picture
        parts = [*self._phases(), *self._lanes(), *self._milestones(), *self._absences()]
        if picture.parting is not None:
            x = self.x(picture.parting - 0.5)
            parts.append(f'<path class="parting" d="M{x:.0f} 0V{picture.height}"/>')
        parts += [self._arrow(arrow) for arrow in picture.arrows if arrow.sender != arrow.recipient]
        return "".join([*parts, *self._marks()])

    def _group(self, key: str, css: str, step: int, inside: str, **attributes: str) -> str:
        """Wrap an element in a group, which the lab's script finds by key and animates."""
        if step == self.picture.current:
            css += " new"
        more = "".join(f' {k.replace("_", "-")}="{_safe(v)}"' for k, v in attributes.items() if v)
        return f'<g class="{css}" data-key="{_safe(key)}" data-step="{step}"{more}>{inside}</g>'

    def _color(self, ballot: ProposalID | None) -> str:
        place = None if ballot is None else self.picture.ballots.get(ballot)
        return "" if place is None else f"b{place % COLORS}"

    def _lanes(self) -> Iterator[str]:
        """Draw each node's name and line. The line is dotted while the node is down."""
        picture = self.picture
        if picture.has_clients:
            y = self.y[CLIENTS]
            line = f'<path d="M{_CLIENT_NAME_WIDTH} {y:g}H{picture.width}"/>'
            text = _text("clients", _CLIENT_NAME_WIDTH / 2 - 1, y + 4, size=12)
            yield self._group("clients", "clients", _NO_STEP, line + text)
        for name in picture.node_ids:
            y = self.y[name]
            x = self.badge + 2  # `badge` is the radius of the circle around the name
            label = shortened(name, 2 * self.badge, picture.font)
            line = f'<path class="life" d="M{x} {y:g}H{picture.width}"/>'
            circle = f'<circle cx="{x}" cy="{y:g}" r="{self.badge}"/>'
            text = _text(label, x, y + picture.font * _BASELINE)
            markup = _tooltip(name) + line + circle + text
            css = "lane no-vote" if name in picture.non_voters else "lane"
            yield self._group(f"lane-{name}", css, _NO_STEP, markup)
        for name, crash_step, restart_step in picture.outages:
            start = self.x(crash_step)
            end = picture.width if restart_step is None else self.x(restart_step)
            if end - start > _MIN_OUTAGE_WIDTH:
                path = f"M{start:.0f} {self.y[name]:g}H{end:.0f}"
                # The first path hides the solid line, and the second draws dots in its place.
                markup = f'<path class="gap" d="{path}"/><path class="dots" d="{path}"/>'
                yield self._group(f"outage-{name}-{crash_step}", "outage", crash_step, markup)

    def _absences(self) -> Iterator[str]:
        """Draw a bar over a node's line, with its label in the widest gap between the dots."""
        picture = self.picture
        size = picture.font - 2
        height = size + 8
        for name, start, end, label in picture.absences:
            left = self.x(start)
            right = picture.width - 1 if end is None else self.x(end)
            y = self.y[name]
            frame = f'x="{left:.0f}" y="{y - height / 2:g}" width="{right - left:.0f}"'
            markup = f'{_tooltip(label)}<rect {frame} height="{height}" rx="6"/>'
            dots = sorted(self.x(mark.step) for mark in picture.marks if mark.node_id == name)
            edges = [left, *(x for x in dots if left < x < right), right]
            gap_start, gap_end = max(pairwise(edges), key=lambda gap: gap[1] - gap[0])
            if width_of(label, size) + 2 * self.radius < gap_end - gap_start:
                center = (gap_start + gap_end) / 2
                baseline = y + size * _BASELINE
                markup += _text(label, center, baseline, size=size)
                self.absence_labels.append((center, baseline, width_of(label, size) / 2))
            yield self._group(f"absence-{name}-{start}", "absence", start, markup)

    def _phase_of_steps(self) -> dict[int, tuple[ProposalID, int]]:
        """Return the ballot of each step that sends or delivers a message, and its phase then."""
        # Skip the messages that belong to neither phase, such as heartbeats. Their phase is 0.
        arrows = [arrow for arrow in self.picture.arrows if arrow.phase]
        ballot_of_step: dict[int, ProposalID] = {}
        for arrow in arrows:
            if arrow.fate == "arrived":
                ballot_of_step[arrow.end] = ballot_of(arrow.message)
        proposed_at: dict[ProposalID, int] = {}  # the step at which each ballot enters phase 2
        for arrow in arrows:
            ballot = ballot_of(arrow.message)
            # If a step both delivers and sends, the ballot that it sends takes precedence.
            ballot_of_step[arrow.sent] = ballot
            if arrow.phase == 2:
                proposed_at.setdefault(ballot, arrow.sent)
        phases: dict[int, tuple[ProposalID, int]] = {}
        for step, ballot in ballot_of_step.items():
            if step:  # steps count from 1, so step 0 gets no phase
                has_proposed = ballot in proposed_at and proposed_at[ballot] <= step
                phases[step] = (ballot, 2 if has_proposed else 1)
        return phases

    def _bands(self) -> Iterator[Band]:
        phases = self._phase_of_steps()
        for (ballot, phase), group in groupby(sorted(phases), key=lambda step: phases[step]):
            steps = list(group)
            # The band extends half a step to each side, less a pixel to separate it from the next.
            left = self.x(steps[0] - 0.5) + 1
            right = self.x(steps[-1] + 0.5) - 1
            yield Band(ballot, phase, steps[0], left, right)

    def _phases(self) -> Iterator[str]:
        """Shade consecutive steps that belong to the same phase of the same ballot."""
        picture = self.picture
        top = HEAD - 5  # `HEAD` and `FOOT` are the margins above and below the nodes, in pixels
        height = picture.height - top - FOOT
        bands = list(self._bands())
        labels = label_bands(bands, picture.width, partial(width_of, size=picture.font))
        for band in bands:
            width = max(0, band.width)
            markup = _tooltip(f"ballot {band.ballot}, phase {band.phase}")
            markup += f'<rect x="{band.left:.0f}" y="{top}" width="{width:.0f}" height="{height}"/>'
            markup += f'<path d="M{band.left:.0f} {top}H{band.right:.0f}"/>'
            if band in labels:
                markup += _text(labels[band].text, labels[band].center, HEAD - 12)
            css = f"phase p{band.phase} {self._color(band.ballot)}"
            yield self._group(f"phase-{band.first_step}", css, band.first_step, markup)

    def _milestones(self) -> Iterator[str]:
        """Draw a vertical line for each milestone, and a badge (a rounded box) with its label.

        The badges are placed from right to left. One that does not fit is omitted.
        """
        picture = self.picture
        font_size = min(picture.font, _MAX_MILESTONE_FONT)
        badge_top = picture.height - FOOT + 4
        spacing = _BADGE_PADDING + _BADGE_GAP
        total_width = sum(
            width_of(milestone.label, font_size) + spacing for milestone in picture.milestones
        )
        is_crowded = total_width > picture.width or len(picture.milestones) > _MAX_FULL_MILESTONES
        max_right = picture.width - 1.0  # the next badge must end left of this
        reserved_width = 0 if is_crowded else total_width  # space for the labels further left
        numbered = list(enumerate(sorted(picture.milestones)))
        for number, milestone in reversed(numbered):
            label = milestone.short_label if is_crowded else milestone.label
            x = self.x(milestone.step)
            width = width_of(label, font_size) + _BADGE_PADDING

            # Center the badge on its line, unless it or the remaining badges need more room.
            preferred_right = max(x + width / 2, width, reserved_width - _BADGE_GAP)
            right = min(max_right, preferred_right)
            reserved_width -= width + _BADGE_GAP
            fits = right >= width  # its left edge is inside the picture
            is_near_line = right > x - width

            line = f"M{x:.0f} {HEAD - 3}V{badge_top - 5}"
            badge = ""
            if fits and (is_near_line or not is_crowded):
                left = right - width
                max_right = left - _BADGE_GAP
                # The line ends on the badge, between its rounded corners.
                line_end_x = max(left + _BADGE_CORNER, min(x, right - _BADGE_CORNER))
                line += f"L{line_end_x:.0f} {badge_top + 2}"
                badge = (
                    f'<rect x="{left:.0f}" y="{badge_top}" width="{width:.0f}"'
                    f' height="{_BADGE_HEIGHT}" rx="{_BADGE_CORNER}"/>'
                )
                baseline = badge_top + _BADGE_HEIGHT / 2 + font_size * _BASELINE
                badge += _text(label, right - width / 2, baseline, size=font_size)
            markup = f'{_tooltip(milestone.label)}<path d="{line}"/>{badge}'
            css = "milestone bad" if milestone.is_bad else "milestone"
            yield self._group(f"milestone-{number}", css, milestone.step, markup)

    def _arrow(self, arrow: PictureArrow) -> str:
        """Draw a whole arrow for a message that arrived, and a stub for any other."""
        start_x = self.x(arrow.sent)
        start_y = self.y[arrow.sender]
        end_x = self.x(arrow.end)
        end_y = self.y[arrow.recipient]
        rows_spanned = abs(end_y - start_y) / self.picture.row
        gap = self.radius + 2  # between the tip and the center of the recipient's dot
        if arrow.fate != "arrived":
            # A stub is half a row long. Stubs to different nodes fan out, within the picture.
            slant = _STUB_SLANT * (rows_spanned - 1)
            end_x = min(start_x + 3 + slant, self.picture.width - 6)
            end_y = start_y + math.copysign(self.picture.row * 0.5, end_y - start_y)
            gap = 0
        control_x = (start_x + end_x) / 2
        control_y = (start_y + end_y) / 2
        crosses_a_lane = rows_spanned > 1.5  # another node lies between the two
        involves_client = CLIENTS in (arrow.sender, arrow.recipient)
        if involves_client:
            # A request bends left and its answer right, since both may be in one step.
            bend = min(self.pitch / 3, _MAX_BEND * rows_spanned)
            control_x += math.copysign(bend, end_y - start_y)
        elif crosses_a_lane and arrow.fate == "arrived":
            # Bend around the dots of other nodes, by at most a third of a step's width.
            control_x += min(self.pitch / 3, _MAX_BEND)

        # The shaft is a quadratic curve, and the head points along its end.
        angle = math.atan2(end_y - control_y, end_x - control_x)
        direction_x = math.cos(angle)
        direction_y = math.sin(angle)
        head_length = max(_MIN_ARROWHEAD, self.radius * 1.35)
        tip_x = end_x - gap * direction_x
        tip_y = end_y - gap * direction_y
        base_x = tip_x - head_length * direction_x
        base_y = tip_y - head_length * direction_y
        if arrow.fate == "lost":
            tip = f"M{tip_x - 4:.0f} {tip_y - 6:.0f}l8 8m0-8l-8 8"  # a cross
        else:
            half_head_width = head_length * 0.42
            wing_x = half_head_width * direction_y
            wing_y = half_head_width * direction_x
            one_wing = _point(base_x - wing_x, base_y + wing_y)
            other_wing = _point(base_x + wing_x, base_y - wing_y)
            tip = f"M{_point(tip_x, tip_y)}L{one_wing}L{other_wing}Z"
        shaft = (
            f"M{_point(start_x, start_y)}Q{_point(control_x, control_y)} {_point(base_x, base_y)}"
        )

        markup = _tooltip(f"{arrow.sender} \u2192 {arrow.recipient}: {arrow.label} ({arrow.fate})")
        markup += f'<path class="shaft" d="{shaft}"/><path class="tip" d="{tip}"/>'
        color = self._color(ballot_of(arrow.message))
        if involves_client:
            color = "client"
        density = " dense" if self.is_dense else ""
        return self._group(
            key=f"{arrow.fate}-{arrow.key}",
            css=f"arrow {arrow.fate} p{arrow.phase}{density} {color}",
            step=arrow.end,
            inside=markup,
            data_label=shortened(arrow.label, _MAX_DATA_LABEL_EMS, size=1),
            data_from=arrow.sender,
            data_to=arrow.recipient,
            data_do=arrow.action,
        )

    def _ticks(self) -> Iterator[str]:
        """Draw the steps before the first one: a tick for each pixel that has an event."""
        picture = self.picture
        ticks: dict[str, None] = {}  # an ordered set
        for mark in picture.marks:
            if mark.step < picture.first:
                ticks[f"M{self.x(mark.step):.0f} {self.y[mark.node_id] - 5:g}v10"] = None
        label = shortened(f"steps 1-{picture.first - 1}", self.compressed, picture.font)
        yield f'<path class="ticks" d="{"".join(ticks)}"/>'
        yield _text(label, self.left + self.compressed / 2, HEAD - 12)

    def _labels(self, marks: list[PictureMark]) -> dict[PictureMark, str]:
        """Return the SVG of each mark's label, which is empty if there is no room for it.

        The labels of the current step are placed first, and then those of important events.
        """
        picture = self.picture
        # For each dot (a node and a step), the sum of the vertical distances to the other ends of
        # its arrows. It is positive if they are mostly below the dot.
        downward_pull = defaultdict[tuple[str, int], float](float)
        for arrow in picture.arrows:
            distance_down = self.y[arrow.recipient] - self.y[arrow.sender]
            downward_pull[arrow.sender, arrow.sent] += distance_down
            downward_pull[arrow.recipient, arrow.end] -= distance_down

        def placement_order(mark: PictureMark) -> tuple[bool, bool]:
            return mark.step != picture.current, mark.kind not in IMPORTANT  # False sorts first

        placed_labels = self.absence_labels.copy()  # the x, y and half width of each label so far
        labels: dict[PictureMark, str] = {}
        for mark in sorted(marks, key=placement_order):
            # Put the label opposite the arrows, or above a dot that has none.
            dot = (mark.node_id, mark.step)
            above = dot not in downward_pull or downward_pull[dot] > 0
            labels[mark] = self._label(mark, above, placed_labels)
        return labels

    def _marks(self) -> Iterator[str]:
        """Draw a dot for each event."""
        picture = self.picture
        if picture.first > 1:
            yield from self._ticks()  # the steps before `first` are compressed, and get no dots
        marks = [mark for mark in picture.marks if mark.step >= picture.first]
        labels = self._labels(marks)
        for mark in marks:
            markup = f'{_tooltip(mark.tooltip or mark.label)}<circle r="{self.radius:.1f}"/>'
            if mark.kind in GLYPHS and self.radius > _MIN_RADIUS_FOR_GLYPH:
                markup += f'<path class="glyph" d="{GLYPHS[mark.kind]}"/>'
            # Show a disk write as a cylinder if there is room, and always in the current step.
            if mark.saves and (self.pitch > _MIN_PITCH_FOR_DISK or mark.step == picture.current):
                markup += f'<path class="disk" d="{DISK}">{_tooltip("disk write")}</path>'
            yield self._group(
                key=f"mark-{mark.node_id}-{mark.step}",
                css=f"mark {mark.kind} {self._color(mark.ballot)}",
                step=mark.step,
                inside=markup + labels[mark],
                transform=f"translate({self.x(mark.step):.1f} {self.y[mark.node_id]:g})",
                data_node=mark.node_id,
            )

    def _label(self, mark: PictureMark, above: bool, placed_labels: list[tuple[float, ...]]) -> str:
        """Return the longest form of a label that fits above or below its dot, or nothing.

        `above` is the preferred side. `placed_labels` holds the x, y and half width of each earlier
        label. This one must avoid them, and is then added. The returned SVG is relative to the dot.
        """
        font_size = self.picture.font
        x = self.x(mark.step)
        y = self.y[mark.node_id]
        # When the steps are very close together, label only the current step and the faults.
        if self.is_dense and mark.step != self.picture.current and mark.kind not in FAULTS:
            return ""
        baseline_above = -self.radius - 0.45 * font_size
        baseline_below = self.radius + 1.1 * font_size
        offsets = [baseline_above, baseline_below]
        if not above:
            offsets.reverse()
        line_height = 1.25 * font_size
        long_label = shortened(mark.label, _MAX_LABEL_EMS * font_size, font_size)
        first_word, _, _ = mark.label.partition(" ")
        short_label = first_word[:_MAX_WORD_LENGTH]
        if short_label != mark.label:
            short_label += "\u2026"
        for label in (long_label, short_label):
            if not label:
                continue
            half_width = width_of(label, font_size) / 2 + 3
            leftmost = self.left - 6 + half_width
            rightmost = self.picture.width - half_width
            center = max(leftmost, min(x, rightmost))
            for offset in offsets:
                overlaps = (
                    abs(center - other_x) < half_width + other_half_width
                    and abs(y + offset - other_y) < line_height
                    for other_x, other_y, other_half_width in placed_labels
                )
                if not any(overlaps):
                    placed_labels.append((center, y + offset, half_width))
                    return _text(label, center - x, offset)
        return ""


def _text(text: str, x: float, y: float, css: str = "", size: int = 0) -> str:
    if not text:
        return ""
    attributes = f'x="{x:.0f}" y="{y:.0f}"'
    if css:
        attributes += f' class="{css}"'
    if size:
        attributes += f' font-size="{size}"'
    return f"<text {attributes}>{_safe(text)}</text>"


def _point(x: float, y: float) -> str:
    return f"{x:.1f} {y:.1f}"


def _tooltip(text: str) -> str:
    return f"<title>{_safe(text)}</title>"


def _safe(text: str) -> str:
    """Escape markup, and the characters that XML cannot hold."""
    if not text.isprintable():
        text = "".join(c if c.isprintable() else f"\\x{ord(c):02x}" for c in text)
    return escape(text)


def width_of(text: str, size: float) -> float:
    """Estimate the width of a string, generously enough for bold DejaVu Sans."""
    return size * sum(map(_em, text))


@cache
def _em(character: str) -> float:
    if character in "mwMW@%\u2026\u2192" or unicodedata.east_asian_width(character) in "WF":
        return 1.1
    if character in "fijlrtI.,:;'|!()[] -\u00b7":
        return 0.42
    return 0.82 if character.isupper() or character == "=" else 0.69


def shortened(text: str, room: float, size: float) -> str:
    """Truncate a string with an ellipsis if it is wider than `room`."""
    if width_of(text, size) <= room:
        return text
    text = text[: int(room / size / 0.42)]
    while len(text) > 1 and width_of(f"{text}\u2026", size) > room:
        text = text[:-1]
    return f"{text}\u2026"
