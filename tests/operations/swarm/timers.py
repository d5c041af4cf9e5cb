"""Timers fire once and on time, failed ones are kept, and the jobs of an outbox are retried."""

import asyncio
from argparse import Namespace
from contextlib import suppress

from operations.hosts import TIMEOUT
from operations.swarm.app import Setting
from operations.swarm.clients import ENDINGS, error_of
from operations.swarm.faults import disturb, restart
from operations.swarm.features import action
from operations.swarm.operator import COMPARISON_SECONDS
from paxos.cli._client import timers as _timers
from paxos.cli._shell.output import Output
from paxos.state_machine import CommandError

KEYS = (1, 2, 3, 4)
"""The timers of the first orders have the same keys, in another attribute."""

DELAYS = (None, 0, 0, 0.05, 0.33, 0.33, 1.27, 2.6)
"""None cancels a timer."""

MONTH = 30 * 86_400

LATE_SECONDS = 0.3
"""No timer is later than this under one leader, with fast disks and a reliable network."""


def _draw_settings(operator, max_count):
    rng = operator.rng
    return [
        Setting(next(operator.clients.numbers), rng.choice(KEYS), rng.choice(DELAYS))
        for _ in range(rng.randint(1, max_count))
    ]


async def _arm(operator):
    """Set, replace and cancel timers. The first one applies more settings when it fires."""
    clients = operator.clients
    settings = _draw_settings(operator, 4)
    later = _draw_settings(operator, 2)
    ending = operator.rng.choice(ENDINGS)
    operator.note(f"  arm {settings}, then {later}: {ending}")
    if await clients.call_with_ending(clients.shop.arm.call(settings, later, ending), ending):
        return settings + later
    clients.ledger.denied.update(setting.number for setting in settings)
    return []


@action("timers alarms", weight=13)
async def set_alarms(operator):
    """The ledger checks which timers fire. This checks when they do."""
    await operator.clients.order("basic")
    leader = await operator.leader()
    settings = []
    for _ in range(5):
        settings += await _arm(operator)
        await operator.pause(0, 0, 0.03, 0.4)
    is_slow = operator.switches & {"message_network", "slow_disks", "slow_code", "slow_rows"}
    is_calm = operator.chance(0.7) and not is_slow
    if not is_calm:
        await disturb(operator)
    await operator.until_timers_fire()
    is_calm = is_calm and leader.server.leads
    first_runs = operator.site.first_runs
    for number, _, delay in settings:
        if ("rang", number) in first_runs:
            late = first_runs["rang", number] - first_runs["armed", number] - delay
            assert late >= 0, f"wrong answer: timer {number} is {-late:.3f} s early"
            assert late < LATE_SECONDS or not is_calm, f"stuck: timer {number} is {late:.3f} s late"


@action("timers alarms", weight=3)
async def stop_during_alarm(operator):
    """Time without a leader counts."""
    clients = operator.clients
    setting = Setting(next(clients.numbers), KEYS[0], delay=9)
    await clients.call(clients.shop.arm.call([setting], [], "returns"))
    await operator.pause(0, 5)
    await operator.end(*operator.members)
    downtime = 30
    await clients.close()
    await asyncio.sleep(downtime)
    await operator.start_cluster()
    await operator.leader()
    restarted_at = operator.site.now()
    await operator.until_timers_fire()
    late = operator.site.first_runs["rang", setting.number] - restarted_at
    assert late < 3, "stuck: a timer does not count an outage"


@action("timers alarms", weight=2)
async def jump_over_alarm(operator):
    """All clocks jump by a month. The timer waits until they are corrected, and is not early."""
    clients = operator.clients
    setting = Setting(next(clients.numbers), KEYS[0], delay=9)
    due_at = operator.site.now() + setting.delay
    await clients.call(clients.shop.arm.call([setting], [], "returns"))
    with operator.expecting(r"are on hold|now\(\) is frozen"):
        await operator.end(*operator.members)
        for node in operator.members:
            node.clock_offset += MONTH
        await clients.close()
        await operator.start_cluster()
        # Clocks that were just set back may be jumping to the right time. That is no gap.
        is_gap = not clients.ledger.clock_resets
        await asyncio.sleep(2 * setting.delay if is_gap else due_at - operator.site.now())
        first_runs = operator.site.first_runs
        assert ("rang", setting.number) not in first_runs, "wrong answer: a gap fires a timer"
        for node in operator.members:
            node.clock_offset -= MONTH
        await operator.until_timers_fire()
        await asyncio.sleep(COMPARISON_SECONDS)  # until they have told each other
        await operator.insist(lambda: paxos_timers(operator, reset_clock=True))
        clients.ledger.clock_resets += 1
        await clients.order("basic")
        await operator.until_saved()


