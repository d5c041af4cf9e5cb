"""In-process clusters for your tests, and conformance suites for your own store or transport.

    def test_the_stock_outlives_the_leader(paxos_cluster):
        stock = paxos_cluster.dict[str, int]("stock")
        stock.set("bolt", 3)
        paxos_cluster.stop(paxos_cluster.leader)
        assert stock.get("bolt") == 3

The fixture is a `LocalCluster`, which also works without pytest. To use a suite, subclass it:

    class TestMyStore(StoreSuite):
        def create(self, disk, initial):
            my_store.create(self.folder, initial, disk=disk)

        def open(self, disk):
            return my_store.open(self.folder, disk=disk)

Each test of a suite checks one clause of the contract described in `paxos.testing.store` or
`paxos.testing.transport`. The suites need pytest: install the `testing` extra.
"""

from importlib.util import find_spec

lazy from paxos.testing._contract import ContractError
lazy from paxos.testing._local_cluster import AsyncLocalCluster, LocalCluster
lazy from paxos.testing._network_check import check_network
lazy from paxos.testing._virtual_loop import VirtualLoop, run_in_virtual_time

if find_spec("pytest"):
    lazy from paxos.testing._log_suite import LogUnderTest, WriteAheadLogSuite
    lazy from paxos.testing.store import StoreSuite, StoreUnderTest
    lazy from paxos.testing.transport import Endpoint, TransportSuite

__all__ = [
    "AsyncLocalCluster",
    "ContractError",
    "Endpoint",
    "LocalCluster",
    "LogUnderTest",
    "StoreSuite",
    "StoreUnderTest",
    "TransportSuite",
    "VirtualLoop",
    "WriteAheadLogSuite",
    "check_network",
    "run_in_virtual_time",
]


def __getattr__(name: str) -> object:
    if name in __all__:
        raise ImportError(f"{name} needs pytest: pip install 'plain-paxos[testing]'")
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
