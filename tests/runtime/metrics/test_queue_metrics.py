"""The lengths of shared queues at `/metrics`."""

import asyncio

from prometheus_client.parser import text_string_to_metric_families

from paxos.objects import join
from paxos.runtime._metrics.queue_lengths import MAX_QUEUES
from runtime.event_loop import in_event_loop
from runtime.metrics.test_health import get, one

__all__ = ["one"]


async def scrape(one):
    """Return the jobs by queue and state, and the number of omitted queues."""
    _, body = await get(one, "/metrics")
    samples = {family.name: family.samples for family in text_string_to_metric_families(body)}
    jobs = {tuple(each.labels.values()): each.value for each in samples["paxos_queue_jobs"]}
    return jobs, samples["paxos_queues_omitted"][0].value


@in_event_loop
async def test_the_jobs_of_a_queue_are_counted_by_state(one, tmp_path):
    async with join(one.cluster, "A", data_dir=tmp_path / "objects") as cluster:
        await cluster.dict[str, int]("stock").set("tea", 1)
        mail = cluster.queue[int]("mail")
        for delay in (None, None, None, None, 60, 60):
            await mail.put(0, delay=delay)
        async with mail.take():
            jobs, _ = await scrape(one)
    assert jobs == {("mail", "ready"): 3, ("mail", "delayed"): 2, ("mail", "in_progress"): 1}


@in_event_loop
async def test_only_the_longest_queues_are_exported(one, tmp_path):
    names = [*map(str, range(600)), "longest", "longest", *["x" * 257] * 3]
    async with join(one.cluster, "A", data_dir=tmp_path / "objects") as cluster:
        await asyncio.gather(*(cluster.queue[int](name).put(0) for name in names))
        jobs, omitted = await scrape(one)
    assert len(jobs) == 3 * MAX_QUEUES
    assert max(jobs.values()) == jobs["longest", "ready"] == 2
    assert omitted == 602 - MAX_QUEUES
