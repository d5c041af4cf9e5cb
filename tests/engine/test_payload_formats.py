"""What the frames of a log carry for the library itself: markers, polls, and node descriptions.

Released nodes and clients send each literal in this file. Add new ones, and never edit these.
"""

import pytest
from msgspec import msgpack

from engine.test_catch_up import LaggingNode
from engine.test_link import BALLOT, PROPOSAL, paced, put
from engine.test_poll_timeouts import SHORT, Node
from paxos.codec.compatibility import cluster_named_in
from paxos.engine import link
from paxos.engine._capacity.headroom import DISK, MEMORY, Headroom
from paxos.engine._divergence.comparison import COMPARES_DIGESTS
from paxos.engine._divergence.findings import HAS_FINDINGS
from paxos.engine._peers.last_reports import LastReports
from paxos.engine.access import ENFORCES_ROLES, AccessStatus
from paxos.engine.identity import KNOWS_ORIGINS, NodeInfo, identify
from paxos.engine.long_poll import Query, offered_poll_timeout, when_changed, with_poll_timeout
from paxos.engine.rpc import Ask
from paxos.engine.trust import Trust, ask_trust
from paxos.log.messages import AcceptIn, PromiseFrom
from paxos.runtime._capacity.memory_report import headroom_as_metrics, headroom_in
from paxos.runtime._net import log_protocol as wire

DIGEST_OF_0 = bytes.fromhex("1240a4684403b160e6597a653a88f56c")
POLL = b"\0when changed" + DIGEST_OF_0 + b"tea"
HELD_POLL = b"\0when changed" + b"\xff" * 16 + b"\x09\xc4" + DIGEST_OF_0 + b"tea"

INFO_OF_0_4_0 = (
    b"\x83\xaacluster_id\xb036b57ac65ccccc29\xaflibrary_version\xa50.4.0"
    b"\xa7machine\xadpaxos.objects"
)
INFO_OF_0_5_0 = (
    b"\x86\xaacluster_id\xb036b57ac65ccccc29\xaflibrary_version\xa50.5.0"
    b"\xa7machine\xadpaxos.objects\xb2knows_timed_submit\xc3\xb3knows_force_members\xc3"
    b"\xa6access\x86\xb0allows_plaintext\xc3\xb1plaintext_clients\x01\xb5plaintext_connections\x02"
    b"\xa9waits_for\x91\xa1B\xa7revoked\x03\xaerevoked_digest\xb000000000000000ab"
)
INFO_OF_0_6_0 = (
    b"\x88\xaacluster_id\xb036b57ac65ccccc29\xaflibrary_version\xa50.6.0"
    b"\xa7machine\xadpaxos.objects\xb2knows_timed_submit\xc3\xb3knows_force_members\xc3"
    b"\xa6access\xc0\xa7node_id\xa1A\xadreports_trust\xc3"
)
TRUST_OF_0_6_0 = (
    b"\x86\xabauthorities\x91\xa2ab\xb1token_authorities\x91\xa2cd\xb8has_outdated_connections\xc3"
    b"\xa7revoked\x92\xa5web-1\xa5web-2\xa8unlisted\x91\xa5web-2\xafis_list_damaged\xc3"
)

REPORT_REQUEST = b"\x01\x94\xa5piece\xcf\x7f\xff\xff\xff\xff\xff\xff\xff\x01\xc4\x00"
REPORT_ANSWER = b"\x01\x94\xa5piece\xcf\x7f\xff\xff\xff\xff\xff\xff\xff\x02\xc4\x08\0\0\0\0\0\0\0\7"


def test_the_markers_after_a_handshake_keep_their_format():
    assert wire.part_body(KNOWS_ORIGINS) == b"\x01\x94\xa5offer\x00\x00\xc4\x00"
    assert wire.part_body(ENFORCES_ROLES) == b"\x01\x94\xa5offer\x00\x00\xc4\x05roles"
    assert wire.part_body(COMPARES_DIGESTS) == b"\x01\x94\xa5offer\x00\x02\xc4\x00"
    assert link.FIRST_PROBE == b"\x01\x94\xa5offer\x00\x01\xc4\x00"


def test_the_query_for_a_cluster_id_keeps_its_format():
    assert identify("00000000000000ab") == Ask(0, b"\0identify00000000000000ab", stale=True)


def test_a_node_of_release_0_4_0_announces_no_later_feature():
    info = msgpack.decode(INFO_OF_0_4_0, type=NodeInfo)
    assert info == NodeInfo("36b57ac65ccccc29", "0.4.0", "paxos.objects", False, False, None)


def test_the_description_of_a_node_keeps_its_format():
    access = AccessStatus(True, 1, 2, ("B",), 3, "00000000000000ab")
    info = NodeInfo("36b57ac65ccccc29", "0.5.0", "paxos.objects", True, True, access)
    assert msgpack.decode(INFO_OF_0_5_0, type=NodeInfo) == info
    added = {"node_id": "", "reports_trust": False}  # earlier releases skip unknown keys
    assert msgpack.encode(info) == msgpack.encode(msgpack.decode(INFO_OF_0_5_0) | added)


def test_a_node_of_release_0_6_0_announces_its_id_and_the_trust_query():
    info = NodeInfo("36b57ac65ccccc29", "0.6.0", "paxos.objects", True, True, None, "A", True)
    assert msgpack.decode(INFO_OF_0_6_0, type=NodeInfo) == info
    assert msgpack.encode(info) == INFO_OF_0_6_0


def test_the_reply_to_the_trust_query_keeps_its_format():
    trust = Trust(frozenset({"ab"}), frozenset({"cd"}), True, ("web-1", "web-2"), ("web-2",), True)
    assert ask_trust(0).decode(TRUST_OF_0_6_0) == trust
    assert msgpack.encode(trust) == TRUST_OF_0_6_0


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


def test_polls_keep_their_format():
    assert when_changed(b"tea", None) == b"\0when changed" + bytes(16) + b"tea"
    assert when_changed(b"tea", b"0") == POLL
    assert with_poll_timeout(POLL, 2.5) == HELD_POLL


@pytest.mark.parametrize("poll", [POLL, HELD_POLL], ids=["short", "held"])
def test_the_reply_to_a_poll_whose_result_changed_keeps_its_format(poll):
    node = Node()
    node.polls.begin(Query("client", 1, poll), node.applied_below)
    assert node.step() == []
    node.write(b"1")
    ((_, reply),) = node.step()
    assert msgpack.encode(reply) == b"\x93\xa8answered\x01\x95\xc0\x01\x00\xc4\x011\xc2"


def test_the_reply_unchanged_keeps_its_format():
    node = Node()
    node.polls.begin(Query("client", 1, POLL), node.applied_below)
    node.step()
    node.now += SHORT
    ((_, reply),) = node.step()
    assert msgpack.encode(reply) == b"\x93\xa8answered\x01\x95\xc0\x02\x00\xc4\x00\xc2"


def test_the_offer_of_a_hold_keeps_its_format():
    reply = wire.decode_reply(b"\x93\xa8answered\x01\x95\xc0\x02\x00\xc4\x02\x09\xc4\xc2")
    assert offered_poll_timeout(reply) == 2.5


def test_the_metrics_that_paxos_status_reads_keep_their_names():
    metrics = {"headroom:objects": 1, "headroom:state": 2, "headroom:memory": 3, "headroom:disk": 4}
    headroom = Headroom(1, 2, {MEMORY: 3, DISK: 4})
    assert headroom_in(metrics) == headroom
    assert headroom_as_metrics(headroom) == metrics
    assert HAS_FINDINGS == "has_findings"
