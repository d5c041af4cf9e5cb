# ruff: noqa: D102 - `Instruction` documents the methods
"""The commands of a scenario. Each is one line of text: `parse` reads it, and `str` writes it.

The primitive commands cover everything that can happen to a cluster. The simulator and the explorer
use only primitives, so each of their runs can be saved as a scenario file.
`paxos.proof.sim.cluster` defines when each command is allowed.

Macros are for handwritten scenarios. A macro expands to several primitive commands in a fixed
order, and the transcript shows each of them.
"""

import enum
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, TypeAlias, get_args

from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.messages import Envelope, Message
from paxos.proof.scenario.syntax import (
    parse_count,
    parse_envelope,
    parse_in_form,
    parse_node_id,
    split_words,
    text_in_form,
    text_of_envelope,
)

Link: TypeAlias = tuple[str, str]
"""A one-way network link: the IDs of the sender and the recipient."""


class Instruction(Immutable):
    """A command or macro. `form` defines its syntax, unless a subclass overrides `parse`."""

    form: ClassVar[str]

    @property
    def about(self) -> tuple[str, ...]:
        """The nodes that the command names. The last one is the node that acts."""
        return ()

    def __str__(self) -> str:
        return text_in_form(self.form, self)

    @classmethod
    def parse(cls, words: Sequence[str]) -> Any:
        """Parse a line that starts with this command's keyword. Return None on a mismatch."""
        fields = parse_in_form(cls.form, words)
        return None if fields is None else cls(*fields)


class OfNode(Instruction):
    """A command addressed to one node."""

    node_id: str

    @property
    def about(self) -> tuple[str, ...]:
        return (self.node_id,)


class OfLink(Instruction):
    """A command about the link from one node to another."""

    link: Link

    @property
    def node_id(self) -> str:
        return self.link[1]

    @property
    def about(self) -> tuple[str, ...]:
        return self.link


class ProposeValue(OfNode):
    """Ask the node to propose a value, as its application would."""

    form = "propose NODE VALUE"
    value: str


class Deliver(Instruction):
    """Deliver a message that was sent earlier. It may arrive any number of times, or never."""

    form = "deliver SENDER>RECIPIENT MESSAGE"
    envelope: Envelope[Message[str]]

    @property
    def about(self) -> tuple[str, ...]:
        return self.envelope.sender.node_id, self.envelope.recipient

    def __str__(self) -> str:
        return f"deliver {text_of_envelope(self.envelope)}"

    @classmethod
    def parse(cls, words: Sequence[str]) -> Deliver | None:
        return cls(parse_envelope(words[1:])) if len(words) > 2 else None


class TickNode(OfNode):
    """Let the node handle any expired timers."""

    form = "tick NODE"


class Timeout(OfNode):
    """Advance the node's clock to its next deadline, and let it handle that timer."""

    form = "timeout NODE"


class Timer(OfNode):
    """Fire one of the node's timers. Allowed only with abstract time."""

    form = "timer NODE NAME"
    name: str


class At(Instruction):
    """Advance simulated time to this many seconds, without firing any timers."""

    form = "at SECONDS"
    seconds: float


class SetClock(OfNode):
    """Change the rate or the offset of the node's clock."""

    form = "clock NODE RATE [AHEAD]"
    rate: float
    """Seconds on this clock per second of simulated time."""

    ahead: float | None = None
    """The offset from simulated time, in seconds. None leaves it unchanged."""


class Persist(OfNode):
    """Complete the in-flight persist, and send the messages that waited for it."""

    form = "persist NODE"


class Finish(OfNode):
    """Complete the disk's current operation. The node is notified at the next `persist`."""

    form = "finish NODE"


class Hang(OfNode):
    """Hang the node's disk, so that its writes complete only on the `persist` command."""

    form = "hang NODE"


class Free(OfNode):
    """Undo `hang`: persists complete immediately, including the one in flight."""

    form = "free NODE"


class Fail(OfNode):
    """Fail the in-flight persist, or the next use of the node's disk. The node stops.

    - io: the sync reports EIO, and it is unknown what reached the disk.
    - full: the write reports ENOSPC.
    - short: the write stores only some of its bytes.
    """

    form = "fail NODE io|full|short"
    failure: str


