"""Which calls a node may have answered, even in an earlier process.

Only a leader answers commands, and it saves the number of its ballot in the write-ahead log before
it asks for a promise. So that number is on disk before the first reply, even after a power cut, on
a full disk, and under an older release. Once the ballot has ended, the node adds how far its
answers went. If it restarts with a ballot that it has not accounted for, it may have answered every
entry that it had.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from paxos._engine.calls.terms import MAX_TERMS, Terms
from paxos._engine.divergence.findings import Span
from paxos.messages import MAX_NUMBER, Number


class Answers(Struct, frozen=True, omit_defaults=True):
    """What a node knows about its past as a leader."""

    ballot: Number = 0
    """The highest ballot number that `below` accounts for."""

    below: Number = 0
    """It has answered no command with a success in this slot or a later one."""

    led: Annotated[tuple[Span, ...], Meta(max_length=MAX_TERMS)] = ()
    """The slots that were new while it led, as far as they are known."""

    unrecorded: Annotated[tuple[Span, ...], Meta(max_length=MAX_TERMS)] = ()
    """The slots that it may have answered just before a kill, without recording their results."""

    def after_restart(
        self, ballot: int, ran_below: int, led_below: int, recorded_below: int
    ) -> Answers:
        """Account for a ballot that has ended with its process.

        That process has run no slot from `ran_below` on. Its term has lasted until `led_below`, and
        its record of results ends at `recorded_below`.
        """
        if ballot == self.ballot:
            return self._with_unrecorded(recorded_below)
        led: list[Span] = []
        for first, last in self.led:
            if last < MAX_NUMBER:
                led.append(Span(first, last))
            elif first < led_below:
                led.append(Span(first, led_below - 1))
        answers = replace(self, ballot=ballot, below=max(self.below, ran_below), led=tuple(led))
        return answers._with_unrecorded(recorded_below)

    def _with_unrecorded(self, recorded_below: int) -> Answers:
        if recorded_below >= self.below:
            return self
        slots = Span(recorded_below, self.below - 1)
        if slots in self.unrecorded:
            return self
        return replace(self, unrecorded=(*self.unrecorded, slots)[-MAX_TERMS:])

    def with_terms(self, terms: Terms) -> Answers:
        """Add the answers and terms of this process."""
        own = [Span(slots.start, slots.stop - 1) for slots in terms.led]
        led = (*self.led, *own)
        return replace(self, below=max(self.below, terms.answered_below), led=led[-MAX_TERMS:])


NO_ANSWERS: Final = Answers()
