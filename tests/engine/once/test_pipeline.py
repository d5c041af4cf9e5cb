"""The leader runs a command once, and every node applies its record."""

from itertools import count

import pytest

from engine.service_cluster import Cluster
from paxos._engine.events import CallBatch, Called, JobDone
from paxos._wire.rpc import Answered, NotLeader, Submit, Unclear
from paxos.log.messages import AcceptIn
from paxos.state_machine import (
    ClientRequest,
    CommandError,
    MachineError,
    OpenSession,
    Origin,
    TypedStateMachine,
    Verdict,
    command,
    encode_request,
)
from paxos.state_machine._calls.sessions import CloseSession
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._once.records import PART_BYTES
from support.ledger import replace_number

runs = []
"""The arguments of each run of a command, on any node."""

draws = count()


class Raffle(TypedStateMachine):
    tickets: dict[str, int]
    blob: bytes = b""

    @command
    def draw(self, name: str) -> int:
        runs.append(name)
        self.tickets[name] = next(draws)
        return self.tickets[name]

    @command
    def total(self) -> int:
        return len(self.tickets)

    @command
    def fill(self, size: int) -> None:
        self.blob = bytes(size)

    @command
    def echo(self, size: int) -> bytes:
        runs.append(size)
        self.tickets["echo"] = next(draws)
        return bytes(size)

    @command
    def fail(self, is_local: bool) -> None:
        self.tickets["failed"] = 1
        raise MachineError("no disk") if is_local else KeyError("nobody")


@pytest.fixture
def cluster():
    runs.clear()
    return Cluster(make=Raffle, origin=Origin(7, 0), segment_bytes=1 << 20).elect("A")


def submit(call, session=None, sequence=0, acknowledged_below=0):
    request = ClientRequest(session, sequence, acknowledged_below, call.payload)
    return Submit(0, encode_request(request))


def open_session(cluster, number=1):
    return cluster.call("A", Submit(0, encode_request(OpenSession(number)))).outcome.session


def result_of(reply, call):
    return call.decode(reply.outcome.value())


def tickets_of(cluster):
    cluster.run(1)
    return [dict(cluster[name].replica.machine.tickets) for name in "ABC"]


def test_a_command_runs_once_and_all_nodes_have_its_effect(cluster):
    call = Raffle.draw.call("ann")
    ticket = result_of(cluster.call("A", submit(call)), call)
    assert tickets_of(cluster) == [{"ann": ticket}] * 3
    assert runs == ["ann"]


def test_a_follower_redirects_a_call_without_running_it(cluster):
    assert isinstance(cluster.call("B", submit(Raffle.draw.call("ann"))), NotLeader)
    assert runs == []


def test_a_retry_gets_the_first_result_without_another_run(cluster):
    request = submit(Raffle.draw.call("ann"), open_session(cluster))
    first = cluster.call("A", request).outcome
    again = cluster.call("A", request).outcome
    assert (again.answer, again.repeated, runs) == (first.answer, True, ["ann"])


def test_a_retry_joins_its_running_original(cluster):
    request = submit(Raffle.draw.call("ann"), open_session(cluster))
    cluster.holds_code = True
    numbers = [cluster.send("A", request) for _ in range(2)]
    cluster.run_held_job()
    assert len({cluster.replies[number].outcome for number in numbers}) == 1
    assert runs == ["ann"]


def test_a_command_sees_the_changes_of_one_that_is_not_chosen_yet(cluster):
    cluster.lost = (AcceptIn,)
    cluster.send("A", submit(Raffle.draw.call("ann")))
    total = Raffle.total.call()
    number = cluster.send("A", submit(total))
    cluster.run(0.1)
    assert number not in cluster.replies
    assert cluster["A"].replica.machine.tickets == {}
    cluster.lost = ()
    cluster.run(1.5)
    assert result_of(cluster.replies[number], total) == 1


def test_the_call_after_one_whose_session_has_ended_runs_again_without_its_change(cluster):
    session = open_session(cluster)
    cluster.holds_code = True
    first = cluster.send("A", submit(Raffle.draw.call("ann"), session))
    total = Raffle.total.call()
    second = cluster.send("A", submit(total))
    cluster.call("A", Submit(0, encode_request(CloseSession(session))))
    cluster.holds_code = False
    cluster.run_held_job()
    cluster.run(0.1)
    assert cluster.replies[first].outcome.verdict is Verdict.SESSION_EXPIRED
    assert result_of(cluster.replies[second], total) == 0
    assert tickets_of(cluster) == [{}] * 3


def test_a_job_that_ends_after_the_leader_has_changed_has_no_effect(cluster):
    cluster.holds_code = True
    number = cluster.send("A", submit(Raffle.draw.call("ann")))
    cluster.disconnect("A")
    cluster.run(10)
    cluster.run_held_job()
    cluster.silent.clear()
    assert isinstance(cluster.replies[number], NotLeader)
    assert tickets_of(cluster) == [{}] * 3


