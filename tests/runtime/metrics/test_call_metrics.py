"""`/metrics` counts the runs of each command and query."""

import time
from contextlib import suppress

from prometheus_client.parser import text_string_to_metric_families

from boundary.kit import Nodes
from paxos._engine.pacing.budget import stopped_clock
from paxos._engine.reports.calls import OTHER, CallStats
from paxos.errors import MisuseError, PaxosError
from paxos.runtime._metrics.prometheus import Metrics
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from paxos.state_machine._operator.calls import SELECT, Statement, encode_call
from runtime.event_loop import in_real_time, with_threads
from runtime.loopback import free_addresses


class Till(TypedStateMachine):
    cents: int = 0

    @command
    def pay(self, cents: int) -> None:
        if cents < 0:
            raise CommandError("no refunds")
        self.cents += 100 // cents

    @command
    def a_command_whose_name_has_more_than_31_characters(self) -> None:
        start = time.perf_counter()
        while time.perf_counter() < start + 0.002:
            pass

    @query
    def share(self, people: int) -> int:
        if people < 0:
            raise CommandError("nobody")
        return self.cents // people


class Stranger(TypedStateMachine):
    @command
    def steal(self) -> None:
        pass

    @command
    def pay(self, coins: str) -> None:
        pass


async def samples_after(tmp_path, *, commands=(), queries=(), address="127.0.0.1:7001"):
    (tmp_path / "cluster.toml").write_text(
        f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n'
    )
    async with Nodes(tmp_path) as nodes:
        await nodes.start("A", Till)
        for send, calls in (nodes.call, commands), (nodes.ask, queries):
            for call in calls:
                with suppress(PaxosError, CommandError, ZeroDivisionError):
                    await send(call)
        server = nodes.servers["A"]
        _, body = await Metrics(server, server._monitors, tmp_path).page(accept="")
    families = text_string_to_metric_families(body.decode())
    samples = [sample for family in families for sample in family.samples]
    return {(each.name, *each.labels.values()): each.value for each in samples}


@with_threads
async def test_runs_rejections_and_errors_are_counted_by_method(tmp_path):
    arguments = [5, 5, 5, -1, -1, 0]
    samples = await samples_after(
        tmp_path, commands=map(Till.pay.call, arguments), queries=map(Till.share.call, arguments)
    )
    for method in ("command", "pay"), ("query", "share"):
        assert samples["paxos_calls_total", *method] == 6
        assert samples["paxos_call_duration_seconds_count", *method] == 6
        assert samples["paxos_call_failures_total", *method, "rejected"] == 2
        assert samples["paxos_call_failures_total", *method, "error"] == 1


@with_threads
async def test_a_caller_adds_no_label(tmp_path):
    samples = await samples_after(
        tmp_path, commands=[Stranger.steal.call(), Stranger.pay.call("x")]
    )
    assert "steal" not in str(samples)
    assert samples["paxos_call_failures_total", "command", "(other)", "error"] == 1
    assert samples["paxos_call_failures_total", "command", "pay", "error"] == 1


def test_a_mistake_of_the_operator_is_no_failure_of_the_class():
    stats = CallStats([OTHER], stopped_clock)
    call = encode_call(SELECT, Statement("selcet 1"))
    stats.add_runs([call], [0.0, 0.0])
    stats.of(call).add_error(MisuseError())
    other = stats.by_name[OTHER]
    assert (other.durations.count, other.errors) == (0, 0)


@in_real_time
async def test_a_run_is_timed(tmp_path):
    slow = Till.a_command_whose_name_has_more_than_31_characters
    with free_addresses(1) as (address,):
        samples = await samples_after(tmp_path, commands=[slow.call()], address=address)
    assert samples["paxos_call_duration_seconds_sum", "command", slow.name] >= 0.002
