"""Takes the calls of a class whose commands run once, from their admission to their replies.

They have an `Admission` of their own, so that a slow command delays no shared object. It comes
before the evaluation, because it may reorder or refuse calls, which would break a chain of records.
"""

import itertools
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import astuple

from paxos._engine.calls.admission import Admission
from paxos._engine.calls.requests import PendingRequests
from paxos._engine.calls.waiting import WaitingClients
from paxos._engine.capacity.quota import Denial, Quota
from paxos._engine.events import Client, Outputs
from paxos._engine.leadership.backlog import Backlog
from paxos._engine.leadership.preface import Preface
from paxos._engine.once.chain import Chain
from paxos._engine.once.evaluate import Conditions, Evaluate, Task
from paxos._engine.once.routing import Route, Routing
from paxos._engine.once.rows_upkeep import CommitRows, RowsUpkeep
from paxos._engine.once.runner import Runner, name_of_task
from paxos._engine.reports.stats import Stats
from paxos._engine.storage.activations import Activations
from paxos._wire.reports import RunningMigration
from paxos._wire.rpc import ClusterFull, Declined, LogReply, Submit, Unclear
from paxos.log.log_node import LogMachine
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._calls.sessions import (
    ClientRequest,
    Outcome,
    RecordPart,
    command_in,
    decode_requests,
)
from paxos.state_machine._disk.migrations import next_batch, scripted_storage_of
from paxos.state_machine._errors import MachineError, words
from paxos.state_machine._evaluation.schema import SchemaError
from paxos.state_machine._fenced_calls import FENCE_MARK, Fences, is_for_objects, split_fences
from paxos.state_machine._inspection.logged_calls import typed_name_of
from paxos.state_machine._inspection.migration_methods import migration_limits
from paxos.state_machine._levels import LEVEL_2
from paxos.state_machine._once.applier import StepOutcomes
from paxos.state_machine._once.handles import names_in_force
from paxos.state_machine._once.recorded import Recorded, recorded_of
from paxos.state_machine._once.records import (
    PART_BYTES,
    ClientCall,
    DueTimer,
    Migration,
    NewCluster,
)
from paxos.state_machine._replica.replica import executor_of
from paxos.timing import NEVER

MAX_TIMERS: Final = 256
"""How many timers a job takes. The next ones wait until these are applied."""

PART_OVERHEAD: Final = 256
"""The maximum bytes that a part takes besides its data."""


_TIMED_OUT: Final = (
    "the migration to version {} has not ended within the timeout, and was undone: activate again "
    "with a longer timeout or none, or correct the script and deploy again"
)


class Outlets(NamedTuple):
    """What the pipeline needs from its service."""

    append: Callable[[list[bytes]], None]
    """Appends commands to the log."""

    propose: Callable[[Client, Submit], None]
    """Puts a call itself into the log, and replies once it is applied."""

    refusal: Callable[[int], LogReply]
    """Returns the reply to a call that was not applied, and may be retried."""

    preface: Preface
    """Has the wall clock."""

    stats: Stats
    activations: Activations


