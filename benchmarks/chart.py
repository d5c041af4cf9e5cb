"""Plot latency against throughput as a self-contained SVG file."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

WIDTH, HEIGHT = 720, 400
LEFT, RIGHT, TOP, BOTTOM = 64, 690, 44, 346

STYLE = """
.load{font:12px system-ui,"Segoe UI","DejaVu Sans",Helvetica,Arial,sans-serif}
.load text{fill:#1b1b1b}.load .axis{fill:#5f5f5f}.load .heading{font-size:15px;font-weight:600}
.load .middle{text-anchor:middle}.load .end{text-anchor:end}
.load .ground,.load circle{fill:#fff}.load .grid{stroke:#dcdcdc;stroke-width:.6}
.load polyline{fill:none}.load polyline,.load circle{stroke-width:2.2}
.load .log{stroke:#0060a8}.load .bare{stroke:#5f5f5f}.load .etcd{stroke:#a85300}
.load polyline.bare{stroke-dasharray:3 3}.load polyline.etcd{stroke-dasharray:9 4}
@media(prefers-color-scheme:dark){.load text{fill:#e8e8e8}.load .axis{fill:#a6adb4}
.load .ground,.load circle{fill:#15181c}.load .grid{stroke:#30353b}
.load .log{stroke:#6cb8ff}.load .bare{stroke:#a6adb4}.load .etcd{stroke:#ffb45e}}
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


def svg(rows: Sequence[Mapping[str, Any]]) -> str:
    """Draw a line for each system, with a point for each number of clients."""
    across = Axis([row["Ops/s"] for row in rows], LEFT, RIGHT)
    up = Axis([row["p50 (ms)"] for row in rows], BOTTOM, TOP)
    size = f'width="{WIDTH}" height="{HEIGHT}"'
    box = f'viewBox="0 0 {WIDTH} {HEIGHT}"'
    parts = (
        f'<svg xmlns="http://www.w3.org/2000/svg" class="load" {box} {size}>',
        "<title>Commit throughput and latency</title>",
        f'<style>{STYLE}</style><rect class="ground" {size}/>',
        _text(LEFT, 24, "heading", "Median commit latency (ms)"),
        _text(
            RIGHT,
            HEIGHT - 14,
            "axis end",
            "commits per second; points are labeled with the number of clients",
        ),
        *(_across(across.at(tick), f"{tick:,.0f}") for tick in across.ticks),
        *(_up(up.at(tick), f"{tick:g}") for tick in up.ticks),
        *_lines(rows, across, up),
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


def _lines(rows: Iterable[Mapping[str, Any]], across: Axis, up: Axis) -> Iterator[str]:
    systems: dict[str, list[tuple[float, float, int]]] = {}
    for row in rows:
        point = across.at(row["Ops/s"]), up.at(row["p50 (ms)"]), row["Clients"]
        systems.setdefault(row["System"], []).append(point)
    for place, (name, points) in enumerate(systems.items()):
        line = " ".join(f"{x},{y}" for x, y, _ in points)
        yield f'<polyline class="{name}" points="{line}"/>'
        left = RIGHT - 84 * (len(systems) - place)
        yield f'<polyline class="{name}" points="{left},20 {left + 36},20"/>'
        yield _text(left + 42, 24, "", name)
        for x, y, clients in points:
            yield f'<circle class="{name}" cx="{x}" cy="{y}" r="4"/>'
            yield _text(x + 7, y + 14, "axis", clients)
