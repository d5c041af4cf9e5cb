"""The picture: a line for each node, time to the right, and an arrow for each message."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from paxos.lab._html.colors import colour
from paxos.lab._html.markup import Html, el
from paxos.lab._model.recording import Letter, Recording
from paxos.log.messages import AcceptedIn, AcceptIn, ChosenBelow
from paxos.messages import Accept, Accepted
from paxos.proof.scenario.diagram.chart import ballot_of

LEFT, RIGHT = 50, 60
"""Free space beside the steps (pixels)."""

STEP = 110
"""The widest distance between two steps."""

CLOSEST = 74
"""The smallest one. Older steps leave the picture."""


BEND = 28
"""How far a long arrow bends to the right (pixels)."""

VOTES = (Accept, Accepted, AcceptIn, AcceptedIn)
"""The messages of a vote, which have thick arrows."""


class Scale(NamedTuple):
    """The places of steps and nodes in the picture."""

    names: tuple[str, ...]
    first: int
    """The first beat in the picture."""

    at: int
    step: float
    row: int
    width: int
    is_live: bool = True
    """Whether a click on an arrow lets its message arrive again."""

    def x(self, beat: int) -> float:
        """Return the place of a beat."""
        return LEFT + (beat - self.first + 0.5) * self.step

    def y(self, name: str) -> float:
        """Return the height of a node's line."""
        return 8 + (self.names.index(name) + 0.5) * self.row

    @property
    def height(self) -> int:
        """The height of the picture."""
        return 8 + len(self.names) * self.row + 24


