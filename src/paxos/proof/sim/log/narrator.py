"""The narrator for a log, which turns its events into transcript lines."""

from collections.abc import Callable
from typing import Any, cast

from msgspec import msgpack

from paxos._wire import rpc as calls
from paxos.codec._decision import MalformedError
from paxos.log.entries import Change, NoOp
from paxos.log.events import EntriesWanted, EntryChosen, LogEvent, ReadReady
from paxos.log.messages import AcceptedIn, AcceptIn, Decisions, PrepareFrom, PromiseFrom
from paxos.messages import Proposal
from paxos.proof.scenario import trace
from paxos.proof.scenario.trace import Narrator, text_of_event
from paxos.proof.sim.log.commands import CopyRefused, TookOn, words_of_call, words_of_request
from paxos.proof.sim.log.key_value import decode_answer
from paxos.proof.sim.log.nodes import service_of
from paxos.proof.sim.server import Server
from paxos.state_machine._calls.sessions import Verdict

MAX_WORD_LENGTH = 24
"""The maximum number of characters shown for a value."""


class LogNarrator(Narrator):
    """Turns the events of a log into transcript lines."""

    def __init__(self) -> None:
        super().__init__()
        self._is_notable = False
        self._arrival = ""
        self._results: list[str] = []
        """Pending reply lines. They are printed after the events that explain them."""

        self._has_explained = False
        self._refusals: set[CopyRefused] = set()

    def __call__(self, event: object) -> None:
        """Turn an event into transcript lines.

        The lines for replies wait in `_results`, so that they follow the events that explain them.
        """
        match event:
            case trace.Arrived(envelope) if envelope.sender.node_id != envelope.recipient:
                self._arrival = _text_of_message(envelope.message)
            case CopyRefused(node_id, other) if event not in self._refusals:
                self._refusals.add(event)  # report each only once, as a real node does
                self._lines.append(f"{node_id} refuses the older copy of {other}")
            case trace.Replied():
                if self._has_explained:  # an event has followed the pending replies: print them
                    self._end_answers()
                self._results.append(_text_of_answer(event))
            case trace.Told(node_id, log_event):  # a node reports an event of its log
                self._has_explained = bool(self._results)
                text = _text_of_event(node_id, cast("LogEvent[bytes]", log_event))
                self._lines += text.splitlines()
            case _ if type(event) in _LINES:  # any other event that has a formatter
                self._end_answers()
                describe = _LINES[type(event)]
                self._lines += describe(event).splitlines()
            case _:
                pass

    def take(self) -> list[str]:
        """Return the new lines since the last call."""
        self._end_answers()
        self._is_notable = bool(self._lines)
        lines = [self._arrival, *self._lines] if self._arrival else self._lines
        self._arrival = ""
        self._lines = []
        return lines

    def _end_answers(self) -> None:
        self._lines += self._results
        self._results = []
        self._has_explained = False

    def is_notable(self) -> bool:
        """Whether the last `take` returned more than the arrival of a message."""
        return self._is_notable


def _text_of_event(node_id: str, event: LogEvent[bytes]) -> str:
    if isinstance(event, EntryChosen):
        return f"{node_id} knows slot {event.slot}: {_text_of_proposal(event.proposal)}"
    return "" if isinstance(event, ReadReady | EntriesWanted) else text_of_event(node_id, event)


def _text_of_answer(replied: Any) -> str:
    question = replied.question
    asked = " ".join(map(_short, words_of_call(question.call)))
    return f"{question.node_id} answers {asked}: {_text_of_reply(question.call, replied.reply)}"


_LINES: dict[type[Any], Callable[[Any], str]] = {
    TookOn: lambda on: f"{on.node_id} takes on a snapshot of all below slot {on.applied_below}",
    trace.Crashed: lambda crashed: f"{crashed.node_id} is down",
    trace.Ended: lambda ended: (
        (f"{ended.node_id} does not run: {ended.error}\n" if ended.error else "")
        + f"{ended.node_id} is down"
    ),
    trace.Damaged: lambda damaged: f"the disk of {damaged.node_id}: {damaged.how}",
    trace.Restarted: lambda restarted: f"{restarted.node_id} is up again",
    trace.StayedDown: lambda stayed: f"{stayed.node_id} does not run: {stayed.error}",
    trace.Broke: lambda broke: f"BROKEN {broke.invariant}: {broke.sentence}",
}


def _short(word: str) -> str:
    return word if len(word) <= MAX_WORD_LENGTH else f"{word[:MAX_WORD_LENGTH]}..."


def _text_of_reply(call: calls.LogCall, reply: calls.LogReply) -> str:
    """Describe the reply to a call in a few words."""
    match reply:
        case calls.Answered(_, outcome) if outcome.verdict is Verdict.ANSWERED:
            # In a scenario, "look" is a query of the shared objects, and "object" is a command.
            is_object_call = words_of_call(call)[0] in ("look", "object")
            decode = msgpack.decode if is_object_call else decode_answer
            answer: object = decode(outcome.answer)
            return "done" if answer is None else _short(str(answer))
        case calls.Answered(_, outcome):
            return outcome.verdict.name.lower().replace("_", " ")
        case calls.Unchanged():
            return "nothing new"
        case calls.NotLeader(_, node_id):
            return f"ask {node_id}" if node_id else "nobody leads"
        case calls.Declined(_, reason):
            return reason
        case calls.LogStatus(applied_below=below):
            return f"all below slot {below} is applied"
        case _:
            return type(reply).__name__.lower()


def _text_of_message(message: Any) -> str:
    """Describe a message in a few words."""
    match message:
        case PrepareFrom(id, slot):
            return f"{id} is prepared from slot {slot} on"
        case PromiseFrom(id, slot, _, _, accepted):
            votes = [f"; slot {at}: {_text_of_proposal(vote)}" for at, vote in accepted]
            return f"{id} is promised from slot {slot} on{''.join(votes)}"
        case AcceptIn(slot, proposal):
            return f"slot {slot}: {_text_of_proposal(proposal)}"
        case AcceptedIn(slot, id):
            return f"a vote for {id} in slot {slot}"
        case Decisions(slot, proposals):
            return f"{len(proposals)} decisions from slot {slot} on"
        case _:
            return ""


def _text_of_proposal(proposal: Proposal[Any]) -> str:
    return f"{text_of_entry(proposal.value)}, under {proposal.id}"


def text_of_entry(entry: Any) -> str:
    """Describe an entry of the log."""
    match entry:
        case NoOp():
            return "a no-op"
        case Change(configuration):
            return f"members {' '.join(member.node_id for member in configuration.members)}"
        case _:
            return " + ".join(map(_text_of_command, entry.commands))


def _text_of_command(data: bytes) -> str:
    try:
        return " ".join(map(_short, words_of_request(data)))
    except MalformedError:
        return "nonsense"


def text_of_log_server(server: Server) -> str:
    """Describe the state of a log's node, and whether it is up."""
    service = service_of(server)
    if service is None:
        return f"{server.node_id} is down ({server.why_down})"
    log = service.node.log
    beats = service.node.heartbeats
    stance = f"leads with {log.ballot}" if beats.leads else f"promised {log.promised}"
    members = " ".join(member.node_id for member in log.configurations.newest.members)
    values = service.replica.machine.values
    held = " ".join(f"{key}={_short(value)}" for key, value in sorted(values.items()))
    return (
        f"{server.node_id} {stance}, has applied all below slot {service.replica.applied_below}"
        f" ({held or 'nothing'}), members {members}"
    )
