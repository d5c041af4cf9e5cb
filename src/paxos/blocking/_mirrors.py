"""Lets a mirror follow its dict in a forked child, which has none of its parent's tasks."""

import os

from paxos.blocking._portal import Portal
from paxos.errors import MisuseError
from paxos.objects._mirror.follower import Follower


class ForkCheck:
    """Runs before each read of a mirror. It also keeps the cluster open."""

    def __init__(self, portal: Portal, follower: Follower) -> None:
        self._keep_alive = portal.keep_alive()
        self._follower = follower
        self._process = os.getpid()

    def __call__(self) -> None:
        """Resume the mirror on a child's first read.

        A fork hook would start a thread in every child, even one that closes all its descriptors,
        or is about to apply gevent's patches.
        """
        if self._process == os.getpid():
            return
        portal = self._keep_alive.portal
        try:
            portal.run(self._follower.resume())
        except MisuseError:  # the cluster is closed, or its own event loop is reading
            portal.soon(self._follower.resume())
        self._process = os.getpid()
