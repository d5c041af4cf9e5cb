"""The five ideas that a log adds to one decision."""

from paxos.lab._text.lessons import LESSONS

IDEAS = [index for index, lesson in enumerate(LESSONS) if lesson.story]
"""The index of each idea's lesson."""

WRONG_LOGS = '''\
from msgspec.structs import replace

from paxos.log.log import Log


class ForgetsVotes(Log):
    """Recovers only the slots that it knows to be chosen."""

    @classmethod
    def recover(cls, identity, state, limits):
        return super().recover(identity, replace(state, votes=()), limits)


class ReadsOneVote(Log):
    """Looks only at the first vote in a promise."""

    def _receive_promise(self, sender, page):
        return super()._receive_promise(sender, replace(page, accepted=page.accepted[:1]))


class BreaksPromises(Log):
    """Replies to a Prepare, but does not remember that."""

    def _receive_prepare(self, sender, prepare):
        return replace(super()._receive_prepare(sender, prepare), node=self)


class KeepsOldMembers(Log):
    """Reports a membership change, but goes on with the old quorums."""

    def _having_changed(self, slot, change):
        _, event = super()._having_changed(slot, change)
        return self, event
'''
