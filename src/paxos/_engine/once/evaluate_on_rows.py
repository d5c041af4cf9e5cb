"""The job that runs commands or a migration on the leader's database."""

from collections.abc import Callable
from functools import partial
from typing import override

from msgspec.structs import replace

from paxos._engine.once.evaluate import Conditions, Evaluate, Run, Task
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._database.rows import RowsFork, Written
from paxos.state_machine._evaluation.evaluator import Context, Evaluation, Evaluator
from paxos.state_machine._evaluation.limits import (
    MAX_CHANGE_BYTES,
    release_memory,
    size_of_effect,
    too_many_changes,
)
from paxos.state_machine._levels import LEVEL_2
from paxos.state_machine._once.records import Migration, RecordStep
from paxos.state_machine._operator.calls import DRY_RUN_HEADS
from paxos.state_machine._tree.tree import Tree


class EvaluateOnRows(Evaluate):
    """Each step also gets the statements that its command has run."""

    def __init__(
        self,
        fork: Tree,
        evaluator: Evaluator,
        tasks: list[Task],
        conditions: Conditions,
        rows: RowsFork,
    ) -> None:
        super().__init__(fork, evaluator, tasks, conditions)
        self._rows = rows
        self._written = Written()
        """What the latest command has done, unless it is undone."""

        self._kept_error: BaseException | None = None
        """Its error, if it has `atomic=False`."""

    @override
    def perform(self, must_stop: Callable[[], bool]) -> None:
        self._rows.run_series(partial(self._run_tasks, must_stop))
        self.is_fork_lost = self._rows.is_stale

    def _run_tasks(self, must_stop: Callable[[], bool]) -> None:
        if not must_stop():  # no command is to blame for the time that the database has needed
            super().perform(must_stop)

    @override
    def _run(self, task: Task, index: int, context: Context) -> Run:
        if isinstance(task.cause, Migration):
            run = self._migrate(task.cause, context)
        else:
            run = super()._run(task, index, context)
        statements, _, wants_scan = self._written
        if run.step is None or run.error is not self._kept_error:
            statements = b""
        elif statements or wants_scan:
            run = Run(replace(run.step, statements=statements, wants_scan=wants_scan), run.error)
            self._bytes += len(statements)
        self._rows.end(statements)
        self.is_fork_lost = self._rows.is_stale
        return run

    def _migrate(self, migration: Migration, context: Context) -> Run:
        is_new = migration.last <= context.active_version
        written = self._rows.migrate(migration.first, migration.last, context.now, is_new=is_new)
        self._written = written
        if written.error is not None:
            return Run(None, written.error)
        return Run(RecordStep(migration, Verdict.ANSWERED, b""))

    @override
    def _evaluate(self, task: Task, context: Context) -> Evaluation:
        evaluate = super()._evaluate
        evaluations: list[Evaluation] = []

        def run_command() -> bool:
            evaluations.append(evaluate(task, context))
            return evaluations[0].is_undone

        used_before = self._rows.used_bytes() if self.conditions.is_full else 0
        written = self._rows.run(
            run_command,
            context.now,
            migrates=task.migration_seconds > 0,
            has_checksums=self.conditions.format_level >= LEVEL_2,
        )
        self._written = Written()
        self._kept_error = None
        if not evaluations:
            return Evaluation(error=written.error)
        (evaluation,) = evaluations
        if written.error is not None and evaluation.error is not None:
            release_memory(evaluation.error)
        if written.error is not None or evaluation.is_undone:
            return Evaluation(error=written.error or evaluation.error)
        effect_bytes = sum(map(size_of_effect, evaluation.effects))
        if len(written.statements) + effect_bytes > MAX_CHANGE_BYTES:
            return Evaluation(error=too_many_changes())
        if task.command.startswith(DRY_RUN_HEADS):
            return evaluation
        self._written = written
        self._kept_error = evaluation.error
        growth = len(written.statements)
        if self.conditions.is_full and not evaluation.adds_data:
            growth = self._rows.used_bytes() - used_before
        return replace(evaluation, growth=evaluation.growth + growth)
