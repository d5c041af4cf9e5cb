"""The part of `LogServer` for applications that serve their own clients from its replica."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import cast

lazy from prometheus_client.core import Metric

from paxos.runtime._embedded.callbacks import ChangeCallbacks
from paxos.runtime._errors import OverloadedError, RefusedError, UnreachableError
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._disk.stored import as_given
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._replica.replica import Replica

RETRY_DELAY = 0.25
"""Seconds between two attempts to catch up."""


class Embedding[M: StateMachine = StateMachine](ABC):
    """Typed access to the state machine, notifications, and the application's own health."""

    def __init__(self) -> None:
        self._applied = ChangeCallbacks("on_applied", lambda: self.replica.applied_below)
        self._leader_changes = ChangeCallbacks("on_leader_changed", lambda: self.leader)
        self._has_caught_up = False
        self._readiness_checks: list[Callable[[], str]] = []
        self._collectors: list[Callable[[], Iterable[Metric]]] = []

    @property
    @abstractmethod
    def replica(self) -> Replica[StateMachine]:
        """This node's copy of the application state."""

    @property
    @abstractmethod
    def leader(self) -> str:
        """The ID of the leader, or an empty string."""

    @abstractmethod
    async def read_barrier(self) -> None:
        """Wait until this replica has applied every command acknowledged before the call."""

    @property
    def machine(self) -> M:
        """This node's state machine. Read-only, and only for the event loop.

        Never keep it across an `await`: installing a snapshot replaces it.
        """
        return cast("M", as_given(self.replica.machine))

    async def caught_up(self) -> None:
        """Wait until this replica has every command that was acknowledged before the node started.

        Until then, `machine` may be empty or arbitrarily old. This waits for a quorum as long as it
        takes. After it has returned once, it always returns immediately.

        Raises:
            StoppedError: The node has stopped.
        """
        while not self._has_caught_up:
            try:
                await self.read_barrier()
            except UnreachableError, OverloadedError:
                await asyncio.sleep(RETRY_DELAY)
            except RefusedError:
                recorded = recorded_of(self.replica.machine)
                if recorded is None or recorded.new_cluster_at is None:
                    raise  # otherwise, the leader of a restored cluster is not done yet
            else:
                self._has_caught_up = True

    def on_applied(self, callback: Callable[[int], object]) -> Callable[[], None]:
        """Call a function after entries were applied, or a snapshot was installed.

        A follower gets entries up to 25 ms late, unless it has served a linearizable read within
        three election timeouts. To avoid that delay, call `read_barrier` regularly.

        Args:
            callback: Gets `replica.applied_below`, at most once per event loop iteration. After a
                snapshot, `replica.machine` is a new object. An exception in the callback goes to
                the event loop's exception handler, and the node keeps running.

        Returns:
            A function that unregisters the callback.
        """
        return self._applied.add(callback)

    def on_leader_changed(self, callback: Callable[[str], object]) -> Callable[[], None]:
        """Call a function whenever `leader` has changed.

        Args:
            callback: Gets the new `leader`, which is empty if there is none. An exception in it
                goes to the event loop's exception handler, and the node keeps running.

        Returns:
            A function that unregisters the callback.
        """
        return self._leader_changes.add(callback)

    def add_readiness_check(self, check: Callable[[], str]) -> None:
        """Make `not_ready_reason`, and therefore `/readyz`, depend on the application too.

        Args:
            check: Returns why the application is not ready, or an empty string. It runs on the
                event loop, so it must not block.
        """
        self._readiness_checks.append(check)

    def add_metrics(self, collect: Callable[[], Iterable[Metric]]) -> None:
        """Publish the application's metrics at the node's `/metrics`.

        Args:
            collect: Returns metric families of prometheus-client, as the `collect` method of its
                collectors and registries does. It runs on the event loop, for every scrape.
        """
        self._collectors.append(collect)

    def application_metrics(self) -> list[Metric]:
        """Return the current values of the metrics from `add_metrics`."""
        metrics: list[Metric] = []
        for collect in self._collectors:
            metrics.extend(collect())
        return metrics

    def _check_changes(self) -> None:
        self._applied.check()
        self._leader_changes.check()

    def _application_not_ready_reason(self) -> str:
        for check in self._readiness_checks:
            if reason := check():
                return reason
        return ""
