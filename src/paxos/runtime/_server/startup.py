"""The steps that lead from a data directory, which may be empty, to a node that can serve."""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import cast

from paxos import durable
from paxos._engine.reports.advice import NEEDS_QUORUM
from paxos.errors import MisuseError
from paxos.runtime._bootstrap.first_start import bootstrap_log, machine_of_peers, pending_bootstrap
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._config.early_imports import import_for_node
from paxos.runtime._config.tls import TLS
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.runtime._recovery.recover import Recovered, UnknownMachineError, recover
from paxos.state_machine._calls.combined import WithObjects
from paxos.state_machine._calls.sessions import SessionLimits
from paxos.state_machine._classes.absent import how_to_name, lacks_class
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._classes.mode import check_class_is_decided
from paxos.state_machine._declarations.effects import check_needs_no_objects
from paxos.state_machine._replica.replica import Make, adapted


@contextmanager
def _advising_on_quorum() -> Generator[None]:
    """Complete the advice to replace a node. The storage knows nothing about members."""
    try:
        yield
    except (durable.CorruptError, durable.LostError) as error:
        error.args = (f"{error} {NEEDS_QUORUM}.",)
        raise


@dataclass(frozen=True, slots=True)
class Startup:
    """One start of a log node. The fields are the arguments of `serve_log`."""

    cluster: Cluster
    data_dir: Path
    tls: TLS | None
    disk: durable.Disk | None
    worker: type[DiskThread]

    def __post_init__(self) -> None:
        import_for_node(self.cluster)

    async def bootstrapping_node(self) -> str | None:
        """Return the ID of the node whose bootstrap is in progress in the directory, if any."""
        record = await self.worker.run_blocking(lambda: pending_bootstrap(self.data_dir, self.disk))
        return None if record is None else record.node_id

    async def owner(self) -> str:
        """Return the ID of the node whose log is in the directory, or an empty string."""
        report = await self.worker.run_blocking(
            lambda: durable.inspect(self.data_dir, disk=self.disk)
        )
        return "" if report.owner is None else report.owner.node_id

    async def bootstrap(
        self, node_id: str, make: Make[StateMachine], on_waiting: Callable[[], None]
    ) -> None:
        """Make sure that the directory holds a log: see `bootstrap_log`."""
        check_class_is_decided(make)
        if isinstance(make, type):  # fail before waiting for the other members
            check_needs_no_objects(make)
        with _advising_on_quorum():
            await bootstrap_log(
                self.cluster,
                node_id,
                self.data_dir,
                make,
                tls=self.tls,
                disk=self.disk,
                worker=self.worker,
                on_waiting=on_waiting,
            )

    async def recover(self, make: Make[StateMachine], sessions: SessionLimits) -> Recovered:
        """Open the log and replay it. If this is canceled, the log is closed again."""
        check_class_is_decided(make)  # opening the log writes to it
        is_adaptable = isinstance(cast("object", make), WithObjects)
        try:
            return await self._recover(make, sessions, may_ask_peers=is_adaptable)
        except UnknownMachineError as error:
            node_id = error.node_id
        cluster_machine = await machine_of_peers(self.cluster, node_id, self.tls)
        if lacks_class(getattr(make, "machine_name", ""), cluster_machine):
            raise MisuseError(
                f"{self.cluster.name} runs {cluster_machine}, and this node lacks that class: "
                f"{how_to_name(cluster_machine)}"
            )
        return await self._recover(adapted(make, cluster_machine), sessions, may_ask_peers=False)

    async def _recover(
        self, make: Make[StateMachine], sessions: SessionLimits, *, may_ask_peers: bool
    ) -> Recovered:
        def replay() -> Recovered:
            return recover(
                self.data_dir, self.cluster, make, sessions, self.disk, may_ask_peers=may_ask_peers
            )

        with _advising_on_quorum():
            return await self.worker.run_blocking(replay, lambda abandoned: abandoned.close())
