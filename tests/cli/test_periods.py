"""The claims of `paxos lock --once-per` in an outage, in virtual time."""

from argparse import Namespace

import pytest

from objects.direct import DirectCluster, without_nodes
from paxos.cli._locks.commands import _lock_once_per_period
from paxos.cli._locks.supervisor import Supervisor
from paxos.objects import UnavailableError


@without_nodes
async def test_a_lock_that_is_lost_during_the_claim_is_an_outage(local: DirectCluster) -> None:
    options = Namespace(name="report", once_per=3600, timeout=None)
    async with local.connect("host", session_ttl=2) as host:
        host.client.time_out("renew")
        host.client.time_out("guarded")  # the claim is a write under the lock
        with pytest.raises(UnavailableError, match="The command was not started"):
            await _lock_once_per_period(host, options, Supervisor()).__aenter__()
