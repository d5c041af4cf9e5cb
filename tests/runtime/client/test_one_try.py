"""A timeout of zero means one try."""

from objects.local import in_virtual_time
from paxos.testing import AsyncLocalCluster
from runtime.log_loopback import Ledger


@in_virtual_time
async def test_a_log_client_gets_its_answers_with_a_timeout_of_zero():
    async with AsyncLocalCluster(Ledger, nodes="A") as local:
        await local.call(Ledger.add.call("tea"))
        await local.client.call(Ledger.add.call("tea"), timeout=0)
        assert await local.client.ask(Ledger.count.call("tea"), timeout=0) == 2
        assert (await local.client.status(timeout=0)).node_id == "A"
