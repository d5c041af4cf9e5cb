"""One of each frame that goes over a connection of a log's node."""

from __future__ import annotations

from paxos.engine import rpc as calls
from paxos.runtime._net import log_protocol as wire
from paxos.runtime.protocol import FRAME
from paxos.state_machine.sessions import DEFAULT_LIMITS, Outcome, SessionID, Verdict

MEMBER = ("A", "of A", "127.0.0.1:7001")
OUTCOME = Outcome(SessionID(3, 1), 7, Verdict.ANSWERED, b"an answer")

GREETINGS: dict[str, wire.LogHandshake] = {
    "log peer": wire.LogPeerHandshake(
        "shop",
        "A",
        "of A",
        "127.0.0.1:7001",
        "B",
        wire.SharedSettings.of("Ledger", 64, DEFAULT_LIMITS),
        2,
    ),
    "log client": wire.LogClientHandshake("shop"),
    "log guest": wire.LogGuestHandshake("shop"),
}

CALLS: dict[str, calls.LogCall] = {
    "submit": calls.Submit(1, b"a request"),
    "ask": calls.Ask(2, b"a query", True),
    "members": calls.AskForMembers(3, (MEMBER,), (MEMBER,), 1, 2),
    "transfer": calls.AskForTransfer(4, "B"),
    "activate": calls.AskToActivate(6, 2),
    "log status": calls.AskLogStatus(5),
    "snapshot": calls.AskForSnapshot(7, 1234, 20, 512),
}

REPLIES: dict[str, calls.LogReply] = {
    "answered": calls.Answered(1, OUTCOME),
    "done": calls.Done(3),
    "not leader": calls.NotLeader(1, "B", "127.0.0.1:7002"),
    "overloaded": calls.Overloaded(1),
    "unclear": calls.Unclear(1),
    "declined": calls.Declined(3, "no"),
    "log state": calls.LogStatus(
        *(5, "A", "of A", True, "A", "2.A", 30, 29, 20, 10),
        (MEMBER,),
        b"a digest",
        *(12, 2, 1),
    ),
    "snapshot part": calls.SnapshotPart(7, "Ledger", b"a description", b"data"),
}

PARTS: dict[str, calls.Part] = {
    "offer": calls.Offer(20, 1000, b"a manifest"),
    "want": calls.Want(20, 512),
    "piece": calls.Piece(20, 512, b"data"),
}


def written() -> dict[str, bytes]:
    """Each as a frame."""
    spoken = GREETINGS | CALLS | REPLIES
    frames = {name: wire.encode(each) for name, each in spoken.items()}
    return frames | {name: wire.encode_part(each) for name, each in PARTS.items()}


def body(frame: bytes) -> bytes:
    """What is in a frame."""
    return frame[FRAME.size :]
