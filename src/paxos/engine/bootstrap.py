"""The founding rule: how empty disks become a log, and never become a second one. No I/O.

Each founder's disk draws a number. The first founder lists the disks of all; the list is a
`Founding`. A disk joins one founding at a time, and votes once all its disks have joined it. So a
second log would need a new disk in the place of every founder, and then nothing is left to lose.

A founder may lose its disk before the log begins. Then the others give up the list. They join the
next one when so many have given it up that the rest could decide nothing.

`Bootstrapper` holds for messages of any age: they may be delayed, repeated and lost.
"""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from paxos.errors import MisuseError
from paxos.immutable import Encodable, Immutable, replace
from paxos.log.entries import MAX_MEMBERS, Configuration, Member
from paxos.messages import Name, Number

MAX_DISK_LENGTH: Final = 40
"""The longest number of a disk in characters. It leaves room for the round in an incarnation."""

Disk = Annotated[str, Meta(min_length=1, max_length=MAX_DISK_LENGTH)]
Digest = Annotated[str, Meta(max_length=128)]


class Founding(Encodable):
    """A log that is about to begin. Its founders save this before any of them votes."""

    round: Number
    """Foundings are tried one after the other. A disk joins at most one in each round."""

    configuration: Configuration
    """The first members, with their disks."""

    state: Digest = ""
    """The digest of the backup with which the log begins. Empty for a new log."""

    first_slot: Number = 0
    """The first slot of the log: the highest that a founder has proposed."""

    def disk_of(self, node_id: str) -> str | None:
        """Return the incarnation of this founder, or None if it is not one."""
        return self.configuration.incarnation_of(node_id)


class BootstrapRecord(Encodable):
    """The disk of a founder, and what it has joined."""

    node_id: Name
    disk: Disk
    """The number that the disk has drawn."""

    founders: Annotated[tuple[Name, ...], Meta(max_length=MAX_MEMBERS)] = ()
    """The founders in this node's cluster file, sorted."""

    round: Number = 0
    """The disk votes in no founding of an earlier round, and joins none."""

    founding: Founding | None = None
    """The founding that it has joined. If that is of an earlier round, it was given up."""

    state: Digest = ""
    first_slot: Number = 0
    """With what this node would begin a log: see `Founding`."""

    @property
    def joined(self) -> Founding | None:
        """The founding in which this disk will vote, as far as it knows."""
        founding = self.founding
        return founding if founding is not None and founding.round == self.round else None

    def incarnation(self, in_round: int) -> str:
        """Return the name of this disk in a log that is founded in this round."""
        return f"{self.disk}-{in_round}" if in_round else self.disk

    def is_in(self, founding: Founding) -> bool:
        """Whether this disk is one of the founders'."""
        return founding.disk_of(self.node_id) == self.incarnation(founding.round)


class Voter(Immutable):
    """The members of a log, as a node says that votes already."""

    node_id: str
    members: tuple[tuple[str, str], ...]
    """The node ID and incarnation of each member. The latter is empty if it is not known."""


Answer: TypeAlias = BootstrapRecord | Voter


