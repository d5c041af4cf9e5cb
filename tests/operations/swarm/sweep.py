# ruff: noqa: T201 - a sweep prints its results
"""Runs a range of seeds, and groups their failures."""

import json
import os
import re
import sys
import time
import traceback
from argparse import ArgumentTypeError
from collections import Counter, defaultdict
from contextlib import nullcontext
from functools import partial

from operations.sequences import map_seeds, sweep_parser
from operations.swarm.features import ACTIONS, FEATURES, switches_of
from operations.swarm.mutants import MUTANTS
from operations.swarm.run import SwarmError, run_seed


def _names(text):
    names = frozenset(text.split(","))
    known = [*FEATURES, *ACTIONS]
    if not names.issubset(known):
        raise ArgumentTypeError(f"choose from {', '.join(known)}")
    return names


def _parse_arguments():
    parser = sweep_parser()
    names = {"type": _names, "default": frozenset(), "metavar": "A,B"}
    parser.add_argument("--on", **names, help="turn on these features or actions")
    parser.add_argument("--off", **names, help="turn them off")
    parser.add_argument("--only", **names, help="perform only these actions")
    parser.add_argument("--actions", type=int, help="how many each seed performs (default: 1 to 3)")
    parser.add_argument("--mutant", choices=MUTANTS, help="plant this bug")
    parser.add_argument("-v", "--verbose", action="store_true", help="print each failed history")
    return parser.parse_args()


def _switches(seed, arguments):
    switches = switches_of(seed)
    if arguments.only:
        switches = switches.difference(ACTIONS) | arguments.only
    return (switches | arguments.on) - arguments.off


def _kind_of(error):
    """Return the start of a message, without its numbers, paths and node IDs."""
    return re.sub(r"/\S+|\b\d+\b|\b[A-Z]\b", "_", str(error).split(";")[0])[:140]


def _try_seed(arguments, seed):
    """Return the steps of a seed. If it fails, print why, and return the error."""
    try:
        with MUTANTS[arguments.mutant].plant() if arguments.mutant else nullcontext():
            return run_seed(seed, _switches(seed, arguments), arguments.actions)
    except SwarmError as error:
        report = f"FAILED {seed} after {time.process_time():.0f} s: {error}\n"
        if arguments.verbose:
            report += "".join(traceback.format_exception(error))
        print(report, end="", file=sys.stderr, flush=True)
        return SwarmError(str(error))  # its traceback would keep the whole site alive


def _cpu_seconds():
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def main():
    arguments = _parse_arguments()
    seeds = range(arguments.first, arguments.end)
    results = map_seeds(partial(_try_seed, arguments), seeds, arguments.workers)
    performed = Counter()
    kinds = defaultdict(list)
    for seed, result in zip(seeds, results, strict=True):
        if isinstance(result, SwarmError):
            kinds[_kind_of(result)].append(seed)
        else:
            performed += result
    failures = sorted(seed for group in kinds.values() for seed in group)
    if arguments.json:
        print(json.dumps({"runs": len(seeds), "failures": failures, "performed": performed}))
    else:
        print(dict(sorted(performed.items())))
        for kind, group in sorted(kinds.items()):
            print(f"{kind}: seeds {group}")
        print(f"{len(seeds)} seeds, {len(failures)} failed, {_cpu_seconds():.0f} CPU seconds")
    return int(bool(failures))
