# ruff: noqa: D102 - the class docstring describes each mutant
"""I/O loops that perform effects in the wrong order.

The rules are described in the Markdown file of the same name.
"""

from paxos.proof.rules.breakage import AnySave, WorldProxy
from paxos.service import Save


class SendsBeforeItSaves(WorldProxy):
    """Sends the messages that depend on a save as soon as the save starts."""

    def save(self, save: AnySave) -> bool:
        self.deliver(self.world.route(save.then_send))
        return self.world.save(Save(save.state, ()))


class AnswersBeforeItSaves(WorldProxy):
    """Delivers a node's own vote as soon as the save starts, so clients get replies too early."""

    def save(self, save: AnySave) -> bool:
        self.deliver([sent for sent in save.then_send if sent.recipient == sent.sender.node_id])
        return self.world.save(save)
