"""Who learns that a command of a lease has failed, and whether that command is repeated."""

from __future__ import annotations

import asyncio

import pytest

from objects.direct import DirectCluster, without_nodes
from objects.local import logged
from paxos.objects import (
    CommandError,
    MisuseError,
    OverloadedError,
    UnavailableError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.runtime import RefusedError
from runtime.event_loop import other_tasks

# Ephemeral keys.


@pytest.mark.parametrize(
    ("cause", "error", "message"),
    [
        (UnreachableError("no node is up"), UnreachableError, "no node is up"),
        (OverloadedError("too busy"), OverloadedError, "too busy"),
        (UnknownOutcomeError("no reply"), UnreachableError, "nothing was done"),
    ],
)
@without_nodes
async def test_a_key_that_gets_no_lease_in_time_is_never_set_and_reports_why(
    local: DirectCluster,
    cause: Exception,
    error: type[Exception],
    message: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    local.timeout = 0.5
    client = local.client
    client.fail("open_lease", cause)
    started = local.now
    with pytest.raises(error, match=message):
        await local.dict[str, int]("alive").set("web", 1, ephemeral=True)
    assert 0.5 <= local.now - started < 0.7
    client.heal()
    await asyncio.sleep(0.3)
    assert "put_under" not in client.sent
    assert set(logged(caplog)) == {f"open_lease failed: {cause}"}


@without_nodes
async def test_a_refused_lease_fails_all_waiting_locks_and_keys(local: DirectCluster) -> None:
    denied = RefusedError("this token may only read")
    local.client.fail("open_lease", denied)
    setting = local.dict[str, int]("alive").set("web", 1, ephemeral=True)
    calls = [setting, local.acquire("x"), local.acquire("y")]
    assert await asyncio.gather(*calls, return_exceptions=True) == [denied] * 3


@without_nodes
async def test_a_timeout_names_the_node_that_blocks_an_activation(local: DirectCluster) -> None:
    local.log.start_without_objects()
    local.client.fail("activate", RefusedError("C has no objects"))
    with pytest.raises(UnavailableError, match="and reachable, or C has no objects"):
        await local.acquire("x", timeout=0)
    local.timeout = 0.1
    with pytest.raises(RefusedError, match="C has no objects"):
        await local.dict[str, int]("alive").set("web", 1, ephemeral=True)


@without_nodes
async def test_a_failed_write_raises_its_error_and_is_not_repeated(
    local: DirectCluster,
) -> None:
    client = local.client
    errors = OverloadedError("too busy"), CommandError("no"), UnknownOutcomeError("no reply")
    for error in errors:
        client.fail("put_under", error, times=1)
        with pytest.raises(type(error), match=str(error)):
            await local.dict[str, int]("alive").set("web", 1, ephemeral=True)
    await asyncio.sleep(0.3)
    assert client.sent.count("put_under") == len(errors)


@without_nodes
async def test_a_lease_is_renewed_for_as_long_as_a_key_may_depend_on_it(
    local: DirectCluster,
) -> None:
    async with local.connect("web", session_ttl=2) as web:
        alive = web.dict[str, int]("alive")
        client = web.client
        client.lose_reply("put_under")
        with pytest.raises(UnknownOutcomeError):
            await alive.set("web", 1, ephemeral=True)
        await asyncio.sleep(1)
        assert "renew" in client.sent
        await alive.set("web", 2)
        client.requests.clear()
        await asyncio.sleep(1)
        assert client.sent == []


@without_nodes
async def test_writes_behind_a_slow_write_of_their_key_time_out_without_effect(
    local: DirectCluster,
) -> None:
    alive = local.dict[str, int]("alive")
    await alive.set("web", 0, ephemeral=True)
    local.timeout = 0.3
    local.client.delay("put_under", 1)
    slow, *behind = await asyncio.gather(
        alive.set("web", 1, ephemeral=True),
        alive.set("web", 2, ephemeral=True),
        alive.pop("web"),
        return_exceptions=True,
    )
    assert slow is None
    assert [type(error) for error in behind] == [UnreachableError, UnreachableError]
    assert await alive.get("web") == 1


@without_nodes
async def test_closing_tells_each_write_whether_it_was_sent(local: DirectCluster) -> None:
    async with local.connect("web") as web:
        alive = web.dict[str, int]("alive")
        await alive.set("web", 0, ephemeral=True)
        web.client.time_out("put_under")
        sent = asyncio.create_task(alive.set("web", 1, ephemeral=True))
        queued = asyncio.create_task(alive.set("web", 2, ephemeral=True))
        removal = asyncio.create_task(alive.pop("web"))
        await asyncio.sleep(0.1)
    with pytest.raises(UnknownOutcomeError, match="the key may have been set"):
        await sent
    for unsent in (queued, removal):
        with pytest.raises(MisuseError, match="closed before this write was sent"):
            await unsent


@pytest.mark.parametrize(
    ("error", "restores", "warnings"),
    [
        (OverloadedError("too busy"), ["put_again", "put_again"], ["put_again failed: too busy"]),
        (CommandError("wrong type"), ["put_again"], ["put_again failed: wrong type"]),
    ],
)
@without_nodes
async def test_a_failed_restore_is_retried_or_given_up(
    local: DirectCluster,
    error: Exception,
    restores: list[str],
    warnings: list[str],
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with local.connect("web", session_ttl=2) as web:
        await web.dict[str, int]("alive").set("web", 1, ephemeral=True)
        client = web.client
        client.requests.clear()
        client.delay("renew", 60)  # so the lease ends
        client.fail("put_again", error, times=1)
        await asyncio.sleep(2.5)
        assert [name for name in client.sent if name.startswith("put")] == restores
    assert logged(caplog) == warnings


# Locks.


@without_nodes
async def test_a_rejected_claim_fails_only_its_own_waiter(
    local: DirectCluster, caplog: pytest.LogCaptureFixture
) -> None:
    held = await local.acquire("x")
    waiting = asyncio.create_task(local.acquire("x"))
    await asyncio.sleep(0.1)
    with pytest.raises(CommandError):
        await local.rwlock("x").read().__aenter__()
    await held.release()
    assert not (await waiting).is_lost
    assert logged(caplog) == []


@without_nodes
async def test_a_waiter_keeps_waiting_through_a_fault(
    local: DirectCluster, caplog: pytest.LogCaptureFixture
) -> None:
    local.client.fail("claim", UnreachableError("no node is up"), times=1)
    async with local.lock("x", timeout=1) as held:
        held.check()
    assert logged(caplog) == ["claim failed: no node is up"]


@without_nodes
async def test_a_release_is_repeated_unless_that_cannot_help(local: DirectCluster) -> None:
    client = local.client
    for name, error, is_released in [
        ("overloaded", OverloadedError("too busy"), True),
        ("denied", RefusedError("this token may only read"), False),
    ]:
        async with local.lock(name):
            client.fail("release", error, times=2)
        assert (await local.contenders(name) == []) == is_released, name


@without_nodes
async def test_a_release_whose_reply_is_lost_reports_no_lost_lock(local: DirectCluster) -> None:
    client = local.client
    client.lose_reply("release")
    held = await local.acquire("x")
    await held.release()
    assert client.sent.count("release") == 2
    assert not held.is_lost


@without_nodes
async def test_a_block_starts_without_a_warning_if_its_process_cannot_be_recorded(
    local: DirectCluster, caplog: pytest.LogCaptureFixture
) -> None:
    client = local.client
    client.time_out("identify")
    started = local.now
    async with local.lock("x"):
        assert 0.5 <= local.now - started < 0.6
    assert logged(caplog) == []


@without_nodes
async def test_a_poll_that_expires_without_any_result_keeps_a_waiter_in_line(
    local: DirectCluster,
) -> None:
    poll = local.client.ask_when_changed

    async def expire_once(*_: object, **__: object) -> None:
        local.client.ask_when_changed = poll

    async with local.connect("other") as other:
        await other.acquire("x")
        local.client.ask_when_changed = expire_once
        waiting = asyncio.create_task(local.acquire("x"))
        await asyncio.sleep(0.5)
    assert not (await waiting).is_lost


@without_nodes
async def test_a_waiter_under_a_new_lease_leaves_no_poll_behind(local: DirectCluster) -> None:
    await local.acquire("x")
    async with local.connect("waiter", session_ttl=2) as waiter:
        waiter.client.time_out("renew")
        waiter.client.time_out("release")  # otherwise, that change would end the polls
        with pytest.raises(TimeoutError):
            await waiter.acquire("x", timeout=3)
        assert waiter.client.sent.count("open_lease") == 2
        waiter.client.fail("end_lease", UnreachableError("no node is up"))
    assert other_tasks() == set()


@without_nodes
async def test_eager_calls_that_fail_at_once_do_not_recurse(
    local: DirectCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_arguments: object) -> None:
        raise OverloadedError("too busy")

    alive = local.dict[str, int]("alive")
    await alive.set("web", 0, ephemeral=True)
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    monkeypatch.setattr(local.client, "submit", refuse)
    writes = [alive.set("web", number, ephemeral=True) for number in range(300)]
    errors = await asyncio.gather(*writes, return_exceptions=True)
    assert {type(error) for error in errors} == {OverloadedError}
