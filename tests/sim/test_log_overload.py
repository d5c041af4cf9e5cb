"""Limited links and disks, large values, and more load than a cluster can carry."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from paxos._engine.pacing.delay_window import DelayWindow
from paxos._wire.rpc import AskForTransfer, Overloaded, Submit
from paxos.heartbeat import NEVER
from paxos.proof.rules.table import rule_of
from paxos.proof.scenario.trace import Replied, TraceEvent
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.log import sharing
from paxos.proof.sim.log.calls import ClientTransport
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.key_value import WITH_OBJECTS, KeyValueAsk, encode_ask
from paxos.proof.sim.log.nodes import FULL_SIZES
from paxos.proof.sim.log.overload import OverloadPhase, real_profile, write_of
from paxos.proof.sim.log.pipes import FRAME_OVERHEAD, Pipe
from paxos.proof.sim.log.plan import (
    Hardware,
    LogPlan,
    LogSimOptions,
    Overload,
    Sharing,
    draw_log_plan,
    with_default_limits,
)
from paxos.proof.sim.log.programs import LockedBlock, Program
from paxos.proof.sim.log.workload import LogWorkload
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.plan import rng_for
from paxos.proof.sim.player import play
from paxos.proof.sim.run import Run
from paxos.state_machine._calls.sessions import ClientRequest, encode_request

SLOW_LINKS = Hardware(link_rate=125_000, buffer=256 << 10, disk_rate=100_000_000)
SLOW_DISKS = Hardware(link_rate=100_000_000, buffer=256 << 10, disk_rate=500_000)
TEN_TIMES = Overload(value_bytes=25_000, factor=10, writers=3)


def quiet_plan(cluster: LogCluster) -> LogPlan:
    """Return a plan without faults or clients."""
    plan = draw_log_plan(0, LogSimOptions(faults=()))
    return replace(
        plan,
        cluster=cluster,
        periods=(),
        turns=(),
        turn=0.0,
        hang_ups=0.0,
        profile=replace(plan.profile, clients=0),
        sharing=Sharing(programs=0, locks=0, length=1.0, rates=(), pauses=0.0, deaths=0.0),
        hardware=None,
        overload=None,
    )


def start(plan: LogPlan) -> LogWorkload:
    """Run until the cluster has a leader. The clients make no calls on their own."""
    run = Run(plan)
    driver = LogWorkload(run, plan)
    for client in (*driver.clients, *driver.sharing.programs):
        client.is_stopped = True
    run.begin(driver)
    run.time.run_until(1.0)
    return driver


def idle_cluster(
    hardware: Hardware, members: str = "ABC", breaks: str | None = None, **settings: object
) -> LogWorkload:
    """Return a run of a cluster with the default limits and a leader, but no faults or clients."""
    cluster = LogCluster(tuple(members), typed=WITH_OBJECTS, origins=1, breaks=breaks, **settings)
    return start(replace(quiet_plan(with_default_limits(cluster)), hardware=hardware))


def largest_write() -> Submit:
    ask = encode_ask(KeyValueAsk("put", "key", "v" * (FULL_SIZES.value - 100)))
    return Submit(1, encode_request(ClientRequest(None, 1, 0, ask)))


def missed_goals(hardware: Hardware, breaks: str | None = None) -> list[str]:
    """Return the goals that a cluster misses at ten times its capacity."""
    driver = idle_cluster(hardware, breaks=breaks)
    OverloadPhase(driver.run, driver.calls, driver.sharing, TEN_TIMES, "ABC").run()
    verdicts = driver.run.verdicts
    assert verdicts.broken or {"goodput-under-overload", "locks-are-kept"} <= verdicts.reached
    return [broke.invariant for broke in verdicts.broken]


def seconds_to_write(driver: LogWorkload, size: int) -> float:
    """Write one value, and return how long that took."""
    time, began, ended = driver.time, driver.time.now, []
    client = ClientTransport(driver.calls, rng_for(0, "client"), real_profile(driver.plan, 10.0))
    operation = write_of(size)
    client.begin(operation, lambda: ended.append(time.now))
    while not ended:
        time.run_until(time.now + 0.1)
        assert driver.run.verdicts.broken == []
    assert operation.reply is not None, operation.reason
    return ended[0] - began


def test_a_pipe_transmits_frames_one_after_another() -> None:
    pipe = Pipe(Hardware(link_rate=1000, buffer=500, disk_rate=1))
    body = bytes(1000 - FRAME_OVERHEAD)
    assert pipe.write(body, latency=0.5, now=0.0) == 1.5
    assert pipe.write(body, latency=0.1, now=0.0) == 2.1
    assert pipe.writable_at == 1.5


def test_a_slow_frame_holds_up_later_ones() -> None:
    pipe = Pipe(SLOW_LINKS)
    arrival = pipe.write(b"first", latency=0.2, now=0.0)
    assert pipe.write(b"second", latency=0.001, now=0.01) == arrival


def test_a_write_takes_as_long_as_the_disk_needs_for_its_bytes() -> None:
    assert 0.1 < seconds_to_write(idle_cluster(SLOW_DISKS), 50_000) < 0.4


@pytest.mark.long
@pytest.mark.parametrize("members", ["ABC", "ABCDE"])
def test_the_largest_value_commits_at_1_mbit_without_an_election(members: str) -> None:
    driver = idle_cluster(SLOW_LINKS, members)
    ballots = [driver.run.node(node_id).log.promised for node_id in members]
    transmission = FULL_SIZES.value / SLOW_LINKS.link_rate
    assert transmission < seconds_to_write(driver, FULL_SIZES.value) < 1.5 * transmission
    assert [driver.run.node(node_id).log.promised for node_id in members] == ballots


@pytest.mark.long
def test_the_largest_value_causes_no_election_after_steady_writes() -> None:
    """The writes use two thirds of each link, and never fill its window."""
    driver = idle_cluster(SLOW_LINKS)
    ballots = [driver.run.node(node_id).log.promised for node_id in "ABC"]
    client = ClientTransport(driver.calls, rng_for(0, "steady"), real_profile(driver.plan, 10.0))
    for number in range(200):
        driver.time.put_in(number / 20, client.begin, write_of(4000), lambda: None)
    driver.time.run_until(driver.time.now + 10.2)
    seconds_to_write(driver, FULL_SIZES.value)
    assert [driver.run.node(node_id).log.promised for node_id in "ABC"] == ballots


@pytest.mark.long
@pytest.mark.parametrize("hardware", [SLOW_LINKS, SLOW_DISKS], ids=["links", "disks"])
def test_goodput_and_locks_survive_ten_times_the_capacity(hardware: Hardware) -> None:
    assert missed_goals(hardware) == []


@pytest.mark.long
@pytest.mark.parametrize("rule", ["admits-by-delay", "renewals-overtake"])
def test_each_goal_catches_the_mutant_of_its_rule(rule: str) -> None:
    assert missed_goals(SLOW_LINKS, breaks=rule)[:1] == [rule_of(rule).breaks]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_the_mutant_without_admission_control_keeps_commands_in_order(seed: int) -> None:
    broken = simulate(seed, LogSimOptions(breaks="admits-by-delay")).broken
    assert broken is None or broken.invariant != "clients-keep-order"


@pytest.mark.long
def test_a_run_over_pipes_can_be_played_as_a_scenario() -> None:
    driver = idle_cluster(SLOW_LINKS)
    seconds_to_write(driver, 20_000)
    played = play(write(driver.plan.cluster, driver.run.commands))
    assert played.broken == []
    assert played.commands == driver.run.commands
    assert "acknowledge" in played.text
    assert played.servers["A"].machine.node == driver.run.node("A")


@pytest.mark.long
@pytest.mark.parametrize(
    "extra_activities",
    [sharing.EXTRA_ACTIVITIES[:3], sharing.EXTRA_ACTIVITIES],
    ids=["three", "all"],
)
def test_seed_7044_passes_at_full_load(extra_activities, monkeypatch):
    """Four clients saturate a leader that admits two calls. None of them may starve."""
    monkeypatch.setattr(sharing, "EXTRA_ACTIVITIES", extra_activities)
    replies = Counter()

    def count_reply(event: TraceEvent) -> None:
        if isinstance(event, Replied):
            replies[type(event.reply)] += 1

    assert simulate(7044, LogSimOptions(plan="long"), count_reply).broken is None
    assert replies[Overloaded] > replies.total() / 10


@pytest.mark.long
def test_large_writes_do_not_time_out_behind_each_other(monkeypatch) -> None:
    """The link is just fast enough for the leader to pipeline two of them."""
    assert simulate(9000027, LogSimOptions()).broken is None
    monkeypatch.setattr(DelayWindow, "pipelined_latency", lambda window, *_: window.latency)
    broken = simulate(9000027, LogSimOptions()).broken
    assert broken is not None, "this seed no longer reaches the situation"
    assert broken.invariant == "goodput-under-overload"


@pytest.mark.long
def test_a_leader_whose_first_commit_is_large_does_not_take_it_for_a_round_trip() -> None:
    driver = idle_cluster(SLOW_LINKS, adaptive=True)
    run = driver.run
    leader = run.stage.leaders.newest
    successor = min({*"ABC"} - {leader})
    overload = Overload(value_bytes=FULL_SIZES.value, factor=2, writers=8)

    class AfterATransfer(OverloadPhase):
        def _acquire_locks(self) -> bool:
            assert super()._acquire_locks()
            driver.calls.ask(leader, AskForTransfer(0, successor))
            assert run.within("transfer", 10, lambda: run.stage.leaders.newest == successor)
            driver.calls.ask(successor, largest_write())
            return True

    AfterATransfer(run, driver.calls, driver.sharing, overload, "ABC").run()
    assert run.verdicts.broken == []
    assert {"goodput-under-overload", "locks-are-kept"} <= run.verdicts.reached


def keep_wanting(program: Program, lock: str, block: LockedBlock | None = None) -> None:
    """Request a lock, and do so again whenever it is lost."""
    if block not in program._blocks:
        block = program.want(lock, NEVER)
    program._time.put_in(0.05, keep_wanting, program, lock, block)


def lock_among_expiring_leases(
    monkeypatch, seed: int, breaks: str | None = None, rivals: int = 3
) -> Run:
    """Check that a client gets a lock, while its rivals each claim four under each new lease.

    Leases last 0.4 s, and the cluster commits one command at a time.
    """
    monkeypatch.setattr(sharing, "ACTIVITIES", ())
    monkeypatch.setattr(sharing, "SHARE_WITH_EXTRAS", 0)
    monkeypatch.setattr(sharing, "SHARE_WITH_DOWNTIME", 0)
    plan = quiet_plan(
        LogCluster(tuple("ABC"), typed=WITH_OBJECTS, origins=1, window=1, batch=1, breaks=breaks)
    )
    rates = (1.0,) * (1 + rivals)
    programs = replace(plan.sharing, programs=len(rates), locks=1, length=0.4, rates=rates)
    driver = start(replace(plan, seed=seed, profile=real_profile(plan, 10.0), sharing=programs))
    for rival in driver.sharing.programs[1:]:
        for number in range(4):
            keep_wanting(rival, f"lock {number} of {rival.number}")
    driver.time.run_until(2.0)
    driver.sharing.check_progress([*"ABC"])
    assert driver.sharing.programs[0].slow_opens, "the cluster was never overloaded"
    return driver.run


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_expiring_leases_do_not_keep_a_cluster_overloaded(seed: int, monkeypatch) -> None:
    run = lock_among_expiring_leases(monkeypatch, seed)
    assert run.verdicts.broken == []
    assert "lock" in run.took


@pytest.mark.long
def test_an_overload_that_the_clients_sustain_does_not_excuse_a_missing_lock(monkeypatch) -> None:
    """Even the mutant can get the lock by chance, so this checks the first run that does not."""
    rule = "slow-leases-are-renewed-first"
    runs = (lock_among_expiring_leases(monkeypatch, seed, rule) for seed in range(5))
    starved = next(run for run in runs if "lock" not in run.took)
    assert [broke.invariant for broke in starved.verdicts.broken] == ["locks-come-free"]


@pytest.mark.long
def test_a_client_needs_a_long_lease_if_renewals_alone_overload_the_cluster(monkeypatch) -> None:
    run = lock_among_expiring_leases(monkeypatch, seed=0, rivals=6)
    assert run.verdicts.broken == []
    assert sharing.LONG_LEASE_GOAL in run.took
