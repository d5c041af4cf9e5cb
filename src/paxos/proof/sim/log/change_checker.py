"""Checks membership changes: the replies to their requests, and when they take effect."""

from typing import cast

from paxos._wire import rpc
from paxos.log.entries import Change, Configuration
from paxos.log.messages import AcceptIn, LogMessage
from paxos.proof.scenario import trace
from paxos.proof.scenario.log_checker import Witness
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.commands import Applied


def _node_ids(configuration: Configuration) -> list[str]:
    return [member.node_id for member in configuration.members]


class ChangeChecker:
    """Checks that an acknowledged change is chosen, and that a refused one never is."""

    def __init__(self, witness: Witness, cluster: LogCluster, verdicts: Verdicts) -> None:
        self._witness = witness
        self._verdicts = verdicts
        self._cluster = cluster
        self._quorums = [witness.configurations.newest.quorums] * cluster.window
        """The quorums of each slot, tracked separately because `Witness` uses the nodes' code."""

        self._requested: dict[trace.Question[rpc.LogCall], list[str]] = {}
        """The sorted node IDs in each request that was not refused."""

    def on_left(self, left: trace.Left) -> None:
        message = cast("LogMessage[bytes]", left.envelope.message)
        if not (isinstance(message, AcceptIn) and isinstance(message.proposal.value, Change)):
            return
        self._verdicts.reach("changes-are-serial")
        first_open = self._witness.chosen_below
        if message.slot > first_open and self._cluster.features.serial_changes:
            action = f"{left.envelope.sender.node_id} proposes a change in slot {message.slot}"
            self._verdicts.report("changes-are-serial", f"{action}, but slot {first_open} is open")

    def on_heard(self, heard: trace.Heard[rpc.LogCall]) -> None:
        call = heard.question.call
        if isinstance(call, rpc.AskForMembers):
            self._requested[heard.question] = sorted(node_id for node_id, _, _ in call.members)

    def on_replied(self, replied: trace.Replied[rpc.LogCall, rpc.LogReply]) -> None:
        question = replied.question
        if question not in self._requested or isinstance(replied.reply, rpc.Unclear):
            return
        if not isinstance(replied.reply, rpc.Done):
            del self._requested[question]
            self._check_no_refused_change_is_chosen()
        elif self._requested[question] not in self._memberships():
            sentence = f"{question.node_id} acknowledges a membership change that is not chosen"
            self._verdicts.report("chosen-is-chosen", sentence)

    def on_applied(self, applied: Applied) -> None:
        """Check the slot whose members this entry determines, and the slot of the entry itself."""
        determined = applied.slot + self._cluster.window
        if determined != len(self._quorums):
            return  # another node has already applied this slot
        if isinstance(applied.entry, Change):
            self._quorums.append(applied.entry.configuration.quorums)
            self._check_no_refused_change_is_chosen()
        else:
            self._quorums.append(self._quorums[-1])
        for slot in (applied.slot, determined):
            if self._witness.configurations.at(slot).quorums != self._quorums[slot]:
                sentence = f"slot {slot} lacks the quorums that were chosen one window earlier"
                self._verdicts.report("within-the-window", sentence)

    def _memberships(self) -> list[list[str]]:
        return [_node_ids(configuration) for _, configuration in self._witness.configurations.steps]

    def _check_no_refused_change_is_chosen(self) -> None:
        first, *later = self._memberships()
        for members in later:
            # A leader records the incarnations of the initial members without a request.
            if members != first and members not in self._requested.values():
                sentence = f"the change to {', '.join(members)} was refused, but is chosen"
                self._verdicts.report("refused-is-refused", sentence)
