"""Names that modules of the engine had in 0.8.0 and 0.9.0."""

from typing import Final

from paxos.codec.decision import MAX_NUMBER
from paxos.engine._extensions import PieceKind
from paxos.engine.rpc import Piece
from paxos.immutable import Immutable

ASK_FOR_REPORT: Final = PieceKind.ASK_FOR_REPORT.wrap()


class Outvoted(Immutable):
    """An input that a server once sent to its own service. `Trust` has replaced it."""

    side: tuple[str, ...]


def is_report(piece: Piece) -> bool:
    """Whether this message is not part of a snapshot."""
    return piece.chosen_below in {0, MAX_NUMBER}
