"""The text of the wire protocol that is data, and the fallbacks for older nodes."""

import re
from importlib.util import find_spec
from pathlib import Path

import pytest

import paxos
from paxos.codec import compatibility
from paxos.codec.compatibility import OlderPeers

SOURCE = Path(paxos.__file__).parent


def test_no_other_node_module_hardcodes_a_query():
    paths = []
    for package in ("engine", "runtime", "state_machine"):
        paths += (SOURCE / package).rglob("*.py")
    assert [path for path in paths if re.search(r'b"\\0[a-z]', path.read_text())] == []


def test_the_table_of_releases_names_existing_modules():
    modules = re.findall(r"`([a-z_.]+)` \|$", str(compatibility.__doc__), re.MULTILINE)
    assert modules
    assert [module for module in modules if find_spec(f"paxos.{module}") is None] == []


def test_each_refusal_is_recognized_only_as_itself():
    refusals = [compatibility.lost_disk("A"), compatibility.stale_directory("A")]
    assert [compatibility.is_lost_disk(refusal, "A") for refusal in refusals] == [True, False]
    assert [compatibility.is_stale_directory(refusal) for refusal in refusals] == [False, True]


@pytest.mark.parametrize(
    ("command_bytes", "too_old"), [(10, set()), (11, {"A"}), (20, {"A"}), (21, set())]
)
def test_an_older_member_is_blamed_only_for_sizes_between_the_two_limits(command_bytes, too_old):
    peers = OlderPeers(their_limit=10, own_limit=20)
    for node_id in ("A", "B", "not a member"):
        peers.connected(node_id)
    peers.knows_origins("B")
    assert peers.too_old_for(command_bytes, ["A", "B"]) == too_old
