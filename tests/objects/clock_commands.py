"""Random commands that move the members' clocks: by seconds, by months, and backward."""

NOON = 1_800_000_000_000
DAY = 86_400_000
JUMPS = (0, 0, 0, 700, 3000, -3000, -DAY, 30 * DAY)


def clock_calls(objects, rng):
    """Return one random call of each command for downtime."""
    calls = type(objects)
    last, _ = objects.clock_reading or (NOON, NOON)
    reached = rng.choice([last, last, last, NOON + objects.now]) + rng.choice(JUMPS)
    reading = rng.choice([*[(reached, reached)] * 6, (reached, reached + DAY), None])
    waits = [(objects.timers_set, 20)]
    return [
        *[calls.record_clocks.call((1, 1), reading)] * 2,
        *[calls.elapse_at.call(objects.now, 100, objects.timers_set, waits, reading)] * 2,
        calls.confirm_gap.call(),
    ]