class Pipeline:
    """Exists on each node whose class may run once, and works while that node leads."""

    def __init__(
        self,
        machine: LogMachine[bytes],
        requests: PendingRequests,
        routing: Routing,
        quota: Quota,
        out: Outputs,
        outlets: Outlets,
        *,
        new_admission: Callable[[WaitingClients], Admission],
        max_command_seconds: float,
    ) -> None:
        self._machine = machine
        self._requests = requests
        self._routing = routing
        self._quota = quota
        self._out = out
        self._outlets = outlets
        self._activations = outlets.activations
        self._clients = WaitingClients(out)
        limits = machine.node.log.slots.limits
        self.admission = new_admission(self._clients)
        part_bytes = min(PART_BYTES, limits.batch_weight - PART_OVERHEAD)
        self._runner = Runner(self, out, max_command_seconds, part_bytes, requests.command_stats)
        self._executor = executor_of(requests.replica)
        self._executor.on_record = self._on_part
        has_database = scripted_storage_of(requests.replica.machine) is not None
        self._upkeep = RowsUpkeep(requests, out) if has_database else None
        self._migration_limits = migration_limits(requests.replica.machine)
        self._names_in_force: dict[str, str] = {}
        self._answered = 0
        self.due = NEVER
        """When `advance` must be called."""

        self.has_work = True
        """Whether `advance` may have something to do."""

        self._backlog = Backlog(machine, requests.replica)
        self._were_timers_behind = False
        """Whether the latest job had timers behind its calls. It may have ended before them."""

        self._denial: Denial | None = None
        """What the quota said when the latest job began."""

        self._has_hook_failed = False
        """Whether `on_new_cluster` or a due migration has. It then runs again only for a call."""

    @property
    def _is_migrating(self) -> bool:
        return bool(self._activations.pending) or self._runner.migration is not None

    def running_migration(self, now: float) -> RunningMigration | None:
        """Return the migration that this node is running as the leader."""
        task = self._runner.migration
        if task is None:
            return None
        name = str(task.cause.last) if isinstance(task.cause, Migration) else name_of_task(task)
        return RunningMigration(name, now - self._runner.started_at)

    def wake(self) -> None:
        """Have `advance` look at the time, the leadership and the replica again."""
        self.has_work = True

    def review(self) -> None:
        """Look for work after an entry, which may have made a timer due, or voided a record."""
        if self._upkeep is not None and (self._upkeep.has_work or self._is_migrating):
            self.has_work = True
        elif not self.has_work and self._requests.is_leading:
            chain = self._runner.chain
            self.has_work = chain is None or chain.has_work or bool(self._runner.waiting)

    def offer(self, client: Client, call: Submit, now: float) -> bool:
        """Take a request if it calls the user's class, unless that runs on every node."""
        command = command_in(call.request)
        if command is None or is_for_objects(command):
            return False
        if self._runner.chain is None and self._routing.route() is Route.PROPOSE:
            return False
        self.has_work = True
        if not self.admission.offer(client, call, now):
            self._out.replies.append((client, self._outlets.refusal(call.number)))
        return True

    def advance(self, now: float, *, leads: bool, held_until: float) -> None:
        """Do what is possible now. New calls wait for a leader, unless `held_until` is `NEVER`."""
        runner = self._runner
        admission = self.admission
        if now >= runner.due or runner.migration or self._activations.pending:
            self._enforce_limits(now, leads=leads)
            self._answer_activations(now)  # or an overdue one would begin, and have no limit
        if held_until != NEVER:
            admission.expire(now)
        elif not leads:
            self.give_up()
        elif admission.has_commands:
            self._admit(admission.batches(now, in_flight=runner.is_busy))
        upkeep = self._upkeep
        if leads and (upkeep is None or upkeep.job is None):
            self._lead(now)
        if self._answered:
            self._measure_answers()
        self.due = runner.due
        self.has_work = admission.has_commands
        if self.has_work:
            batch_due = admission.batcher.due if held_until == NEVER else held_until
            self.due = min(runner.due, batch_due, admission.expires_at)
        elif not runner.is_busy:  # otherwise, `end_job` or the entry of a record comes next
            self.review()
        if upkeep is not None:
            self.due = min(self.due, self._advance_database(upkeep, now))

    def _advance_database(self, upkeep: RowsUpkeep, now: float) -> float:
        """Run the chosen steps, and answer the activations. Return the next deadline."""
        due = upkeep.advance(now, is_thread_free=self._runner.job is None)
        return min(due, self._answer_activations(now))

    def _answer_activations(self, now: float) -> float:
        """Send the replies that are due, and return the next deadline."""
        if not self._activations.pending:
            return NEVER
        may_time_out = not self._runner.has_proposed_migration
        return self._activations.advance(now, may_time_out=may_time_out)

    def _enforce_limits(self, now: float, *, leads: bool) -> None:
        """End a command or migration that has run out of time, or is in vain."""
        runner = self._runner
        if runner.migration is not None:
            self._end_vain_migration(runner.migration, now, leads=leads)
        if now >= runner.due:
            runner.abandon_job(now)
        if not leads:
            self._activations.give_up()
        running = None if runner.job is None else runner.job.tasks[0].cause
        if not isinstance(running, Migration) or self._is_active(running):
            return
        if self._activations.is_overdue(running.first, now):
            runner.start_over()
            self._activations.fail(running.first, _TIMED_OUT.format(running.last))

    def _end_vain_migration(self, task: Task, now: float, *, leads: bool) -> None:
        """Abandon a `@migration` whose record could not take effect, because commands wait."""
        call = task.cause
        if not isinstance(call, ClientCall):
            return
        if not leads:
            self._runner.start_over()
            self._runner.abandon_migration("this node no longer leads", now)
        elif self._executor.sessions.is_settled(call.session, call.sequence):
            self._runner.abandon_migration("its caller has left", now)

    def _is_active(self, migration: Migration) -> bool:
        """Whether calls need this migration, because its version is active already."""
        return migration.last <= own_machine(self._requests.replica.machine).active_version

    def end_job(self, job: Evaluate | CommitRows, now: float) -> None:
        """Take the results of a job. Raises `MachineError` if the node must stop."""
        self.has_work = True
        if isinstance(job, CommitRows):
            job.upkeep.end_job()
            return
        self._quota.headroom.admitted += max(job.growth, 0)
        self._runner.end_job(job, now)

    def on_low_memory(self, job: Evaluate, now: float) -> None:
        """Fail the running command, before it takes the memory that the node needs."""
        self._runner.on_low_memory(job, now)

    def _on_part(self, part: RecordPart, outcomes: StepOutcomes) -> None:
        if outcomes:  # the part itself was counted when it was chosen
            self._outlets.stats.commands += len(outcomes) - 1
        if self._runner.chain is not None:
            self._runner.on_part(part, outcomes)
        if self._answered:
            self._measure_answers()

    def _measure_answers(self) -> None:
        heartbeats = self._machine.node.heartbeats
        round_trip = heartbeats.timeout + heartbeats.disk_lag
        self.admission.applied(self._answered, self._requests.now, max_round_trip=round_trip)
        self._answered = 0

    def on_refused(self, commands: Sequence[bytes]) -> None:
        """Handle commands that the log has refused. Without a part, no later record can apply."""
        if any(isinstance(request, RecordPart) for request in decode_requests(commands)):
            self.give_up()

    def give_up(self) -> None:
        """Send all clients elsewhere, because this node cannot get their records chosen."""
        self.has_work = True
        self._backlog.reset()
        self._has_hook_failed = False
        runner = self._runner
        runner.start_over()
        if not self._clients.count:
            return
        proposed = [task.request for task in runner.waiting if task.was_proposed]
        runner.waiting.clear()
        self.admission.interrupted()
        self.admission.refuse_all()
        self._clients.give_up(proposed, Unclear)
        self._clients.give_up_all(self._outlets.refusal)

    def _admit(self, batches: Iterable[list[bytes]]) -> None:
        requests = [*itertools.chain.from_iterable(batches)]
        has_names = self._executor.sessions.level >= LEVEL_2
        for data, request in zip(requests, decode_requests(requests), strict=True):
            if not isinstance(request, ClientRequest):  # it is too large, which the log answers
                self._forward(data)
                continue
            session, sequence, acknowledged_below, command = astuple(request)
            fences: Fences = []
            if command.startswith(FENCE_MARK):
                fences, command = split_fences(command)
            name = typed_name_of(command) if has_names else ""
            cause = ClientCall(session, sequence, acknowledged_below, fences, name)
            task = Task(cause, command, data)
            if self._migration_limits:
                task.migration_seconds = self._migration_limits.get(typed_name_of(command), 0.0)
            self._runner.waiting.append(task)

    def _lead(self, now: float) -> None:
        runner = self._runner
        recorded = recorded_of(self._executor.machine)
        chain = runner.chain
        if chain is not None:
            is_spent = chain.is_closed and not chain.records
            if is_spent or chain.recorded is not recorded:  # a snapshot may have replaced it
                runner.start_over()
            elif chain.unsent and (commands := chain.take_commands()):
                self._outlets.append(commands)
        if runner.job is not None:
            return
        if runner.chain is None:
            self._begin_chain(recorded)
        chain = runner.chain
        if chain is None or not chain.may_grow:
            return
        if runner.waiting or chain.has_work or self._activations.pending:
            self._start_job(chain, now)

    def _begin_chain(self, recorded: Recorded | None) -> None:
        """Fork the state, once this leader has applied all that earlier ones have left."""
        if not self._backlog.is_applied():
            return
        route = self._routing.route()
        if route is Route.EVALUATE and recorded is not None:
            _require_fitting_class(recorded)
            self._names_in_force = names_in_force(recorded, self._executor.sessions.level)
            self._runner.begin(recorded, self._machine.node.log.ballot)
            self._forward_calls_too_far()
        while route is Route.PROPOSE and self._runner.waiting:
            self._forward(self._runner.waiting.popleft().request)
        if route is Route.REFUSE:
            self._activations.fail(0, self._routing.refusal)
            requests = [task.request for task in self._take_calls(len(self._runner.waiting))]
            self._clients.give_up(requests, partial(Declined, reason=self._routing.refusal))
            self._answered += len(requests)

    def _forward_calls_too_far(self) -> None:
        """Let the log refuse calls beyond their session's window. Each run would void a chain."""
        waiting = self._runner.waiting
        is_too_far = self._executor.sessions.is_too_far
        for task in [waiting.popleft() for _ in range(len(waiting))]:
            match task.cause:
                case ClientCall(session, sequence, below) if is_too_far(session, sequence, below):
                    self._forward(task.request)
                case _:
                    waiting.append(task)

    def _start_job(self, chain: Chain, now: float) -> None:
        recorded = chain.recorded
        wanted = self._activations.pending and self._activations.wanted
        if not recorded.is_preparing and not wanted:
            tasks = self._take_tasks(chain)
        elif chain.records or (self._has_hook_failed and not self._runner.waiting and not wanted):
            return
        else:
            tasks = [Task(self._preparation_of(recorded), b"")]
        if not tasks:
            return
        self._denial = self._quota.denial_of_growth()
        conditions = Conditions(
            own_machine(self._executor.machine).active_version,
            recorded.read_clock(self._outlets.preface.unix_time),
            recorded.host.surroundings(self._names_in_force),
            is_full=self._denial is not None,
            room=self._quota.room_for_growth() if len(tasks) > 1 else NEVER,
            slot=self._requests.replica.applied_below,
            format_level=self._executor.sessions.level,
            tracer=self._executor.tracer,
            rows=None if self._upkeep is None else recorded.rows,
            clock=self._requests.command_stats.clock,
        )
        self._runner.start_job(chain.new_job(tasks, conditions), now)

    def _preparation_of(self, recorded: Recorded) -> Migration | NewCluster:
        """Return what must run next, before any call."""
        if versions := recorded.due_migrations:
            return Migration(versions.start, versions.start)
        if recorded.new_cluster_at is not None:
            return NewCluster(recorded.new_cluster_at)
        versions = next_batch(self._requests.replica.machine, self._activations.wanted)
        return Migration(versions[0], versions[-1])

    def _take_tasks(self, chain: Chain) -> list[Task]:
        """Return the calls and then the timers, which get a job of their own every other time."""
        waiting = self._runner.waiting
        count = len(waiting)
        if self._migration_limits:
            count = next((n for n, task in enumerate(waiting) if task.migration_seconds), count)
            if waiting and not count:  # a migration must be the only step that is not chosen
                return [] if chain.records else self._take_calls(1)
        if not chain.recorded.host.has_due_timers():
            self._were_timers_behind = False
            return self._take_calls(count)
        timers = self._due_timers(chain)
        calls = [] if timers and self._were_timers_behind else self._take_calls(count)
        self._were_timers_behind = bool(calls and timers)
        return calls + timers

    def _take_calls(self, count: int) -> list[Task]:
        """Return the first waiting calls, apart from those that their sessions would not run."""
        waiting = self._runner.waiting
        sessions = self._executor.sessions
        tasks: list[Task] = []
        for _ in range(count):
            task = waiting.popleft()
            call = task.cause
            if isinstance(call, ClientCall) and sessions.is_settled(call.session, call.sequence):
                self._forward(task.request)  # a deposed leader may not know its session
            else:
                tasks.append(task)
        return tasks

    def _due_timers(self, chain: Chain) -> list[Task]:
        host = chain.recorded.host
        # Timers come last in their job. Those that have run stay due until they are applied.
        if any(isinstance(each.tasks[-1].cause, DueTimer) for each in chain.records):
            return []
        return [Task(timer, timer.call) for timer in host.due_timers(MAX_TIMERS)]

    def _forward(self, request: bytes) -> None:
        for client, number in self._clients.pop(request):
            self._outlets.propose(client, Submit(number, request))
            self._answered += 1

    def client_of(self, task: Task) -> Client:
        """Return a client that waits for a task, or None."""
        return self._clients.first_for(task.request)

    def answer(self, requests: list[bytes], outcomes: list[Outcome]) -> None:
        """Reply with the outcomes that the log has given these requests."""
        self._answered += self._clients.send_outcomes(requests, outcomes)

    def refuse(self, task: Task, error: BaseException | None) -> None:
        """Reply that a task was not recorded, because of this error, or else for lack of room."""
        reply: Callable[[int], LogReply] = self._outlets.refusal
        requests = [task.request]
        if isinstance(task.cause, Migration) and not self._is_active(task.cause):
            self._activations.fail(task.cause.first, str(error))
            return
        if error is not None:
            self._has_hook_failed = True
            reason = (
                f"no command runs until {name_of_task(task)} has succeeded. Fix it, and restart "
                f"the nodes. It has raised {words(error):.800}"
            )
            self._activations.fail(0, reason)
            reply = partial(Declined, reason=reason)
            requests = [each.request for each in self._runner.waiting]
            self._runner.waiting.clear()
        elif self._denial is Denial.REFUSED:
            reply = partial(ClusterFull, reason=self._quota.reason())
        self._clients.give_up(requests, reply)
        self._answered += len(requests)


def _require_fitting_class(recorded: Recorded) -> None:
    """Stop a node that has learned the schema after its start. It would fail calls and timers."""
    try:
        recorded.blueprint.layout(recorded.tree.root)
    except SchemaError as error:
        raise MachineError(f"this node cannot lead, so it is stopping: {error}") from error
