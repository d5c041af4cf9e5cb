"""The quick ways to commit a transaction and to acknowledge jobs equal the ordinary ones."""

import random
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest
from msgspec.msgpack import decode

from objects.commands import random_calls
from paxos import blocking
from paxos._engine.client.operations import Priority
from paxos.errors import MisuseError
from paxos.objects._machine.machine import Objects
from paxos.objects._transactions.buffer import TransactionBuffer
from paxos.state_machine import CommandError
from paxos.testing import LocalCluster
from runtime.loopback import free_addresses


def outcome(objects, call):
    try:
        return call.decode(objects.apply(call.payload))
    except CommandError as error:
        return str(error)


def twins(rng):
    """Two machines with the same random state."""
    one, other = Objects(), Objects()
    one.active_version = other.active_version = Objects.version
    for call in islice(random_calls(one, rng), 150):
        assert outcome(one, call) == outcome(other, call)
    return one, other


def plain_call(rng):
    place = rng.choice("ab"), "dict"
    key = b"%d" % rng.randrange(6)
    return rng.choice(
        [
            Objects.get.call(*place, key),
            Objects.get_many.call(*place, [key, b"0"]),
            Objects.put.call(*place, key, b"%d" % rng.randrange(9)),
            Objects.append.call(rng.choice(["jobs", "mail"]), "queue", key),
        ]
    )


def run(buffer, objects, call):
    while query := buffer.next_read(call):
        buffer.load_page(query, query.decode(objects.query(query.payload)))
    return buffer.run(call)


@pytest.mark.parametrize("seed", range(20))
def test_a_plain_transaction_has_the_results_and_effects_of_any_other(seed):
    rng = random.Random(seed)
    quick, ordinary = twins(rng)
    buffers = TransactionBuffer(), TransactionBuffer()
    buffers[1]._make_copy()
    for _ in range(12):
        call = plain_call(rng)
        assert run(buffers[0], quick, call) == run(buffers[1], ordinary, call)
    if seed % 4 == 0:
        conflict = Objects.put.call("a", "dict", b"0", b"other")
        assert outcome(quick, conflict) == outcome(ordinary, conflict)
    commits = [buffer.commit(has_bulk_writes=True) for buffer in buffers]
    assert [commit.name for commit in commits] == ["transact_plain", "transact"]
    assert outcome(quick, commits[0]) == outcome(ordinary, commits[1])
    assert [*quick.snapshot()] == [*ordinary.snapshot()]


def test_another_call_sees_the_plain_writes_before_it():
    buffer, objects = TransactionBuffer(), Objects()
    run(buffer, objects, Objects.put.call("a", "dict", b"0", b"1"))
    assert run(buffer, objects, Objects.remove.call("a", "dict", b"0")) == b"1"
    assert run(buffer, objects, Objects.get.call("a", "dict", b"0")) is None
    assert buffer.commit(has_bulk_writes=True).name == "transact"


def test_a_plain_commit_with_an_undeclared_object_changes_nothing():
    objects = Objects()
    objects.active_version = Objects.version
    writes = [("a", b"0", b"1"), ("b", b"0", b"1")]
    call = Objects.transact_plain.call({"a": ("dict", {})}, writes)
    assert "does not declare" in outcome(objects, call)
    assert not objects.objects


@pytest.mark.parametrize("seed", range(20))
def test_acknowledging_together_leaves_the_items_of_acknowledging_in_turn(seed):
    quick, ordinary = twins(random.Random(seed))
    for lease in [*quick.leases, 99]:
        numbers = [0, *quick._taken_by(lease)] * 2
        results = [outcome(ordinary, Objects.finish.call(lease, each)) for each in numbers]
        assert outcome(quick, Objects.finish_many.call(lease, numbers)) == results
    assert quick.leases == ordinary.leases
    assert quick.objects.keys() == ordinary.objects.keys()
    assert all(quick.objects[name].entries == it.entries for name, it in ordinary.objects.items())


def commands_of_bulk_work(cluster, monkeypatch):
    """Pass 100 jobs through a queue, and return the names of the commands."""
    names = []
    client = cluster.async_cluster.client
    submit = client.submit

    def recording(command, timeout, priority=Priority.NORMAL, on_late=None):
        names.append(decode(command[1:])[0])
        return submit(command, timeout, priority, on_late)

    async def work(objects):
        async def put_all(transaction):
            for number in range(100):
                await transaction.queue[int]("jobs").put(number)

        await objects.transact(put_all)
        jobs = await objects.queue[int]("jobs").receive_many(100)
        assert [job.item for job in jobs] == [*range(100)]
        for job in jobs:
            await job.ack(wait=job is jobs[-1])

    monkeypatch.setattr(client, "submit", recording)
    cluster.run_on_loop(work(cluster.async_cluster))
    return names


def test_a_client_uses_the_quick_commands_after_the_switch_of_formats(monkeypatch):
    with LocalCluster() as cluster:
        cluster.counter("first").add()
        cluster.counter("first").add()
        names = commands_of_bulk_work(cluster, monkeypatch)
    assert names[0] == "transact_plain"
    assert names.count("finish_many") == 1
    assert names.count("finish") <= 1  # an idle client sends the first at once


@pytest.fixture
def cluster(tmp_path):
    file = tmp_path / "cluster.toml"
    with free_addresses(1) as (address,):
        file.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        with blocking.join(file, "A") as joined:
            yield joined


def test_threads_that_share_a_transaction_lose_no_write(cluster):
    def change(transaction):
        rows = transaction.dict[int, int]("rows")

        def write(number):
            rows.set(number, number)
            if number % 50 == 49:  # it moves the buffer to its private copy
                transaction.counter("count").add()

        with ThreadPoolExecutor(8) as threads:
            list(threads.map(write, range(400)))

    cluster.transact(change)
    assert cluster.dict[int, int]("rows").copy() == {number: number for number in range(400)}
    assert cluster.counter("count").get() == 8


def test_a_write_after_its_transaction_is_refused(cluster):
    rows = cluster.transact(lambda transaction: transaction.dict[int, int]("rows"))
    with pytest.raises(MisuseError, match="this transaction has ended"):
        rows.set(1, 1)
