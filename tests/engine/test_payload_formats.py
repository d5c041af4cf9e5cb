"""What the frames of a log carry for the library itself: markers and fragments.

Released nodes and clients send each literal in this file. Add new ones, and never edit these.
"""

import pytest

from engine.test_catch_up import LaggingNode
from engine.test_link import BALLOT, PROPOSAL, paced, put
from paxos.codec.compatibility import cluster_named_in
from paxos.engine import link
from paxos.engine._divergence.comparison import COMPARES_DIGESTS
from paxos.engine._peers.last_reports import LastReports
from paxos.engine.access import ENFORCES_ROLES
from paxos.engine.identity import KNOWS_ORIGINS
from paxos.log.messages import AcceptIn, PromiseFrom
from paxos.runtime._net import log_protocol as wire

REPORT_REQUEST = b"\x01\x94\xa5piece\xcf\x7f\xff\xff\xff\xff\xff\xff\xff\x01\xc4\x00"
REPORT_ANSWER = b"\x01\x94\xa5piece\xcf\x7f\xff\xff\xff\xff\xff\xff\xff\x02\xc4\x08\0\0\0\0\0\0\0\7"


def test_the_markers_after_a_handshake_keep_their_format():
    assert wire.part_body(KNOWS_ORIGINS) == b"\x01\x94\xa5offer\x00\x00\xc4\x00"
    assert wire.part_body(ENFORCES_ROLES) == b"\x01\x94\xa5offer\x00\x00\xc4\x05roles"
    assert wire.part_body(COMPARES_DIGESTS) == b"\x01\x94\xa5offer\x00\x02\xc4\x00"
    assert link.FIRST_PROBE == b"\x01\x94\xa5offer\x00\x01\xc4\x00"


def test_the_last_exchange_of_a_stopping_node_keeps_its_format():
    stopping, peer = LastReports(), LastReports()
    stopping.is_stopping = True
    (request,) = stopping.after_report_to("B", 7)
    assert wire.part_body(request) == REPORT_REQUEST
    peer.receive("A", request)
    (answer,) = peer.after_report_to("A", 7)
    assert wire.part_body(answer) == REPORT_ANSWER


def test_the_request_for_a_copy_of_the_state_keeps_its_format():
    node = LaggingNode()
    node.learn(below=3)
    node.catch_up.replace_state("A", node.now)
    ((_, request),) = node.take_parts()
    assert wire.part_body(request) == b"\x01\x94\xa5offer\x00\x04\xc4\x08\0\0\0\0\0\0\0\3"


def test_a_new_node_reads_the_name_of_the_cluster_from_a_refusal():
    assert cluster_named_in("this is cluster shop, not etcd-cluster") == "shop"


@pytest.mark.parametrize(
    ("message", "kind"),
    [(AcceptIn(0, PROPOSAL), b"\2"), (PromiseFrom(BALLOT, 0, 1, 0), b"\5")],
    ids=["entry", "promise"],
)
def test_fragments_and_probes_keep_their_first_bytes(message, kind):
    body = b"\0" + b"x" * (link.INITIAL_WINDOW - 200)
    queue = paced()
    put(queue, message, body)
    first, probe, last = queue.take(0.0)
    assert (first[:1], probe, last[:1]) == (kind, b"\4", b"\3")
    assert first[1:] + last[1:] == body


def test_fragments_of_release_0_5_0_are_joined_and_probes_acknowledged():
    bodies = [b"\2\0an ", b"\0beat", b"\4", b"\3entry", b"\5\0a ", b"\3promise"]
    receiver = link.Reassembler(100)
    assert [*receiver.messages(bodies)] == [b"\0beat", b"\0an entry", b"\0a promise"]
    assert receiver.take_acknowledgments() == [b"\4"]