class Ending(enum.Enum):
    """How a crash affects the persist in flight."""

    KILL_WRITTEN = "kill"
    """The process dies between the write and the sync. The next process reads the written data."""

    KILL_UNWRITTEN = "kill unwritten"
    """The process dies before the write."""

    POWER_OLD = "power"
    """The power fails, and no unsynced data survives."""

    POWER_NEW = "power new"
    """The power fails, and all written data survives."""

    POWER_TORN = "power torn"
    """The power fails, and only some sectors of the write survive."""

    @property
    def is_power_cut(self) -> bool:
        """Whether unsynced data may be lost."""
        return self in (Ending.POWER_OLD, Ending.POWER_NEW, Ending.POWER_TORN)


class Crash(OfNode):
    """Crash the node: between two effects, during a persist, or while it opens its store."""

    form = "crash NODE [opening WRITE | step N] [kill [unwritten] | power [new|torn]]"
    ending: Ending = Ending.KILL_WRITTEN

    opening: int | None = None
    """For a crash while the store is being opened: the write to interrupt, counted from 1.

    Opening takes one write, or more if it repairs something (two after a torn write). A higher
    number means a crash at the end of opening, before any message is sent.
    """

    step: int | None = None
    """The last step of the current disk work that completes. Larger numbers wrap around."""

    def __post_init__(self) -> None:
        if self.opening == 0:
            raise MisuseError("the writes after `opening` are counted from 1, not 0")

    @property
    def how(self) -> str:
        """The command's arguments after the node ID."""
        opening = "" if self.opening is None else f"opening {self.opening} "
        step = "" if self.step is None else f"step {self.step} "
        return f"{opening}{step}{self.ending.value}"

    def __str__(self) -> str:
        return f"crash {self.node_id} {self.how}"

    @classmethod
    def parse(cls, words: Sequence[str]) -> Crash | None:
        if len(words) < 2:
            return None
        rest = words[2:]
        moment = dict[str, int]()
        if rest and rest[0] in ("opening", "step"):
            moment = {rest[0]: parse_count("".join(rest[1:2]))}
            rest = rest[2:]
        node_id = parse_node_id(words[1])
        how = " ".join(rest) or "kill"
        if how not in _ENDINGS:
            endings = "kill, kill unwritten, power, power new or power torn"
            raise MisuseError(f"{how!r} is not a crash: use {endings}")
        return cls(node_id, _ENDINGS[how], **moment)


_SPELLED_OUT = {"kill written": Ending.KILL_WRITTEN, "power old": Ending.POWER_OLD}
_ENDINGS = {ending.value: ending for ending in Ending} | _SPELLED_OUT


class Tear(OfNode):
    """Shorthand for `crash NODE power torn`."""

    form = "tear NODE"

    @classmethod
    def parse(cls, words: Sequence[str]) -> Crash | None:
        return Crash.parse(["crash", words[1], "power", "torn"]) if len(words) == 2 else None


class Rot(OfNode):
    """Corrupt the latest acknowledged state on the node's disk (bit rot)."""

    form = "rot NODE [PLACE]"
    place: int = 0
    """Which of the most recently synced sectors to corrupt. Larger numbers wrap around."""


class Wipe(OfNode):
    """Replace the node's disk with an empty one. The node keeps its ID."""

    form = "wipe NODE"


class Restart(OfNode):
    """Open the node's store and start the node, unless the store is damaged."""

    form = "restart NODE"


class Amid(Instruction):
    """Schedule a command to interrupt a node after the given number of further effects.

    An effect is an input to a node, or an action that the simulator performs for it.
    """

    form = "amid EFFECTS COMMAND"
    effects: int
    command: Instruction

    @property
    def about(self) -> tuple[str, ...]:
        return self.command.about

    def __str__(self) -> str:
        return f"amid {self.effects} {self.command}"


Command: TypeAlias = (
    ProposeValue
    | Deliver
    | TickNode
    | Timeout
    | Timer
    | At
    | SetClock
    | Persist
    | Finish
    | Hang
    | Free
    | Fail
    | Crash
    | Rot
    | Wipe
    | Restart
    | Amid
)


# Macros.


