"""`paxos init` warns exactly where it could create a second cluster."""

import pytest

from paxos.cli import main
from paxos.runtime import write_cluster_file
from runtime.log_loopback import log_loopback


@pytest.mark.parametrize(
    ("members", "node", "warns"), [("ABC", "A", True), ("ABC", "D", False), ("A", "A", False)]
)
def test_only_one_of_several_initial_members_gets_a_warning(tmp_path, capsys, members, node, warns):
    file = tmp_path / "cluster.toml"
    with log_loopback(tmp_path, members, joining="D") as log:
        write_cluster_file(file, log.cluster)
        assert main(["init", "--node", node, str(tmp_path / "new"), "--cluster", str(file)]) == 0
    assert ("second cluster" in capsys.readouterr().err) == warns
