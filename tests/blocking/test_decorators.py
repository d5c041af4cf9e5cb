"""A blocking lock is also a decorator."""

import pytest

from paxos import blocking

LOCKS = {
    "lock": lambda cluster: cluster.lock("a"),
    "semaphore": lambda cluster: cluster.semaphore("a", limit=2),
    "read": lambda cluster: cluster.rwlock("a").read(),
    "write": lambda cluster: cluster.rwlock("a").write(),
    "lead": lambda cluster: cluster.election("a").lead(),
}


@pytest.mark.parametrize("kind", LOCKS)
def test_a_decorated_function_holds_the_lock_during_each_call(paxos_cluster, kind):
    @LOCKS[kind](paxos_cluster)
    def holders(name):
        return len(paxos_cluster.contenders(name))

    assert [holders("a"), holders(name="a"), holders.__wrapped__("a")] == [1, 1, 0]


def test_an_error_of_a_decorated_function_releases_the_lock(paxos_cluster):
    with pytest.raises(ValueError, match="invalid literal"):
        paxos_cluster.lock("a")(int)("one")
    assert paxos_cluster.contenders("a") == []


async def coroutine(): ...


def generator():
    yield


async def async_generator():
    yield


@pytest.mark.parametrize("function", [coroutine, generator, async_generator])
def test_a_function_that_would_run_without_the_lock_is_refused(paxos_cluster, function):
    with pytest.raises(blocking.MisuseError, match="take the lock inside it"):
        paxos_cluster.lock("a")(function)


@pytest.mark.parametrize("method", ["take", "take_with_attempt"])
def test_take_is_no_decorator(paxos_cluster, method):
    block = getattr(paxos_cluster.queue[str]("jobs"), method)()
    with pytest.raises(blocking.MisuseError, match="would drop the job"):
        block(print)


def test_the_handle_of_a_block_tells_whether_its_lock_is_lost(paxos_cluster):
    other = paxos_cluster.connect("other")
    seen = []
    with pytest.raises(blocking.LockLostError), other.lock("a") as held:  # noqa: PT012 - the exit raises
        seen.append(held.is_lost)
        paxos_cluster.cut("other")
        paxos_cluster.sleep(11)
        seen.append(held.is_lost)
    assert seen == [False, True]