class RunUntilQuiet(Instruction):
    """Deliver messages in the order they were sent, until none is left.

    A message is lost if its link is cut or its recipient is down. With `seconds`, time advances by
    that much, and timers fire as they expire.
    """

    form = "run [SECONDS]"
    seconds: float | None = None

    def __post_init__(self) -> None:
        if self.seconds is not None and self.seconds < 0:
            raise MisuseError(f"cannot run for a negative time ({self.seconds} seconds)")


class DeliverAll(OfNode):
    """Deliver all pending messages to this node, oldest first."""

    form = "deliver all to NODE"


class _OfLinks(Instruction):
    """A macro whose arguments are links."""

    links: tuple[Link, ...]

    @classmethod
    def parse(cls, words: Sequence[str]) -> Any:
        return cls(tuple(link for word in words[1:] for link in _parse_links(word)))


class Cut(_OfLinks):
    """Cut these links: from now on, `run` drops their messages."""

    form = "cut A>B|A-B ..."

    @classmethod
    def parse(cls, words: Sequence[str]) -> Any:
        return super().parse(words) if len(words) > 1 else None


class Isolate(OfNode):
    """Cut all links from and to this node."""

    form = "isolate NODE"


class ConnectOnly(_OfLinks):
    """Cut all links except these."""

    form = "connect only A>B|A-B ..."

    @classmethod
    def parse(cls, words: Sequence[str]) -> Any:
        return super().parse(words[1:]) if words[1:2] == ["only"] else None


class Heal(_OfLinks):
    """Restore these links, or all links if none is given."""

    form = "heal [A>B|A-B ...]"
    links: tuple[Link, ...] = ()


class Lose(Instruction):
    """Drop a message, so that `run` does not deliver it."""

    form = "lose SENDER>RECIPIENT MESSAGE, or lose all [from NODE] [to NODE]"
    envelope: Envelope[Message[str]]

    @classmethod
    def parse(cls, words: Sequence[str]) -> Lose | LoseAll | None:
        if words[1:2] != ["all"]:
            return cls(parse_envelope(words[1:])) if len(words) > 1 else None
        ends = dict(zip(words[2::2], words[3::2], strict=False))
        if len(words) != 2 + 2 * len(ends) or not ends.keys() <= {"from", "to"}:
            return None
        named = {name: parse_node_id(word) for name, word in ends.items()}
        return LoseAll(named.get("from"), named.get("to"))


class LoseAll(Immutable):
    """Drop all pending messages, optionally only those with a given sender or recipient."""

    sender: str | None = None
    recipient: str | None = None


class Show(Instruction):
    """Show the in-memory and on-disk state of one node, or of all nodes."""

    form = "show [NODE]"
    node_id: str | None = None


Macro: TypeAlias = (
    RunUntilQuiet | DeliverAll | Cut | Isolate | ConnectOnly | Heal | Lose | LoseAll | Show
)


def _parse_links(word: str) -> tuple[Link, ...]:
    is_one_way = ">" in word
    if not is_one_way and "-" not in word:
        raise MisuseError(f"{word!r} is not a link: write A>B for one way, A-B for both")
    one, other = map(parse_node_id, word.split(">" if is_one_way else "-", 1))
    return ((one, other),) if is_one_way else ((one, other), (other, one))


FORMS: dict[str, type[Instruction]] = {
    kind.form.split()[0]: kind
    for kind in (*get_args(Command), Tear, *get_args(Macro))
    if kind not in (DeliverAll, LoseAll)  # these share their keywords with other commands
}
"""The commands and macros, by keyword."""


def parse(line: str, forms: Mapping[str, type[Instruction]] = FORMS) -> Any:
    """Parse a command or macro. Raises `MisuseError`, which lists the valid forms."""
    words = split_words(line) or [""]
    if words[0] not in forms:
        raise MisuseError(f"{words[0]!r} is not a command: expected one of {', '.join(forms)}")
    if words[0] == "amid" and len(words) > 2:
        return Amid(parse_count(words[1]), parse(" ".join(words[2:]), forms))
    kind = DeliverAll if words[:2] == ["deliver", "all"] else forms[words[0]]
    found = kind.parse(words)
    if found is None:
        has_extra_words = kind.form.endswith("VALUE") and len(words) > len(kind.form.split())
        quotes = ", with a value of several words in double quotes" if has_extra_words else ""
        raise MisuseError(f"{line.strip()!r} is not a command: write {kind.form}{quotes}")
    return found
