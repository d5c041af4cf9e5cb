"""Replays a run, and describes each step for the terminal and the lab."""

from collections.abc import Callable
from io import StringIO
from typing import NamedTuple

from paxos.workbench._capture import output_to
from paxos.workbench._cluster import Decision, MessageID, ProcessCluster, RunStep
from paxos.workbench._highlights import StepOutcome, highlights
from paxos.workbench._rows import rows_of
from paxos.workbench._run import PlayedRun, Run, replay
from paxos.workbench._submission import Submission
from paxos.workbench._values import describe

_MAX_PRINTED = 1000
_BUILT_IN = ("name", "nodes", "disk", "_workbench")


class NodeView(NamedTuple):
    is_running: bool
    disk: dict[str, str]
    memory: dict[str, str]
    decided: dict[int, str]


class Frame(NamedTuple):
    """A step, and the state after it. The start and the end of healing have no step."""

    step: RunStep | None
    caption: str
    printed: str
    nodes: dict[str, NodeView]
    in_flight: tuple[MessageID, ...]
    decisions: list[Decision]
    steps_done: int
    """The number of steps so far. After the network heals, not each has a frame."""


class _Replay:
    """Plays a run, and reports the output and the decisions of each step."""

    def __init__(self, submission: Submission, run: Run) -> None:
        self.cluster = ProcessCluster(submission, run.size, run.seed)
        self._submission = submission
        self._run = run
        self._printed = StringIO()
        self._decided: dict[str, dict[int, str]] = {name: {} for name in self.cluster.names}

    def play(self, after_step: Callable[[str, list[Decision]], None]) -> PlayedRun:
        self.cluster.after_step = lambda: after_step(self._take_output(), self._take_decisions())
        with self._submission.supervised(), output_to(self._printed):
            return replay(self.cluster, self._run)

    def _take_output(self) -> str:
        printed = self._printed.getvalue()[:_MAX_PRINTED].rstrip()
        self._printed.seek(0)
        self._printed.truncate()
        return printed

    def _take_decisions(self) -> list[Decision]:
        decisions: list[Decision] = []
        for name, decided in self.cluster.decided.items():
            if decided != self._decided[name]:
                new = sorted(decided.items() - self._decided[name].items())
                decisions += [Decision(name, slot, value) for slot, value in new]
                self._decided[name] = dict(decided)
        return decisions


def _healing_highlights(submission: Submission, run: Run) -> set[int]:
    """Rehearse a run, and return the IDs of the steps to show after its network heals."""
    rehearsal = _Replay(submission, run)
    cluster = rehearsal.cluster
    outcomes: list[StepOutcome] = []

    def note(printed: str, decisions: list[Decision]) -> None:
        if len(cluster.steps) > len(run.steps):
            step = cluster.steps[-1]
            outcomes.append(StepOutcome(step, cluster.sent_kinds, bool(decisions), printed))

    rehearsal.play(note)
    return highlights(outcomes)


class Recording:
    """The frames of a run. Frame 0 is the start, and a failure is in the last frame."""

    def __init__(self, submission: Submission, run: Run) -> None:
        self.run = run
        self.frames: list[Frame] = []
        self._highlights = _healing_highlights(submission, run) if run.heals else set[int]()
        player = _Replay(submission, run)
        self._cluster = player.cluster
        performed, self.failure = player.play(self._record_step)
        self.healed_at = min(len(run.steps), len(performed.steps))
        """The last frame before the network heals, if it does."""

        if run.heals:
            skipped = len(self._cluster.steps) - self.last
            caption = "The network healed at the dashed line."
            if skipped:
                caption += f" Steps not drawn, such as idle ticks and repeats: {skipped:,}."
            self._record(None, caption, "", [])

    @property
    def last(self) -> int:
        """The number of the last frame."""
        return len(self.frames) - 1

    def text_of(self, id: MessageID) -> str:
        """Describe a message."""
        return describe(self._cluster.sent[id])

    def steps_until(self, at: int) -> tuple[RunStep, ...]:
        """Return all steps that lead to a frame, including those that are not shown."""
        frame = self.frames[max(0, min(at, self.last))]
        return tuple(self._cluster.steps[: frame.steps_done])

    def _record_step(self, printed: str, decisions: list[Decision]) -> None:
        steps = self._cluster.steps
        if not steps:
            self._record(None, "The nodes start.", printed, [])
        elif len(steps) <= len(self.run.steps) or steps[-1].id in self._highlights:
            caption = self._caption(steps[-1])
            gap = len(steps) - self.frames[-1].steps_done
            if gap > 1:
                caption = f"({gap:,} steps later) {caption}"
            self._record(steps[-1], caption, printed, decisions)

    def _record(
        self, step: RunStep | None, caption: str, printed: str, decisions: list[Decision]
    ) -> None:
        cluster = self._cluster
        nodes = {name: self._view(name) for name in cluster.names}
        for node, slot, value in decisions:
            caption += f" {node} decides {value!r} in slot {slot}."
        in_flight = tuple(cluster.in_flight)
        frame = Frame(step, caption, printed, nodes, in_flight, decisions, len(cluster.steps))
        self.frames.append(frame)

    def _view(self, name: str) -> NodeView:
        process = self._cluster.running.get(name)
        attributes = {} if process is None else vars(process)
        memory = rows_of({key: value for key, value in attributes.items() if key not in _BUILT_IN})
        disk = rows_of(vars(self._cluster.disks[name]))
        return NodeView(process is not None, disk, memory, dict(self._cluster.decided[name]))

    def _caption(self, step: RunStep) -> str:
        node = step.node
        if step.message is not None:
            sender = "itself" if step.message.sender == node else step.message.sender
            message = f"{self.text_of(step.message)} from {sender}"
            if step.verb == "drop":
                return f"{node} misses {message}."
            again = " again" if step.verb == "duplicate" else ""
            return f"{node} receives {message}{again}."
        match step.verb:
            case "request":
                return f"A client asks {node} for {step.value!r}."
            case "crash":
                return f"{node} crashes."
            case "restart":
                return f"{node} restarts."
            case "drop all":
                return "All messages in flight are lost."
            case _:
                times = f" {step.ticks} times" if step.ticks > 1 else ""
                return f"{node} times out{times}."
