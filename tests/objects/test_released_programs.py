"""What worked with a release gives the same result today.

`PAXOS_SEED` selects the random programs, and `PAXOS_PROGRAMS` sets their number.
"""

import json
import os
import re
import subprocess
import sys
from datetime import timedelta
from functools import cache
from pathlib import Path

import pytest

import paxos
from objects.programs import generate, use_as_key, use_in_set
from objects.samples import Filled, Hidden
from releases import RELEASES, ROOT, source_of
from runtime.loopback import free_addresses

SEED = int(os.environ.get("PAXOS_SEED", "0"))
COUNT = int(os.environ.get("PAXOS_PROGRAMS", "1500"))

pytestmark = pytest.mark.long
NEXT_RELEASE = "unreleased"


def is_refused(outcome, reason):
    return re.match(f"MisuseError: cannot store .*({reason})", outcome["error"] or "") is not None


def corrections(program, old, new):
    """Yield each deliberate change: its release, and whether it explains this difference."""
    was_altered = not old["is_equal"]
    is_key = program.script in (use_as_key, use_in_set)

    # A value that would be read back differently is refused.
    yield "0.4.0", was_altered and is_refused(new, "would be read back")
    # A key comes back in the form that it shares with all equal keys.
    yield "0.4.0", is_key and new["error"] is None and (new["is_equal"] or was_altered)
    # An unequal member of a union, a masked secret and an excluded field are refused.
    yield "0.6.0", was_altered and is_refused(new, "members of a union|masks|excludes")
    # A record or an enum member no longer becomes one of an unrelated class.
    yield (
        "0.6.0",
        is_refused(new, r"\([A-Z]\w+\) would be read back as [A-Z]\w+\. (Convert|Classes)"),
    )
    # A set, which has no order, no longer stands for the fields of a record.
    yield "0.6.0", is_refused(new, r"\(Span\) .* as \w*set|set\) .* as Span")
    # A validator may not replace a value, or make one up from a value of an unrelated type.
    is_made_up = program.declared in (bytes, timedelta, Hidden) and "model" in program.containers
    is_replaced = Filled.__name__ in str(program.declared)
    yield "0.6.0", was_altered and (is_made_up or is_replaced) and is_refused(new, "Declare a type")
    # None is refused where it stands for both a stored value and its absence.
    is_ambiguous = re.search(
        "has a key with the value None|None could mean|first item .* is None", new["error"] or ""
    )
    yield "0.12.0", is_ambiguous is not None


def since(release):
    names = [*RELEASES]
    return [] if release == NEXT_RELEASE else names[names.index(release) :]


def is_compatible(release, program, old, new):
    """Whether each step that succeeded with a release has the same result, or a corrected one."""
    has_same_results = new["results"][: len(old["results"])] == old["results"]
    has_new_error = new["error"] is not None and old["error"] is None
    if has_same_results and not has_new_error:
        return True
    for corrected_in, applies in corrections(program, old, new):
        if applies and release not in since(corrected_in):
            return True
    return False


@pytest.fixture(scope="module")
def report_of(tmp_path_factory):
    """Runs the programs with a release, or by default with the code under test."""

    @cache
    def run(release=None):
        directory = tmp_path_factory.mktemp("programs")
        source = Path(paxos.__file__).parents[1]
        if release is not None:
            source = source_of(release)
        path = os.pathsep.join(map(str, [source, ROOT / "tests"]))
        environment = os.environ | {"PYTHONPATH": path, "PYTHONHASHSEED": str(SEED)}
        with free_addresses(1) as (address,):
            command = [sys.executable, "-m", "objects.programs", *map(str, [SEED, COUNT, address])]
            report = json.loads(subprocess.check_output(command, cwd=directory, env=environment))
        assert Path(report["source"]).is_relative_to(source)
        return report

    return run


@pytest.mark.parametrize("release", since("0.3.0"))
def test_a_program_that_worked_gives_the_same_results(report_of, release):
    before = report_of(release)["programs"]
    after = report_of()["programs"]
    worked = sum(outcome["error"] is None for outcome in before)
    assert worked > 200
    differences = [
        f"{program}\n  was {old}\n  now {new}"
        for program, old, new in zip(generate(SEED, COUNT), before, after, strict=True)
        if not is_compatible(release, program, old, new)
    ]
    if differences:
        pytest.fail("\n".join([f"PAXOS_SEED={SEED}", *differences]), pytrace=False)


@pytest.mark.parametrize("release", since("0.5.0"))
@pytest.mark.parametrize("index", range(3), ids=["empty", "small", "larger"])
def test_a_dump_has_the_same_lines_and_loads(report_of, release, index):
    old = report_of(release)["dumps"][index]
    new = report_of()["dumps"][index]
    expected = old["results"]
    if release == "0.6.0":  # it separated the lines of an object
        expected = [sorted(lines, key=lambda line: line["name"]) for lines in expected]
    assert new == {"results": expected, "error": None}, f"PAXOS_SEED={SEED}"