def test_the_outcome_of_a_proposed_record_is_unknown_after_the_leader_has_changed(cluster):
    cluster.silent.add("A")
    number = cluster.send("A", submit(Raffle.draw.call("ann")))
    cluster.run(10)
    assert isinstance(cluster.replies[number], Unclear)


def test_an_endless_command_fails_at_the_limit_and_the_next_one_runs(cluster):
    cluster.holds_code = True
    endless = cluster.send("A", submit(Raffle.draw.call("ann")))
    _, job = cluster.held_jobs.pop()
    job.running = 0
    cluster.holds_code = False
    cluster.run(14.9)
    assert endless not in cluster.replies
    cluster.run(0.2)
    with pytest.raises(CommandError, match=r"draw has run for more than 15 s.*max_command_seconds"):
        cluster.replies[endless].outcome.value()
    assert cluster.abandoned == [job]
    job.perform(lambda: False)  # its thread ends after all
    cluster.give("A", JobDone(job))
    total = Raffle.total.call()
    assert result_of(cluster.call("A", submit(total)), total) == 0


def test_a_slow_command_delays_no_other_request(cluster):
    cluster.holds_code = True
    cluster.send("A", submit(Raffle.draw.call("ann")))
    assert isinstance(cluster.call("A", Submit(0, encode_request(OpenSession(1)))), Answered)


def test_a_large_record_travels_in_parts(cluster):
    size = 10 * PART_BYTES
    cluster.call("A", submit(Raffle.fill.call(size))).outcome.value()
    cluster.run(1)
    assert [len(cluster[name].replica.machine.blob) for name in "ABC"] == [size] * 3


def test_half_a_record_changes_nothing_and_is_dropped_by_the_next_leader(cluster):
    transmit = cluster.transmit

    def lose_the_leader_halfway(sender, recipient, event):
        if len(recorded_of(cluster["B"].replica.machine).parts) >= 2:
            cluster.silent.add("A")
        transmit(sender, recipient, event)

    cluster.transmit = lose_the_leader_halfway
    cluster.send("A", submit(Raffle.fill.call(12 * PART_BYTES)))
    cluster.run(10)
    (leader,) = [name for name in "BC" if cluster[name].leads]
    cluster.call(leader, submit(Raffle.draw.call("ann"))).outcome.value()
    assert cluster[leader].replica.machine.blob == b""
    assert recorded_of(cluster[leader].replica.machine).parts == []


def test_a_result_that_is_too_large_to_cache_is_sent_once(cluster):
    call = Raffle.echo.call(100_000)
    request = submit(call, open_session(cluster))
    assert result_of(cluster.call("A", request), call) == bytes(100_000)
    assert cluster.call("A", request).outcome.verdict is Verdict.TOO_LARGE


def test_a_result_that_is_too_large_to_send_undoes_its_command(cluster):
    reply = cluster.call("A", submit(Raffle.echo.call(2 << 20)))
    with pytest.raises(CommandError, match="the limit is 1048576"):
        reply.outcome.value()
    assert tickets_of(cluster) == [{}] * 3


def test_a_bug_undoes_its_command_and_reaches_the_caller(cluster):
    reply = cluster.call("A", submit(Raffle.fail.call(is_local=False)))
    with pytest.raises(KeyError, match="nobody"):
        reply.outcome.value()
    assert tickets_of(cluster) == [{}] * 3


def test_a_machine_error_stops_the_leader_before_it_proposes_anything(cluster):
    next_slot = cluster["A"].node.log.proposer.next_slot
    with pytest.raises(MachineError, match=r"no disk.*the next leader runs the call"):
        cluster.call("A", submit(Raffle.fail.call(is_local=True)))
    assert cluster["A"].node.log.proposer.next_slot == next_slot


def test_each_node_counts_the_calls_that_share_a_record(cluster):
    cluster.run(1)
    before = cluster["A"].stats.commands
    calls = [
        Called(f"client {n}", replace_number(submit(Raffle.total.call(), None, n), n))
        for n in range(10)
    ]
    cluster.give("A", CallBatch(calls))
    cluster.run(1)
    assert [cluster[name].stats.commands - before for name in "ABC"] == [10, 10, 10]


@pytest.mark.long
def test_the_calls_beyond_a_burst_of_large_results_are_refused_without_a_run():
    cluster = Cluster("A", Raffle, origin=Origin(7, 0), segment_bytes=1 << 22).elect("A")
    session = open_session(cluster)
    cluster.run(1)  # the leader switches formats
    runs.clear()
    echo = Raffle.echo.call(1_000_000)
    numbers = range(100, 160)
    calls = [
        Called(f"client {n}", replace_number(submit(echo, session, n - 100), n)) for n in numbers
    ]
    cluster.give("A", CallBatch(calls))
    cluster.run(1)
    verdicts = [cluster.replies[number].outcome.verdict for number in numbers]
    assert verdicts == [Verdict.ANSWERED] * 17 + [Verdict.TOO_FAR_AHEAD] * 43
    assert len(runs) < 30
