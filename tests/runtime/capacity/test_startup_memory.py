"""A node that runs out of memory while it starts says how much it needs."""

from unittest.mock import Mock

import pytest

from paxos.errors import FaultError
from paxos.runtime._recovery import recover
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from paxos.state_machine._classes.key_values import KeyValues
from runtime.log_loopback import log_loopback


@pytest.mark.parametrize("step", ["open_node_log", "CheckedReplay.replay"])
def test_each_step_that_loads_data_names_the_remedy(tmp_path, monkeypatch, step):
    with log_loopback(tmp_path, "A") as log:
        monkeypatch.setattr(f"{recover.__name__}.{step}", Mock(side_effect=MemoryError))
        with pytest.raises(FaultError, match="Give it at least"):
            recover.recover(log.data_dir("A"), log.cluster, KeyValues, DEFAULT_LIMITS)
