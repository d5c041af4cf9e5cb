"""Draws the messages and events of a run as a sequence diagram.

`svg` draws the space-time diagram of Lamport's *Time, Clocks, and the Ordering of Events* (1978): a
line for each node, and an arrow from the step that sends a message to the step that receives it.
The lab uses the same renderer, `picture`. `mermaid` writes the run as Mermaid text, in which a
message appears where it arrives.
"""

from paxos.proof.scenario.diagram.mermaid import mermaid
from paxos.proof.scenario.diagram.svg import svg

__all__ = ["mermaid", "svg"]
