"""Plot the results of benchmarks as self-contained SVG files."""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

WIDTH, HEIGHT = 720, 400
LEFT, RIGHT, TOP, BOTTOM = 64, 690, 44, 346

STYLE = """
.load{font:12px system-ui,"Segoe UI","DejaVu Sans",Helvetica,Arial,sans-serif}
.load text{fill:#1b1b1b}.load .axis{fill:#5f5f5f}.load .heading{font-size:15px;font-weight:600}
.load .middle{text-anchor:middle}.load .end{text-anchor:end}
.load .ground,.load circle{fill:#fff}.load .grid{stroke:#dcdcdc;stroke-width:.6}
.load polyline{fill:none}.load polyline,.load circle{stroke-width:2.2}
.load .node{stroke:#0060a8}.load .join{stroke:#1a7f37}.load .raw{stroke:#8250df}
.load .bare{stroke:#5f5f5f}.load .etcd{stroke:#a85300}
.load .link{stroke:#0060a8}.load .disk{stroke:#1a7f37}.load .CPU{stroke:#8250df}
.load polyline.disk{stroke-dasharray:3 3}.load polyline.CPU{stroke-dasharray:9 3 3 3}
.load polyline.join{stroke-dasharray:14 3}.load polyline.raw{stroke-dasharray:9 3 3 3}
.load polyline.bare{stroke-dasharray:3 3}.load polyline.etcd{stroke-dasharray:9 4}
@media(prefers-color-scheme:dark){.load text{fill:#e8e8e8}.load .axis{fill:#a6adb4}
.load .ground,.load circle{fill:#15181c}.load .grid{stroke:#30353b}
.load .link{stroke:#6cb8ff}.load .disk{stroke:#56d364}.load .CPU{stroke:#d2a8ff}
.load .node{stroke:#6cb8ff}.load .join{stroke:#56d364}.load .raw{stroke:#d2a8ff}
.load .bare{stroke:#a6adb4}.load .etcd{stroke:#ffb45e}}
"""


class Axis:
    """A logarithmic scale that covers all the given values."""

    def __init__(self, figures: Sequence[float], start: float, end: float) -> None:
        low, high = math.log10(min(figures)) - 0.15, math.log10(max(figures)) + 0.15
        self.ticks = [
            digit * 10.0**power
            for power in range(math.floor(low), math.ceil(high))
            for digit in (1, 2, 5)
            if low <= math.log10(digit) + power <= high
        ]
        self._low, self._start, self._scale = low, start, (end - start) / (high - low)

    def at(self, figure: float) -> float:
        """Return the coordinate of a value."""
        return round(self._start + (math.log10(figure) - self._low) * self._scale, 1)


class LinearAxis:
    """A linear scale from zero that covers all the given values."""

    def __init__(self, figures: Sequence[float], start: float, end: float, step: float) -> None:
        steps = math.floor(max(figures) / step) + 1
        self.ticks = [step * number for number in range(steps + 1)]
        self._start = start
        self._scale = (end - start) / self.ticks[-1]

    def at(self, figure: float) -> float:
        """Return the coordinate of a value."""
        return round(self._start + figure * self._scale, 1)


class Point(NamedTuple):
    """A point of a line, in the units of the axes."""

    x: float
    y: float
    label: object = ""


Lines = Mapping[str, Sequence[Point]]
"""The points of each line, by its name. The name is also its class in `STYLE`."""


def svg(rows: Sequence[Mapping[str, Any]]) -> str:
    """Draw latency against throughput, with a point for each system and number of clients."""
    lines: dict[str, list[Point]] = {}
    for row in rows:
        point = Point(row["Ops/s"], row["p50 (ms)"], row["Clients"])
        lines.setdefault(row["System"], []).append(point)
    return _chart(
        lines,
        Axis([row["Ops/s"] for row in rows], LEFT, RIGHT),
        Axis([row["p50 (ms)"] for row in rows], BOTTOM, TOP),
        title="Commit throughput and latency",
        heading="Median commit latency (ms)",
        caption="commits per second; points are labeled with the number of clients",
    )


def goodput_svg(lines: Lines) -> str:
    """Draw goodput, as a percentage of capacity, against offered load, as a multiple of it."""
    points = [point for line in lines.values() for point in line]
    return _chart(
        lines,
        Axis([point.x for point in points], LEFT, RIGHT),
        LinearAxis([100, *(point.y for point in points)], BOTTOM, TOP, step=20),
        title="Goodput against offered load",
        heading="Goodput (% of capacity)",
        caption="offered load, as a multiple of capacity; etcd is limited by the link",
    )


def _chart(
    lines: Lines, across: Axis, up: Axis | LinearAxis, *, title: str, heading: str, caption: str
) -> str:
    size = f'width="{WIDTH}" height="{HEIGHT}"'
    box = f'viewBox="0 0 {WIDTH} {HEIGHT}"'
    parts = (
        f'<svg xmlns="http://www.w3.org/2000/svg" class="load" {box} {size}>',
        f"<title>{title}</title>",
        f'<style>{STYLE}</style><rect class="ground" {size}/>',
        _text(LEFT, 24, "heading", heading),
        _text(RIGHT, HEIGHT - 14, "axis end", caption),
        *(_across(across.at(tick), f"{tick:,g}") for tick in across.ticks),
        *(_up(up.at(tick), f"{tick:g}") for tick in up.ticks),
        *_lines(lines, across, up),
        "</svg>\n",
    )
    return "\n".join(parts)


def _text(x: float, y: float, css: str, text: object) -> str:
    return f'<text x="{x}" y="{y}" class="{css}">{text}</text>'


def _across(x: float, text: str) -> str:
    grid = f'<path class="grid" d="M{x} {TOP}V{BOTTOM}"/>'
    return grid + _text(x, BOTTOM + 18, "axis middle", text)


def _up(y: float, text: str) -> str:
    grid = f'<path class="grid" d="M{LEFT} {y}H{RIGHT}"/>'
    return grid + _text(LEFT - 8, y + 4, "axis end", text)


def _lines(lines: Lines, across: Axis, up: Axis | LinearAxis) -> Iterator[str]:
    for place, (name, line) in enumerate(lines.items()):
        points = [(across.at(point.x), up.at(point.y), point.label) for point in line]
        path = " ".join(f"{x},{y}" for x, y, _ in points)
        yield f'<polyline class="{name}" points="{path}"/>'
        left = RIGHT - 84 * (len(lines) - place)
        yield f'<polyline class="{name}" points="{left},20 {left + 36},20"/>'
        yield _text(left + 42, 24, "", name)
        for x, y, label in points:
            yield f'<circle class="{name}" cx="{x}" cy="{y}" r="4"/>'
            if label:
                yield _text(x + 7, y + 14, "axis", label)