class Bootstrapper:
    """One disk that is to found a log.

    Save `to_save` before others hear of it, then call `saved`. Tell `card` to every founder that
    asks, and `hear` what they say. Once `may_vote` is true, create the log of `card.founding`.
    """

    def __init__(self, card: BootstrapRecord, file: Configuration) -> None:
        """Go on from a saved card. `file` has the founders and quorums of the cluster file."""
        self.card = replace(card, founders=tuple(each.node_id for each in file.members))
        """Saved on this disk. Others may hear it."""

        self.to_save: BootstrapRecord | None = None
        """The card to save next, or None."""

        self.may_vote = False
        """Whether the log has begun for this disk."""

        self.heard = dict[str, Answer]()
        """The last answer of each founder that answers at present."""

        self._file = file
        self._decide()

    @property
    def others(self) -> tuple[Member, ...]:
        """The founders to ask, with their addresses."""
        founding = self.card.founding
        asked = self._file if founding is None else founding.configuration
        return tuple(each for each in asked.members if each.node_id != self.card.node_id)

    @property
    def not_ready_reason(self) -> str:
        """For what this founder waits, and what people can do about it."""
        own, joined = self.card, self.card.founding
        if not self.others:
            return f"{own.node_id} prepares its log"
        cards = [each for each in self.heard.values() if isinstance(each, BootstrapRecord)]
        for card in cards:
            if joined is None and card.founders != own.founders:
                return _differing_files(own, card)
            if card.founding is not None and not own.is_in(card.founding):
                return _lost_disks(own.node_id, card.node_id, own.node_id)
        if joined is not None:
            lost = [each.node_id for each in cards if not each.is_in(joined)]
            if lost:
                return _lost_disks(own.node_id, own.node_id, _listing(lost))
        ready = {each.node_id for each in cards if joined is None or each.joined == joined}
        others = [each.node_id for each in self.others]
        names = _listing([each for each in others if each not in ready] or others)
        return (
            f"{own.node_id} waits for {names}: a log begins with all its founders. If a log ran "
            f"under this name before, do not remove {names} from the cluster.toml: the last copy "
            "may be there"
        )

    def hear(self, answer: Answer) -> None:
        """Take the answer of another founder.

        Raises `MisuseError` if this disk can never found a log with that one.
        """
        self.heard[answer.node_id] = answer
        if isinstance(answer, Voter):
            self._require_own_log(answer)
        elif answer.state != self.card.state:
            raise MisuseError(_differing_states(self.card, answer))
        self._decide()

    def missed(self, node_id: str) -> None:
        """Forget the answer of a founder that is silent. It may have begun to vote since then."""
        self.heard.pop(node_id, None)

    def saved(self) -> None:
        """Go on: `to_save` is on stable storage."""
        assert self.to_save is not None  # noqa: S101 - otherwise nothing was to be saved
        self.card, self.to_save = self.to_save, None
        self._decide()

    def _decide(self) -> None:
        if self.to_save is not None or self.may_vote:
            return
        card, founding = self.card, self.card.founding
        if founding is None:
            self.to_save = self._joining()
        elif self._has_begun(founding):
            self.may_vote = True
        elif card.joined is None:
            if self._is_void(founding, self._refusing(founding)):
                self.to_save = replace(card, founding=None)
        elif self._is_hopeless(founding):
            self.to_save = replace(card, round=card.round + 1)

    # A disk that has joined nothing.

    def _joining(self) -> BootstrapRecord | None:
        """Return the card with which this disk joins a founding, or makes one, if it can."""
        cards = [each for each in self.heard.values() if isinstance(each, BootstrapRecord)]
        newest = max([each.round for each in (self.card, *cards)])
        for card in cards:
            founding = card.joined
            if founding is not None and founding.round == newest and self._may_join(founding):
                return replace(self.card, round=newest, founding=founding)
        if self._may_list(cards):
            return replace(self.card, round=newest, founding=self._listed(cards, newest))
        return replace(self.card, round=newest) if newest > self.card.round else None

    def _may_join(self, founding: Founding) -> bool:
        """Whether a founding has this disk, and lacks no founder of this node's file.

        A founder that somebody took out of another file may have the last copy of an older log.
        """
        return self.card.is_in(founding) and None not in map(founding.disk_of, self.card.founders)

    def _may_list(self, cards: list[BootstrapRecord]) -> bool:
        """Whether this is the first founder, all are free, and their files name the same ones."""
        return (
            self.card.node_id == self.card.founders[0]
            and {each.node_id for each in cards} >= {each.node_id for each in self.others}
            and all(each.founding is None and each.founders == self.card.founders for each in cards)
        )

    def _listed(self, cards: list[BootstrapRecord], newest: int) -> Founding:
        """List the disks of all founders."""
        founders = (self.card, *cards)
        disks = {each.node_id: each.incarnation(newest) for each in founders}
        members = [
            Member(each.node_id, disks[each.node_id], each.address) for each in self._file.members
        ]
        configuration = replace(self._file, members=tuple(members))
        first_slot = max(each.first_slot for each in founders)
        return Founding(newest, configuration, self.card.state, first_slot)

    # A disk that has joined a founding.

    def _has_begun(self, founding: Founding) -> bool:
        """Whether all founders have joined it, or one votes already. Not if it was given up."""
        if self.card.joined is None:
            return False
        own = self.card.node_id, self.card.incarnation(founding.round)
        answers = [self.heard.get(each.node_id) for each in self.others]
        return any(isinstance(each, Voter) and own in each.members for each in answers) or all(
            isinstance(each, BootstrapRecord) and each.joined == founding for each in answers
        )

    def _is_hopeless(self, founding: Founding) -> bool:
        """Whether it cannot begin any more, and giving it up helps.

        It does not help if the lost disks alone could have decided something. Then this disk is the
        witness of a log.
        """
        answers = [self.heard.get(each.node_id) for each in self.others]
        cards = [each for each in answers if isinstance(each, BootstrapRecord)]
        if len(cards) < len(answers):
            return False  # somebody may vote already
        present = {each.node_id for each in cards if each.is_in(founding)} | {self.card.node_id}
        is_whole = len(present) > len(cards) and not self._refusing(founding)
        lacks_somebody = None in map(founding.disk_of, self.card.founders)
        return (not is_whole or lacks_somebody) and self._is_void(founding, present)

    def _refusing(self, founding: Founding) -> set[str]:
        """Return the founders that never vote in it: their disks have gone on to a later round."""
        cards = [
            self.card,
            *(each for each in self.heard.values() if isinstance(each, BootstrapRecord)),
        ]
        return {
            each.node_id for each in cards if each.is_in(founding) and each.round > founding.round
        }

    @staticmethod
    def _is_void(founding: Founding, refusing: set[str]) -> bool:
        """Whether nothing can be decided without these founders."""
        quorums = founding.configuration.quorums
        return quorums.blocks_phase1(refusing) or quorums.blocks_phase2(refusing)

    def _require_own_log(self, voter: Voter) -> None:
        """Raise `MisuseError` if this node votes in a log in which this disk has no vote."""
        card, founding = self.card, self.card.founding
        known = dict(voter.members).get(card.node_id)
        own = None if founding is None else card.incarnation(founding.round)
        if known is None or known != own:
            raise MisuseError(_why_too_late(card.node_id, voter.node_id, known))
        if card.joined is None:
            raise MisuseError(
                f"{card.node_id} gave up the log that {voter.node_id} has begun. If `paxos status` "
                f"shows entries at {voter.node_id}, save them with `paxos backup`, and begin a new "
                f"log with `paxos restore`. If not, remove the folder of {voter.node_id}, and "
                "start both again"
            )


