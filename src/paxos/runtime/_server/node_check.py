"""Checks that the node at a worker's address is the one that this worker would run."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from paxos.errors import PaxosError
from paxos.runtime._data_dir.node_ids import DIRECTORY_ID, MISSING, code_ids, differ, directory_ids
from paxos.runtime._metrics.readiness import NodeReport
from paxos.state_machine._classes.application import StateMachine

FIRST_DELAY: Final = 1.0
"""Seconds until a new worker asks its node. This doubles each time that it gets no report."""

MAX_DELAY: Final = 30.0

log = logging.getLogger("paxos.runtime")


class NodeCheck:
    """Compares a node's reports with one worker's data directory, cluster and code."""

    def __init__(self, node_id: str, directory: Path, machine: StateMachine) -> None:
        self._node_id = node_id
        self._directory = directory
        self._directory_ids = directory_ids(directory)
        self._code_ids = code_ids(machine)
        self._logged = ""

    def mismatch(self, report: NodeReport, cluster_id: str) -> str:
        """Return why this is not the worker's node, or an empty string. A new reason is logged.

        `cluster_id` is that of the worker's client, which is empty before its first call.
        """
        foreign = self._why_foreign(report, cluster_id)
        reason = foreign or self._why_other_code(report)
        if reason and reason != self._logged:
            if foreign:
                log.error("this worker is not ready: %s", reason)
            else:  # a reload causes this for a moment
                log.warning("this worker is not ready: %s", reason)
        self._logged = reason
        return reason

    def _why_foreign(self, report: NodeReport, cluster_id: str) -> str:
        present = directory_ids(self._directory)
        if present.get(DIRECTORY_ID) != MISSING:  # a node keeps running from a deleted directory
            self._directory_ids = present
        if differ(self._directory_ids, report.ids):
            return (
                f"the node at the address of {self._node_id} does not run from {self._directory}, "
                "so calls may reach another service's data: give each service its own addresses. "
                "If that directory was deleted, run `paxos backup FILE` before any node stops"
            )
        if cluster_id and report.cluster_id and cluster_id != report.cluster_id:
            return (
                f"node {self._node_id} belongs to cluster {report.cluster_id}, but this worker "
                f"uses cluster {cluster_id}: check `paxos status`, and restart the worker"
            )
        return ""

    def _why_other_code(self, report: NodeReport) -> str:
        if not differ(self._code_ids, report.ids):
            return ""
        return (
            f"node {self._node_id} runs other code for the class than this worker: stop the old "
            "workers, or restart the server"
        )


async def check_once(check: Callable[[], Awaitable[object]]) -> None:
    """Repeat a check until the node answers, so that a mismatch is logged even if nobody asks."""
    delay = FIRST_DELAY
    while True:
        await asyncio.sleep(delay)
        with suppress(PaxosError):
            await check()
            return
        delay = min(2 * delay, MAX_DELAY)
