"""Searches each stage for a failure, and shrinks it."""

from collections.abc import Iterator
from contextlib import nullcontext
from typing import NamedTuple

from paxos.workbench._adversary import Adversary
from paxos.workbench._capture import without_output
from paxos.workbench._cluster import ProcessCluster
from paxos.workbench._episodes import Episodes
from paxos.workbench._failure import Failure, FailureKind
from paxos.workbench._plan import Stage
from paxos.workbench._run import PlayedRun, Run, Shrinker, finish, stopped
from paxos.workbench._submission import Submission
from paxos.workbench._terms import Terms

RUNS = {
    Stage.NO_FAULTS: 150,
    Stage.LOSS: 2000,
    Stage.DELAY: 4000,
    Stage.DUPLICATES: 2000,
    Stage.CRASHES: 4000,
}


class _Schedule(NamedTuple):
    """A way to generate the faults of a run."""

    driver: type[Adversary | Episodes | Terms]
    four_nodes_from: float
    five_nodes_from: float
    """Shares of a stage. Small clusters come first, since their failures are shorter."""

    healing_interval: int
    """Healing costs more than the faults do, so only one in this many runs checks progress."""

    def size(self, share_done: float) -> int:
        """Return the number of nodes."""
        if share_done < self.four_nodes_from:
            return 3
        return 4 if share_done < self.five_nodes_from else 5


_ATTEMPTS = _Schedule(Adversary, 0.85, 0.93, healing_interval=10)
_EPISODES = _Schedule(Episodes, 0.75, 0.85, healing_interval=5)
_TERMS = _Schedule(Terms, 0, 0, healing_interval=10)

_SEEDS_PER_TERMS_RUN = 20
"""The stage with delays ends with extra runs of `_TERMS`, one per this many seeds."""

_AUDITED_RUNS = 10
"""The first runs of each stage are also checked for the use of real time."""

_SHORT_ENOUGH = 35
_MAX_FAILURES = 5
"""While the shortest failure has more steps than that, the search goes on, up to this many."""


class FailedRun(NamedTuple):
    failure: Failure
    run: Run | None
    """None if the failure cannot be replayed."""


class StageResult(NamedTuple):
    stage: Stage
    runs: int
    counterexample: FailedRun | None


def grade(
    submission: Submission, *, is_log: bool, first_seed: int = 0, effort: int = 1
) -> Iterator[StageResult]:
    """Yield the result of each stage, up to the first one that fails."""
    for stage in Stage:
        seeds = range(first_seed, first_seed + effort * RUNS[stage])
        result = grade_stage(submission, stage, seeds, is_log=is_log)
        yield result
        if result.counterexample is not None:
            return


def grade_stage(submission: Submission, stage: Stage, seeds: range, *, is_log: bool) -> StageResult:
    """Play about as many runs as there are seeds, until a short failure is found."""
    with submission.supervised(), without_output():
        result = _search(submission, stage, seeds, is_log)
    shared_state = submission.shared_state_failure()
    if shared_state is not None:  # it is the likely cause of any other failure
        return result._replace(counterexample=FailedRun(shared_state, None))
    return result


def _search(submission: Submission, stage: Stage, seeds: range, is_log: bool) -> StageResult:
    found: list[Shrinker] = []
    runs = 0
    for schedule, empty in _empty_runs(stage, seeds, is_log):
        with submission.without_real_time() if runs < _AUDITED_RUNS else nullcontext():
            run, failure = _play(submission, stage, schedule, empty)
        runs += 1
        if failure is None:
            continue
        if failure.problem is FailureKind.NONDETERMINISM or submission.shared_state_failure():
            return StageResult(stage, runs, FailedRun(failure, None))
        shrinker = Shrinker(submission, run, failure)
        if not shrinker.is_repeatable():
            return StageResult(stage, runs, FailedRun(_unrepeatable(failure), None))
        shrinker.shrink()
        found.append(shrinker)
        if len(shrinker.run.steps) <= _SHORT_ENOUGH or len(found) == _MAX_FAILURES:
            break
    if not found:
        return StageResult(stage, runs, None)
    shortest = min(found, key=lambda shrinker: len(shrinker.run.steps))
    if not shortest.is_repeatable():
        return StageResult(stage, runs, FailedRun(_unrepeatable(shortest.failure), None))
    return StageResult(stage, runs, FailedRun(shortest.failure, shortest.run))


def _empty_runs(stage: Stage, seeds: range, is_log: bool) -> Iterator[tuple[_Schedule, Run]]:
    """Yield runs without steps. The schedules take turns, and each begins with the first seed."""
    has_faults = stage is not Stage.NO_FAULTS
    schedules = (_ATTEMPTS, _EPISODES) if has_faults else (_ATTEMPTS,)
    for index in range(len(seeds)):
        turn, position = divmod(index, len(schedules))
        schedule = schedules[position]
        heals = not has_faults or turn % schedule.healing_interval == 0
        yield schedule, Run(schedule.size(index / len(seeds)), seeds[turn], is_log, heals=heals)
    if stage is Stage.DELAY:  # these come last, because their failures are the longest
        for turn, seed in enumerate(seeds[::_SEEDS_PER_TERMS_RUN]):
            heals = turn % _TERMS.healing_interval == 0
            yield _TERMS, Run(_TERMS.size(1), seed, is_log, heals=heals)


def _play(submission: Submission, stage: Stage, schedule: _Schedule, run: Run) -> PlayedRun:
    cluster = ProcessCluster(submission, run.size, run.seed)
    try:
        cluster.start()
        schedule.driver(cluster, stage, heals=run.heals).play()
    except Failure as failure:
        return stopped(cluster, run, failure)
    return finish(cluster, run)


def _unrepeatable(failure: Failure) -> Failure:
    sentence = (
        f"{failure.sentence} The same steps then gave another result: look for a clock, "
        "an unseeded random generator, or state outside of self."
    )
    return Failure(FailureKind.NONDETERMINISM, sentence)
