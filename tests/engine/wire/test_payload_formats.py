"""The frames of a link: fragments and probes. A change needs a new protocol number."""

import pytest

from engine.replication.test_link import BALLOT, PROPOSAL, paced, put
from paxos._engine.replication import link
from paxos.log.messages import AcceptIn, PromiseFrom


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


def test_fragments_are_joined_and_probes_acknowledged():
    bodies = [b"\2\0an ", b"\0beat", b"\4", b"\3entry", b"\5\0a ", b"\3promise"]
    receiver = link.Reassembler(100)
    assert [*receiver.messages(bodies)] == [b"\0beat", b"\0an entry", b"\0a promise"]
    assert receiver.take_acknowledgments() == [b"\4"]
