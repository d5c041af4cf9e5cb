"""`paxos demo`: run one of the demos, and check the final state."""

import argparse
import asyncio
import os
import secrets
import shlex
import tempfile
from pathlib import Path

from rich.text import Text

from paxos.cli._demo.decision import DecisionDemo
from paxos.cli._demo.log import LogDemo
from paxos.cli._shell.output import FAILED, OK, Answer, Output, create_directory
from paxos.durable.disk import real_disk
from paxos.errors import MisuseError


def demo(options: argparse.Namespace, out: Output) -> Answer:
    """Run a demo in a temporary directory, or in `--keep`. Fails if any check fails."""
    real_disk()  # fail at once on a platform that cannot run nodes
    if options.keep is None:
        with tempfile.TemporaryDirectory(prefix="paxos-demo-") as directory:
            return _play(options, out, Path(directory))
    answer = _play(options, out, create_directory(options.keep))
    out.print(f"The data directories are in {options.keep}")
    return answer


def _play(options: argparse.Namespace, out: Output, directory: Path) -> Answer:
    """Run the demo, then print its checks and the command that repeats it."""
    seed: int = secrets.randbelow(1_000_000) if options.seed is None else options.seed
    demo = _prepare(options, out, directory, seed)
    asyncio.run(demo.play())
    checks = demo.checks()
    out.print()
    for check in checks:
        verdict = Text("holds", "green") if check.holds else Text("BROKEN", "bold red")
        out.print(Text(f"{check.name:<12}"), verdict, Text(f"  {check.detail}"))
    answer = {"seed": seed, "seconds": round(demo.seconds, 3)} | demo.measurements(out)
    mode_flags = "--log" if options.log else f"--nodes {len(demo.nodes)}"
    value_flags = "".join(f" --value {shlex.quote(value)}" for value in options.value or ())
    out.print(f"\nRun it again: paxos demo {mode_flags} --seed {seed}{value_flags}")
    answer["checks"] = {check.name: check.holds for check in checks}
    answer["timeline"] = demo.entries
    broken = [check.name for check in checks if not check.holds]
    if broken:
        return FAILED, answer | {"error": f"broken: {', '.join(broken)}"}
    return OK, answer


def _prepare(
    options: argparse.Namespace, out: Output, directory: Path, seed: int
) -> DecisionDemo | LogDemo:
    if options.log:
        if options.nodes is not None or options.value:
            raise MisuseError("--log has three nodes and its own values: omit --nodes and --value")
        return LogDemo(out, directory, seed)
    values = [os.fsencode(value) for value in options.value or ("tea", "coffee")]
    if len(values) != 2:
        raise MisuseError("the demo has two proposers: give --value twice, or not at all")
    count = 5 if options.nodes is None else options.nodes
    return DecisionDemo(out, directory, count, values, seed)
