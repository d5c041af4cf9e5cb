"""A message, as a recording tracks it."""

from dataclasses import dataclass
from typing import Any

from paxos.messages import Envelope, ProposalID
from paxos.proof.scenario.diagram.chart import ballot_of


@dataclass(eq=False, slots=True, frozen=True)
class Letter:
    """One copy of a message between two nodes, or from a node to itself."""

    id: int
    envelope: Envelope[Any]
    sent: int
    """The beat in which it was sent."""

    arrived: tuple[int, ...] = ()
    """The beats in which it arrived: a message may arrive more than once."""

    lost: int | None = None

    @property
    def ends(self) -> tuple[str, str]:
        """Its sender and its recipient."""
        return self.envelope.sender.node_id, self.envelope.recipient

    @property
    def message(self) -> Any:
        """Its contents."""
        return self.envelope.message

    @property
    def ballot(self) -> ProposalID:
        """The ballot of its message."""
        return ballot_of(self.envelope.message)

    @property
    def is_own(self) -> bool:
        """Whether a node sent it to itself."""
        return self.ends[0] == self.ends[1]

    def is_in_flight(self, at: int) -> bool:
        """Whether it is in flight at the end of this beat."""
        gone = min([*self.arrived, at + 1 if self.lost is None else self.lost])
        return self.sent <= at < gone
