"""What earlier releases of the Celery broker have left in a cluster."""

import logging
from collections.abc import Callable
from typing import Final

from paxos import blocking

_LARGE: Final = "#large"

log = logging.getLogger("paxos.contrib.celery")


def former_levels(name: str) -> list[str]:
    """Return the stored queues that are read before a queue's own, but never written.

    Releases 0.6.0 to 0.11.0 put the messages of large workflows there.
    """
    return [name + _LARGE]


def delete_unowned_bodies(chunks: blocking.Dict[str, bytes], may_need: Callable[[], bool]) -> None:
    """Delete all large bodies of an empty queue. Release 0.6.0 did not record their owners."""
    if not chunks.size() or may_need():
        return
    keys = list(chunks)
    if not may_need():  # an upload may have begun before the listing
        for key in keys:
            chunks.pop(key)


def report_unprefixed_tasks(cluster: blocking.ObjectCluster, name: str, prefix: str) -> bool:
    """Warn if tasks wait where release 0.5.0 put them, which ignored `global_keyprefix`."""
    unprefixed = name.removeprefix(prefix)
    stats = cluster.queue[str](unprefixed).stats()
    count = stats.ready + stats.delayed
    if count:
        log.warning(
            "%d tasks wait in %r, outside this worker's `global_keyprefix`, which release "
            "0.5.0 ignored: if they are yours, run a worker without that option in "
            "`broker_transport_options` until they are done",
            count,
            unprefixed,
        )
    return count > 0