def _why_too_late(node_id: str, other: str, known: str | None) -> str:
    """Say what to do with a disk that comes too late. `known` is its name in the log, if any."""
    if known is None:
        return (
            f"the log has begun without {node_id}, as {other} says. Write joins = true into "
            f"[nodes.{node_id}] of the cluster.toml, and run: paxos members --add {node_id}"
        )
    if not known:
        return (
            f"the folder of {other} comes from `paxos init`, so {other} does not know the disk of "
            f"{node_id}. Create this one in the same way: paxos init --node {node_id}"
        )
    return (
        f"the log has begun, and {other} knows another disk of {node_id}. Bring the folder of "
        f"{node_id} back. If it is lost, replace the node: it has broken its promises"
    )


_listing = " and ".join


def _differing_files(own: BootstrapRecord, other: BootstrapRecord) -> str:
    """Say whose cluster file names whom."""
    return (
        f"{own.node_id} waits: its cluster.toml names the founders {_listing(own.founders)}, and "
        f"that of {other.node_id} names {_listing(other.founders)}. Make the files equal"
    )


def _lost_disks(own: str, witness: str, lost: str) -> str:
    """Say what to do if a disk has joined a log together with others that are gone."""
    return (
        f"{own} waits: {witness} has founded a log with another disk of {lost}, and that log may "
        f"hold something. Bring the folder of {lost} back. Only if that log never began, remove "
        f"the folder of {witness}, too"
    )


def _differing_states(own: BootstrapRecord, other: BootstrapRecord) -> str:
    """Say who begins with a backup, and who does not."""
    begins = [
        f"{each.node_id} begins with {f'backup {each.state[:12]}' if each.state else 'nothing'}"
        for each in (own, other)
    ]
    return f"{', '.join(begins)}: run `paxos restore` for all founders, with the same file"