def diagram(
    run: Recording,
    at: int,
    width: int,
    row: int,
    letters: Mapping[int, int],
    parts_at: int | None = None,
    *,
    is_live: bool = True,
) -> Html:
    """Draw the run up to this beat. `letters` has the places of messages at the right edge.

    `parts_at` is the beat from which on another run differs.
    """
    room = width - LEFT - RIGHT
    many = max(1, min(at, int(room // CLOSEST)))
    scale = Scale(
        run.cluster.node_ids, max(1, at - many + 1), at, min(STEP, room / many), row, width, is_live
    )
    shown = _without_repetitions(each for each in run.letters if _is_shown(each, scale))
    parts = [
        _parting(scale, parts_at),
        [
            _moment(scale, place, text, is_second=is_second)
            for place, text, is_second in _choices(run, scale)
        ],
        [_line(run, scale, name) for name in scale.names],
        [_flight(run, scale, each, letters[each.id]) for each in shown if each.id in letters],
        [arrow for each in shown for arrow in _arrows(run, scale, each)],
        [_mark(run, scale, beat, name) for beat in range(scale.first, at + 1)
         for name in run.beats[beat].marks],
    ]  # fmt: skip
    return el("svg", parts, width=width, height=scale.height, cls="diagram", role="group",
              aria_label="Who said what, from left to right")  # fmt: skip


def _is_shown(letter: Letter, scale: Scale) -> bool:
    """Whether any part of a message's way is in the picture."""
    if letter.sent > scale.at or letter.is_own:
        return False
    ends = [*letter.arrived, scale.at if letter.lost is None else letter.lost]
    return max(ends) >= scale.first


def _without_repetitions(letters: Iterable[Letter]) -> list[Letter]:
    """Keep one of the messages that would have the same arrow."""
    return list(
        {
            (
                each.ends,
                type(each.envelope.message).__name__,
                ballot_of(each.envelope.message),
                each.sent,
                each.arrived or each.id,
                each.lost,
            ): each
            for each in letters
        }.values()
    )


def _line(run: Recording, scale: Scale, name: str) -> Html:
    """Draw the line of a node. It is dotted while the node is down."""
    y = scale.y(name)
    stops = [LEFT - 14.0]
    is_up = [run.beats[max(scale.first - 1, 0)].nodes[name].is_up]
    for beat in range(scale.first, scale.at + 1):
        if run.beats[beat].nodes[name].is_up != is_up[-1]:
            stops.append(scale.x(beat))
            is_up.append(not is_up[-1])
    ends = [*stops[1:], float(scale.width)]
    lines = [
        el("line", x1=x1, x2=x2, y1=y, y2=y, cls="life" if up else "life down")
        for x1, x2, up in zip(stops, ends, is_up, strict=True)
    ]
    return el("g", el("text", name, x=12, y=y + 8, cls="name"), lines)


def _choices(run: Recording, scale: Scale) -> Iterator[tuple[int, str, bool]]:
    """Yield where something is chosen for the first time, and whether it is a second value."""
    first: dict[int, str] = {}
    for (_, value, slot), at in run.tally.chosen.items():
        if first.get(slot) == value:
            continue
        is_second = first.setdefault(slot, value) != value
        what = f"slot {slot}" if run.is_log else short(value)
        if scale.first <= at <= scale.at:
            yield at, f"{what} is chosen{', too!' if is_second else ''}", is_second
        elif at < scale.first and not run.is_log:  # it has left the picture
            yield scale.first - 1, f"{what} was chosen before", is_second


def _moment(scale: Scale, at: int, text: str, *, is_second: bool) -> Html:
    """Draw the moment at which a value is chosen. A second value is red."""
    x, height = max(scale.x(at), LEFT - 13.0), scale.height - 20
    side = -18 if x > scale.width / 2 else 18
    return el(
        "g",
        el("rect", x=x - 13, y=2, width=26, height=height, rx=13),
        el("text", text, x=x + side, y=height - 1, cls="to-left" if side < 0 else ""),
        cls="moment second" if is_second else "moment",
    )


def _parting(scale: Scale, at: int | None) -> Html | None:
    """Draw the line at which two runs part, if it is in the picture."""
    if at is None or not scale.first <= at <= scale.at:
        return None
    x = scale.x(at) - scale.step / 2
    return el("line", x1=x, x2=x, y1=0, y2=scale.height, cls="parting")


def _arrows(run: Recording, scale: Scale, letter: Letter) -> Iterator[Html]:
    """Draw each arrival of a message in the picture, and its loss."""
    sender, recipient = letter.ends
    y1, y2 = scale.y(sender), scale.y(recipient)
    x1 = max(scale.x(letter.sent), LEFT - 14.0)
    message = letter.envelope.message
    classes = f"arrow {colour(run, ballot_of(message))}"
    if isinstance(message, VOTES):
        classes += " vote"
    for beat in letter.arrived:
        is_old_news = isinstance(message, ChosenBelow) and recipient not in run.beats[beat].marks
        if scale.first <= beat <= scale.at and not is_old_news:
            x2 = scale.x(beat)
            fresh = " new" if beat == scale.at else ""
            yield el(
                "g",
                el(
                    "title",
                    f"{sender} to {recipient}: {run.says(message)}"
                    + " Click: it arrives again." * scale.is_live,
                ),
                _shaft(x1, y1, x2, y2, scale.row),
                cls=classes + fresh,
                data_do=f"act {run.line_of(letter, scale.at)}" if scale.is_live else None,
                data_key=f"arrow-{letter.id}-{beat}",
            )
    if letter.lost is not None and scale.first <= letter.lost <= scale.at:
        side = 1 if y2 > y1 else -1  # near its sender, and never on the line of another node
        beyond = round(abs(y2 - y1) / scale.row) - 1  # a cross for each recipient
        x, y = x1 + 0.35 * scale.step + 14 * beyond, y1 + side * 0.45 * scale.row
        cross = el("path", d=f"M{x - 5:.0f} {y - 5:.0f}l10 10m0-10l-10 10", cls="cross")
        title = el("title", f"Lost: {sender} to {recipient}: {run.says(message)}")
        line = el("line", x1=x1, y1=y1, x2=x, y2=y, cls="shaft")
        yield el("g", title, line, cross, cls=classes, data_key=f"lost-{letter.id}")


def _shaft(x1: float, y1: float, x2: float, y2: float, row: int) -> list[Html]:
    """Draw an arrow that ends just before the dot of its recipient.

    If it crosses the line of another node, it bends, because there may be a dot, too.
    """
    bend = BEND if abs(y2 - y1) > 1.5 * row else 0
    cx, cy = (x1 + x2) / 2 + bend, (y1 + y2) / 2
    length = max(1.0, ((x2 - cx) ** 2 + (y2 - cy) ** 2) ** 0.5)
    dx, dy = (x2 - cx) / length, (y2 - cy) / length
    x, y = x2 - 8 * dx, y2 - 8 * dy
    bx, by = x - 10 * dx, y - 10 * dy
    tip = (
        f"M{x:.1f} {y:.1f}L{bx - 4 * dy:.1f} {by + 4 * dx:.1f}L{bx + 4 * dy:.1f} {by - 4 * dx:.1f}Z"
    )
    line = f"M{x1:.1f} {y1:.1f}Q{cx:.1f} {cy:.1f} {bx:.1f} {by:.1f}"
    return [el("path", d=line, cls="shaft", pathLength=1), el("path", d=tip, cls="tip")]


def _flight(run: Recording, scale: Scale, letter: Letter, place: int) -> Html:
    """Draw the way of a message that has not arrived yet, to where it waits."""
    sender, recipient = letter.ends
    x1, y1 = max(scale.x(letter.sent), LEFT - 14.0), scale.y(sender)
    x2, y2 = scale.width, 8 + scale.names.index(recipient) * scale.row + place
    bend = (x2 - x1) / 2
    curve = f"{x1 + bend:.0f} {y1:.0f} {x2 - bend / 2:.0f} {y2:.0f} {x2} {y2:.0f}"
    path = f"M{x1 + 8:.0f} {y1:.0f}C{curve}"
    return el("path", d=path, cls=f"flight {colour(run, ballot_of(letter.envelope.message))}")


def _mark(run: Recording, scale: Scale, beat: int, name: str) -> Html:
    """Draw a dot with a word, below the line if the word before it is too near."""
    x, y = scale.x(beat), scale.y(name)
    near = 0  # how many words stand close before it
    while beat - near > scale.first and name in run.beats[beat - near - 1].marks:
        near += 1
    view = run.beats[beat].nodes[name]
    ballot = max(view.promised, view.ballot)  # the one that the node was busy with
    above = (name == scale.names[0]) != (near % 2 == 1)
    return el(
        "g",
        el("circle", cx=x, cy=y, r=6),
        el("text", short(run.beats[beat].marks[name], 19), x=x, y=y - 13 if above else y + 24),
        cls=f"mark {'latest' if beat == scale.at else ''} {colour(run, ballot)}",
        data_key=f"mark-{name}-{beat}",
    )


def short(text: str, most: int = 14) -> str:
    """Shorten a long value."""
    return text if len(text) <= most else f"{text[: most - 1]}…"
