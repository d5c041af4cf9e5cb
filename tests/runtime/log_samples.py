"""One of each frame that goes over a connection of a log's node."""

from __future__ import annotations

from paxos._engine.cluster.bootstrap import BootstrapPlan, BootstrapRecord
from paxos._wire import peers, rpc
from paxos._wire.grants import Grant, Role
from paxos._wire.handshakes import (
    LogClientHandshake,
    LogGuestHandshake,
    LogHandshake,
    LogPeerHandshake,
    LogRelayHandshake,
    SharedSettings,
)
from paxos._wire.protocol import RefusalKind, Refused
from paxos._wire.reports import ClassReport, Load, MemoryReport, NodeInfo, NodeMetrics, TrustStatus
from paxos.log.entries import Configuration, Member
from paxos.runtime._bootstrap.protocol import AskForRecord
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets import protocol
from paxos.runtime._sockets.protocol import FRAME
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS, Outcome, SessionID, Verdict

RAISE_PROTOCOL = "the wire format has changed: see `PROTOCOL` for what a rolling upgrade allows"

MEMBER = ("A", "of A", "127.0.0.1:7001")
OUTCOME = Outcome(SessionID(3, 1), 7, Verdict.ANSWERED, b"an answer")
METRICS = NodeMetrics(
    load=Load(0.0, 0, 0.3, {}),
    memory=MemoryReport(0, 0, 0, 0, {}),
    user_class=ClassReport({}, 0, 0.0),
)

HANDSHAKES: dict[str, LogHandshake] = {
    "log peer": LogPeerHandshake(
        "shop",
        "A",
        "of A",
        "127.0.0.1:7001",
        "B",
        SharedSettings.of("Ledger", 64, DEFAULT_LIMITS),
        2,
        enforces_roles=True,
        cluster_id="00000000000000ab",
        is_id_chosen=True,
        members=(("A", "of A"),),
    ),
    "log client": LogClientHandshake("shop"),
    "log guest": LogGuestHandshake("shop"),
    "log relay": LogRelayHandshake("shop", Grant("web-00000000", Role.ADMIN)),
}

CALLS: dict[str, rpc.LogCall] = {
    "submit": rpc.Submit(1, b"a request"),
    "urgent submit": rpc.Submit(1, b"a request", 2.5, True),
    "ask": rpc.Ask(2, b"a query", True),
    "members": rpc.AskForMembers(3, (MEMBER,), (MEMBER,), 1, 2),
    "force members": rpc.AskForMembers(3, (MEMBER,), (MEMBER,), 1, 2, force=True),
    "poll": rpc.Poll(2, b"a query", bytes(16), 2.5),
    "ask applied below": rpc.AskAppliedBelow(2),
    "compare": rpc.AskToCompare(6),
    "identify": rpc.Identify(0, "00000000000000ab"),
    "ask for metrics": rpc.AskForMetrics(5),
    "recall": rpc.Recall(5, 7),
    "introduce": rpc.Introduce(5, "web-2", 311),
    "ask for history": rpc.AskForHistory(5, 7, 100),
    "echo": rpc.Echo(5, b"padding"),
    "ask for findings": rpc.AskForFindings(5),
    "ask for trust": rpc.AskForTrust(5, 1000),
    "transfer": rpc.AskForTransfer(4, "B"),
    "acknowledge": rpc.AskToAcknowledge(6),
    "activate": rpc.AskToActivate(6, 2),
    "log status": rpc.AskLogStatus(5),
    "snapshot": rpc.AskForSnapshot(7, 1234, 20, 512),
}

REPLIES: dict[str, rpc.LogReply | Refused] = {
    "answered": rpc.Answered(1, OUTCOME),
    "unchanged": rpc.Unchanged(2, 2.5),
    "applied below": rpc.AppliedBelow(2, 30),
    "identified": rpc.Identified(0, NodeInfo("00000000000000ab", "1.0", "Ledger")),
    "metrics": rpc.MetricsReport(5, METRICS),
    "history part": rpc.HistoryPart(5, 4, 99, b"page"),
    "recalled": rpc.Recalled(5, rpc.Position(9, b"current!"), b"earlier!"),
    "answered at": rpc.AnsweredAt(
        5, Outcome(None, 3, Verdict.ANSWERED), rpc.Position(9, b"current!")
    ),
    "echoed": rpc.Echoed(5, b"padding"),
    "findings": rpc.FindingsReport(5, b"findings"),
    "trust": rpc.TrustReport(5, TrustStatus(revoked=("web-00000000",))),
    "cluster full": rpc.ClusterFull(1, "no"),
    "migration failed": rpc.MigrationFailed(6, "no"),
    "migrating": rpc.Migrating(6),
    "done": rpc.Done(3),
    "not leader": rpc.NotLeader(1, "B", "127.0.0.1:7002"),
    "overloaded": rpc.Overloaded(1),
    "unclear": rpc.Unclear(1),
    "declined": rpc.Declined(3, "no"),
    "denied": rpc.Denied(1, "no"),
    "log state": rpc.LogStatus(
        *(5, "A", "of A", True, "A", "2.A", 30, 29, 20, 10),
        (MEMBER,),
        b"a digest",
        *(12, 2, 1),
    ),
    "snapshot part": rpc.SnapshotPart(7, "Ledger", b"a description", b"data"),
    **{f"refused: {kind.value}": Refused("no", kind, "shop") for kind in RefusalKind},
}

CHECK = peers.CheckScripts(9, (b"a checksum",))
POSITION = peers.DiskPosition(1234, 10, 20)

PARTS: dict[str, peers.Part | peers.PeerReport] = {
    "offer": peers.Offer(20, 1000, b"a manifest"),
    "want": peers.Want(20, 512),
    "piece": peers.Piece(20, 512, b"data"),
    "ask conversion": peers.AskConversion(),
    "conversion": peers.ConversionReport(True, b"digest"),
    "check scripts": CHECK,
    "scripts checked": peers.ScriptsChecked(CHECK, "no"),
    "disk report": peers.DiskReport((POSITION,), {"of B": POSITION}),
    "want last report": peers.WantLastReport(),
    "last report": peers.LastReport(30),
    "headroom": peers.HeadroomReport(1, 2, {"disk": 3}, peers.HeadroomReport(4, 5, {})),
    "clock": peers.ClockReport(2e9),
    "level": peers.LevelReport(2),
    "unreachable": peers.Unreachable(has_new_client=True),
    "digests": peers.Digests(b"a report"),
}

PLAN = BootstrapPlan(1, Configuration.of([Member(*MEMBER)]))
BOOTSTRAP = {
    "ask for record": AskForRecord(2),
    "record": BootstrapRecord("A", "of A", ("A",), 1, PLAN),
}


def written() -> dict[str, bytes]:
    """Each as a frame."""
    spoken = HANDSHAKES | CALLS | REPLIES | BOOTSTRAP
    frames = {name: protocol.encode(each) for name, each in spoken.items()}
    return frames | {name: wire.encode_part(each) for name, each in PARTS.items()}


def body(frame: bytes) -> bytes:
    """What is in a frame."""
    return frame[FRAME.size :]
