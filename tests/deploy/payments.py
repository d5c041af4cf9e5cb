"""A class with a database, timers and an outbox. As a script, it is a client that keeps it busy.

It must run on the latest release too.
"""

import asyncio
import itertools
import os
import signal
import sys
from contextlib import suppress

from paxos.objects import connect
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, Outbox, Timers, command, query

WRITERS = 4


class Payments(SQLiteStateMachine):
    migrations = ("create table payments(id integer primary key, name, made, settled default 0)",)
    query_seconds = 60

    timers: Timers
    receipts: Outbox[str]

    @command
    def pay(self, name: str, seconds: float) -> None:
        row = [name, self.timers.now().isoformat()]
        number = self.db.execute("insert into payments(name, made) values (?, ?)", row).lastrowid
        self.timers.set(number, seconds, Payments.settle.call(number, name))

    @command
    def settle(self, number: int, name: str) -> None:
        self.db.execute("update payments set settled = settled + 1 where id = ?", [number])
        self.receipts.put(name)

    @command
    def refund(self, name: str) -> None:
        raise CommandError(f"{name} is final")

    @query
    def rows_after(self, number: int) -> list[tuple[str, int]]:
        sql = "select name, settled from payments where id > ? order by id limit 1000"
        return self.db.execute(sql, [number]).fetchall()


async def main(pause):
    """Print each payment that was acknowledged, until SIGTERM. Any failed call is fatal."""
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    numbers = itertools.count()

    async def write(cluster):
        while not stopping.is_set():
            number = next(numbers)
            name = f"{os.getpid()}:{number}"
            await cluster.call(Payments.pay.call(name, number % 4))
            print(name, end=";", flush=True)  # noqa: T201 - the test reads it
            if number % 10 == 0:
                with suppress(CommandError):
                    await cluster.call(Payments.refund.call(name))
            await asyncio.sleep(pause)

    async with connect("cluster.toml", timeout=60) as cluster:
        await asyncio.gather(*[write(cluster) for _ in range(WRITERS)])


if __name__ == "__main__":
    asyncio.run(main(pause=float(sys.argv[1])))
