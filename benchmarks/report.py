"""Print the benchmark results as tables, and write them into a page.

    python benchmarks/report.py FILE [PAGE]

FILE is the output of pytest --benchmark-json. In PAGE, each table goes between two comments: one
with its name, and `end`. A chart of the commits is written next to the page.

A benchmark either supplies `rows` for the table of its group, or gets one row among the components:
its rate in the median run, and its ratio to the baseline of its group. `count` is the number of
operations per run. `wanted` and `wanted_rate` are goals for the ratio and the rate.

Goals appear only in the terminal, never in the page. A missed goal is not a failure.
"""

import json
import platform
import re
import shutil
import statistics
import subprocess
import sys
import sysconfig
from collections import defaultdict
from collections.abc import Sequence
from decimal import ROUND_FLOOR, Context
from pathlib import Path
from typing import Any, TypeAlias

import chart

import paxos

Row: TypeAlias = dict[str, float | str]


def against(figure: float, goal: float | None, sign: str = "≥") -> str:
    """Format a figure with its goal, if any. The goal is a minimum (≥) or a maximum (≤)."""
    if goal is None:
        return _text(figure)
    reached = figure >= goal if sign == "≥" else figure <= goal
    return f"{_text(figure)} ({sign} {_text(goal)}{'' if reached else ': missed'})"


def rounded_down(figure: float) -> float:
    """Drop the digits that a table does not show, so that it cannot round the figure up."""
    if figure >= 100:
        return int(figure)
    digits = 2 if figure < 1 else 3
    return float(Context(digits, ROUND_FLOOR).create_decimal(str(figure)))


def median_ratio(ours: Sequence[float], theirs: Sequence[float]) -> float:
    """Return the median of the rounds' ratios, rounded down."""
    ratios = [own / other for own, other in zip(ours, theirs, strict=True)]
    return rounded_down(statistics.median(ratios))


def is_missed(text: str) -> bool:
    """Return whether a formatted table has a figure that misses its goal."""
    return ": missed)" in text


def without_goals(row: Row) -> Row:
    """Remove the goals that `against` added."""
    return {head: re.sub(r" \([≥≤].*\)$", "", _text(cell)) for head, cell in row.items()}


def table(rows: Sequence[Row]) -> str:
    """Format rows as a Markdown table, aligned so that it is also readable in a terminal."""
    cells = [[*rows[0]], *([_text(cell) for cell in row.values()] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    sides = ["<" if cell[:1].isalpha() else ">" for cell in cells[1]]
    cells.insert(1, [":--" if side == "<" else "--:" for side in sides])
    line = "|".join(f" {{:{side}{width}}} " for side, width in zip(sides, widths, strict=True))
    return "\n".join(f"|{line.format(*row)}|" for row in cells)


def _text(cell: float | str) -> str:
    if isinstance(cell, str):
        return cell
    return f"{cell:,.0f}" if cell >= 100 else f"{cell:.2g}" if cell < 1 else f"{cell:.3g}"


def _part(benchmark: dict[str, Any], base: dict[str, Any] | None) -> Row:
    extra, rate = benchmark["extra_info"], _rate(benchmark)
    name = benchmark["name"].removeprefix("test_").replace("_", " ")
    ratio = "" if base is None else against(rate / _rate(base), extra.get("wanted"))
    return {
        "Measurement": benchmark["group"],
        "Variant": re.sub(r"\[(.*)]", r", \1", name),
        "Per second": against(rate, extra.get("wanted_rate")),
        "Ratio": ratio,
    }


def _rate(benchmark: dict[str, Any]) -> float:
    """Return the operations per second of the median run."""
    count: int = benchmark["extra_info"].get("count", 1)
    median: float = benchmark["stats"]["median"]
    return count / median


def _etcd() -> str:
    if not (program := shutil.which("etcd")):
        return ""
    done = subprocess.run([program, "--version"], capture_output=True, text=True, check=True)
    return f", etcd {done.stdout.split()[2]}"


def _interpreter(version: str) -> str:
    """Describe this interpreter, which must be the one that ran the benchmarks."""
    name = f"{platform.python_implementation()} {version}"
    # Debian makes a profile-guided build without the configure option.
    if sys.base_prefix == "/usr" and Path("/etc/debian_version").exists():
        return f"{name} (the optimized build of {platform.freedesktop_os_release()['NAME']})"
    options = sysconfig.get_config_var("CONFIG_ARGS") or ""
    if "--enable-optimizations" in options:
        return f"{name} (an optimized build)"
    return f"{name} (built without `--enable-optimizations`)"


def tables(benchmarks: Sequence[dict[str, Any]]) -> dict[str, list[Row]]:
    """Group the results into tables, by table name."""
    found: dict[str, list[Row]] = defaultdict(list)
    bases = {b["group"]: b for b in benchmarks if b["extra_info"].get("is_baseline")}
    for benchmark in benchmarks:
        if "rows" in benchmark["extra_info"]:
            found[benchmark["group"]] += benchmark["extra_info"]["rows"]
        else:
            found["parts"].append(_part(benchmark, bases.get(benchmark["group"])))
    return found


def filled(page: str, texts: dict[str, str]) -> str:
    """Insert each text at the comment that has its name."""
    for name, text in texts.items():
        before, mark, rest = page.partition(f"<!-- {name} -->\n")
        if mark:
            page = f"{before}{mark}\n{text}\n\n{rest[rest.index('<!-- end -->') :]}"
    return page


def publish(name: str, rows: Sequence[Row], page: Path | None) -> bool:
    """Print a table with its goals, and write it into the page. Return whether all are met."""
    text = table(rows)
    sys.stdout.write(f"\n{name}\n\n{text}\n")
    if page is not None:
        plain = table([*map(without_goals, rows)])
        page.write_text(filled(page.read_text(), {name: plain}))
    return not is_missed(text)


def main(results: Path, page: Path | None = None) -> None:
    """Print the tables, and write them into the page."""
    measured = json.loads(results.read_text())
    machine, found = measured["machine_info"], tables(measured["benchmarks"])
    cpu = machine["cpu"]
    texts = {name: table(rows) for name, rows in found.items()}
    texts["machine"] = (
        f"Measured with Plain Paxos {paxos.__version__} "
        f"on {cpu['count']} cores ({cpu.get('brand_raw', machine['machine'])}), "
        f"{machine['system']}, {_interpreter(machine['python_version'])}{_etcd()}."
    )
    for name, text in texts.items():
        sys.stdout.write(f"\n{name}\n\n{text}\n")
    if page is not None:
        texts |= {name: table([*map(without_goals, rows)]) for name, rows in found.items()}
        if "commits" in found:
            picture = page.with_suffix(".svg")
            picture.write_text(chart.svg(found["commits"]))
            texts["commits"] += f"\n\n![Throughput and latency of commits]({picture.name})"
        page.write_text(filled(page.read_text(), texts))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
