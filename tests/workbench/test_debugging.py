"""What a student sees of a failure, and what debugging may add to a solution."""

import json
import logging
import re
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

import pytest

from paxos.lab._workbench.clicks import Workbench, parse_link
from paxos.workbench import Process
from paxos.workbench._cluster import RunStep
from paxos.workbench._grader import grade_stage
from paxos.workbench._plan import Stage
from paxos.workbench._recording import Recording
from paxos.workbench._rows import rows_of
from paxos.workbench._run import Run
from paxos.workbench._submission import load
from workbench.bugs import MULTI

STUCK = """
from paxos.workbench import Process
class Mine(Process):
    def start(self):
        self.ticks = 0
    def on_timeout(self):
        self.ticks += 1
        {each_tick}
        if self.ticks % {ticks} == 0:
            self.broadcast(("elect", self.ticks))
    def on_message(self, sender, message):
        if message[0] == "elect":
            print("refuses", sender)
"""

DEBUGGED = """
import logging, sys, time
from datetime import datetime
from sys import stderr
from time import monotonic as clock
COUNT, COUNTS, logger = 0, dict(all=0), logging.getLogger("mine")
say = print
def stamp(): return datetime.now().isoformat()
{setup}
class Mine(MultiPaxos):
    total = 0
    def trace(self, is_on, *words):
        if is_on: print(*words)
    def on_request(self, value):
        global COUNT
        {statement}
        super().on_request(value)
"""

ASKED = Run(size=5, steps=(RunStep(1, "request", "A", value="tea"),), heals=True)


@pytest.fixture
def submit(tmp_path, monkeypatch):
    monkeypatch.setattr(logging.root, "handlers", [])
    level = logging.root.level

    def submit(source):
        logging.root.handlers.clear()  # as in a new process
        (tmp_path / "mine.py").write_text(source)
        return load(f"{tmp_path}/mine.py:Mine")

    yield submit
    logging.root.setLevel(level)


def debugged(statement: str, setup: str = "") -> str:
    return MULTI.read_text() + DEBUGGED.format(statement=statement, setup=setup)


def problem_of(submission) -> str | None:
    found = grade_stage(submission, Stage.NO_FAULTS, range(1), is_log=False).counterexample
    return found and found.failure.problem


@pytest.mark.parametrize("ticks", [1, 20])
@pytest.mark.parametrize("each_tick", ["pass", "print('tick', self.ticks)", "self.broadcast('hi')"])
def test_a_failure_of_progress_shows_two_elections_in_few_steps(ticks, each_tick, submit):
    recording = Recording(submit(STUCK.format(ticks=ticks, each_tick=each_tick)), ASKED)
    assert {"refuses A", "refuses B"} <= {frame.printed for frame in recording.frames}
    assert recording.last < 40


def test_a_branch_keeps_the_steps_that_are_not_shown(submit):
    submission = submit(STUCK.format(ticks=20, each_tick="pass"))
    workbench = Workbench(submission, ASKED)
    state = json.loads(workbench.answer(b'{"do": "link"}'))["state"] | {"at": 2}
    click = {"do": 'act [0, "timeout", "A"]', "state": state}
    run, at = parse_link(json.loads(workbench.answer(json.dumps(click).encode()))["link"][1:])
    assert Recording(submission, run).frames[at].nodes["A"].memory == {"ticks": "21"}


@pytest.mark.parametrize(
    ("setup", "statement"),
    [
        ("", "print('hello', file=sys.stderr)"),
        ("", "print('hello', file=stderr)"),
        ("", "logger.warning('hello')"),
        ("", "logging.basicConfig(level='INFO'); logger.info('hello')"),
        ("logging.basicConfig(level='DEBUG', stream=sys.stdout)", "logger.debug('hello')"),
        ("logging.basicConfig(format='%(asctime)s %(message)s')", "logging.error('hello')"),
    ],
)
def test_output_appears_only_under_its_step(setup, statement, submit, capsys):
    submission = submit(debugged(statement, setup))
    assert problem_of(submission) is None
    assert Recording(submission, Run(steps=ASKED.steps)).frames[1].printed.count("hello") == 1
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize(
    "statement",
    [
        "print(time.time(), value)",
        "say(f'{datetime.now():%X} {clock():.3f}')",
        "logger.info('%s', round(time.perf_counter()), extra=dict(at=clock()))",
        "ballot = time.time(); print(ballot)",
        "self.began = clock(); sys.stderr.write(str(clock() - self.began))",
        "self.trace(True, value, stamp())",
        "COUNT += 1; print(COUNT)",
        "COUNTS['all'] = COUNTS['all'] + 1",
        "Mine.total += 1; logger.debug(self.total)",
        "globals()['__pdb_convenience_variables'] = dict()",
    ],
)
def test_a_value_that_is_only_shown_costs_no_points(statement, submit):
    assert problem_of(submit(debugged(statement))) is None


@pytest.mark.parametrize(
    ("statement", "problem"),
    [
        ("if time.time() > 0: print(value)", "nondeterminism"),
        ("now = clock(); print(now); self.broadcast(('prepare', (now, 'A')))", "nondeterminism"),
        ("self.disk.number = time.time_ns()", "nondeterminism"),
        ("self.requests.append(stamp())", "nondeterminism"),
        ("self.trace(clock())", "nondeterminism"),
        ("setattr(self, 'majority', clock())", "nondeterminism"),
        ("print(time.sleep(0))", "nondeterminism"),
        ("COUNT += 1; print(COUNT); self.disk.number = COUNT", "shared state"),
        ("Mine.total += 1; self.majority = self.total", "shared state"),
    ],
)
def test_a_value_that_can_change_the_run_is_refused(statement, problem, submit):
    assert problem_of(submit(debugged(statement))) == problem


class Plain:
    pass


class Slotted:
    __slots__ = ("ballot", "node", "send")


@dataclass
class Record:
    ballot: int = 0
    node: object = None
    send: object = None


def helper_of(kind):
    helper = kind()
    helper.ballot = 1
    helper.node = Process()
    helper.send = helper.node.send
    return helper


@pytest.mark.parametrize("kind", [Plain, Slotted, Record, SimpleNamespace])
def test_a_helper_has_a_row_for_each_variable(kind):
    handlers = {"a": print, "b": partial(print), "c": lambda: None}
    variables = {"leader": helper_of(kind), "scouts": {3: helper_of(kind)}, "handlers": handlers}
    assert rows_of(variables) == {"leader.ballot": "1", "scouts[3].ballot": "1"}


@pytest.mark.parametrize("kind", [Plain, Slotted, Record, SimpleNamespace])
def test_no_row_has_an_address(kind):
    (text,) = rows_of({"all": [helper_of(kind), iter([]), object(), lambda: None]}).values()
    assert not re.search("0x", text)


def test_helpers_that_refer_to_each_other_are_listed_once():
    leader = SimpleNamespace(ballot=1)
    leader.scout = SimpleNamespace(leader=leader)
    assert rows_of({"leader": leader}) == {"leader.ballot": "1", "leader.scout.leader": "<leader>"}
