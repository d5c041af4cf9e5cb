"""A worker for a job queue. `docs/objects/queues.md` explains it.

Run `python worker.py` with `PAXOS_CLUSTER` set to the URL of a cluster.
"""

import asyncio
import logging

from paxos.objects import FaultError, connect


async def send_mail(address: str, text: str) -> None:
    """Replace this with a call to your mail server."""
    print(f"To: {address}\n{text}", flush=True)


async def main() -> None:
    """Work on one job at a time, until SIGTERM or Ctrl-C."""
    async with connect(session_ttl=5) as cluster:
        jobs = cluster.queue[tuple[str, str]](
            "jobs", max_attempts=3, retry_delay=1, dead_letters="jobs-failed"
        )
        while True:
            try:
                async with jobs.take() as (address, text):
                    await send_mail(address, text)
            except (OSError, FaultError) as error:
                logging.getLogger("worker").warning("job failed: %s", error)


if __name__ == "__main__":
    asyncio.run(main())
