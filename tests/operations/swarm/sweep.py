# ruff: noqa: T201 - a sweep prints its results
"""Runs a range of seeds, and groups their failures."""

import gc
import json
import re
import sys
import time
import traceback
from argparse import ArgumentTypeError
from collections import Counter, defaultdict
from contextlib import nullcontext

from operations.sequences import sweep_parser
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


def main():
    arguments = _parse_arguments()
    gc.freeze()
    seeds = range(arguments.first, arguments.end)
    performed = Counter()
    kinds = defaultdict(list)
    for seed in seeds:
        try:
            with MUTANTS[arguments.mutant].plant() if arguments.mutant else nullcontext():
                performed += run_seed(seed, _switches(seed, arguments), arguments.actions)
        except SwarmError as error:
            kinds[_kind_of(error)].append(seed)
            print(f"FAILED {seed} after {time.process_time():.0f} s: {error}", file=sys.stderr)
            if arguments.verbose:
                traceback.print_exception(error)
        gc.collect()
        gc.freeze()  # or each collection would visit the cached classes of all earlier seeds
    failures = sorted(seed for group in kinds.values() for seed in group)
    if arguments.json:
        print(json.dumps({"runs": len(seeds), "failures": failures, "performed": performed}))
    else:
        print(dict(sorted(performed.items())))
        for kind, group in sorted(kinds.items()):
            print(f"{kind}: seeds {group}")
        print(f"{len(seeds)} seeds, {len(failures)} failed, {time.process_time():.0f} CPU seconds")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