async def paxos_timers(operator, *keys, retry=False, discard=False, reset_clock=False):
    """Run `paxos timers`, and return the keys that it lists."""
    options = Namespace(retry=retry, discard=discard, reset_clock=reset_clock, timeout=TIMEOUT)
    options.confirm_gap = False
    options.key = list(map(str, keys))
    _, answer = await _timers._run(operator.settings(), options, Output(quiet=True))
    return sorted(int(timer["key"]) for timer in answer.get("timers", ()))


@action("timers", weight=4)
async def fail_timer(operator):
    """Timers hit a bug. After the cause is gone, the operator runs some of them again."""
    clients = operator.clients
    numbers = [next(clients.numbers) for _ in range(5)]
    retried, discarded, canceled, replaced, last = numbers
    # Each later replay of these timers reports them again.
    operator.site.expected_errors.append(r"failed timers?, audit in slot")
    operator.site.expected_errors.append("has more failed timers")
    for number in numbers:
        await clients.call(clients.shop.audit_soon.call(number))
    await operator.until_logged("failed timer")
    await operator.until_timers_fire()
    await restart(operator)
    assert await paxos_timers(operator, retry=True) == numbers, "wrong answer: the failed timers"
    await asyncio.gather(*(clients.call(clients.shop.mark.call(number)) for number in numbers))
    await paxos_timers(operator, retried, retry=True)
    await paxos_timers(operator, discarded, discard=True)
    await clients.call(clients.shop.cancel.call(canceled))
    await clients.call(clients.shop.audit_soon.call(replaced))
    assert await paxos_timers(operator) == [last], "wrong answer: the remaining failed timers"
    assert not await paxos_timers(operator, retry=True), "wrong answer: a timer stays failed"
    await operator.until_timers_fire()
    events = operator.members[0].state.events
    audited = sorted(it.number for it in events if it.kind == "audited" and it.number in numbers)
    assert audited == [retried, replaced, last], "wrong replica: a retried timer has not run once"
    await operator.until_saved()


async def _drain_outbox(operator):
    await operator.until_timers_fire()
    while await operator.clients.finish_job():
        pass


@action("jobs", weight=2)
async def fail_job(operator):
    """A job is retried after growing delays, until it succeeds or is a dead letter."""
    clients = operator.clients
    await _drain_outbox(operator)
    await clients.order("basic", delays=[None])
    number = max(clients.orders)
    clients.ledger.finished_jobs.add(number)
    always_fails = operator.chance(0.5)
    times = []
    async with clients.another(operator.settings()) as worker:
        mail = worker.queue[int]("mail", max_attempts=3, retry_delay=0.5, dead_letters="dead")
        for attempt in (1, 2, 3):
            with suppress(LookupError):
                async with mail.take_with_attempt(timeout=TIMEOUT) as taken:
                    assert taken == (number, attempt), f"wrong answer: a worker gets {taken}"
                    times.append(operator.site.now())
                    if attempt < 3 or always_fails:
                        raise LookupError
    assert times[1] - times[0] >= 0.5, "wrong answer: a job is retried early"
    assert times[2] - times[1] >= 1, "wrong answer: a job's retry delay does not double"
    dead = await clients.connection.queue[int]("dead").pop()
    assert dead == (number if always_fails else None), f"wrong answer: the dead letter is {dead}"
    await operator.until_saved()


@action("jobs", weight=1)
async def take_name_of_outbox(operator):
    """While another type of object has its name, a command that puts a job fails as a whole."""
    clients = operator.clients
    await _drain_outbox(operator)
    await clients.connection.queue[int]("mail").delete_if_empty()
    texts = clients.connection.queue[str]("mail")
    await texts.put("hello")
    error = await error_of(clients.call(clients.shop.send_mail.call()))
    assert isinstance(error, CommandError), f"missed refusal: a job of another type gives {error!r}"
    await texts.pop()
    assert await texts.delete_if_empty(), "wrong replica: a refused job is queued"
    await operator.until_saved()
