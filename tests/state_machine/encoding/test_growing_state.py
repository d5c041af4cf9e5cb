"""After adding a struct field, old and new code agree until its version is activated."""

from typing import Annotated, ClassVar

import pytest
from msgspec import Struct

from paxos.errors import MisuseError
from paxos.log.entries import Commands
from paxos.state_machine import Since, TypedStateMachine, command
from paxos.state_machine._calls.journals import incidents_of
from paxos.state_machine._calls.sessions import ActivateVersion, Verdict, encode_request
from paxos.state_machine._replica.replica import Replica
from state_machine.machines import apply_next, plain, restarted


def code(job, newest, flag=None):
    """Make a queue of such jobs."""

    class Queue(TypedStateMachine):
        runs_on_every_node = flag
        version: ClassVar[int] = newest
        jobs: dict[str, job]
        last: job | None = None

        @command
        def submit(self, new: job) -> job:
            self.jobs[new.id] = self.last = new
            return new

        @command
        def hurry(self, id: str) -> None:
            self.jobs[id] = job(id, 9)

    return Queue


def versions(**options):
    """Make old and new code."""

    class Job(Struct, forbid_unknown_fields=True, **options):
        id: str

    old = Job

    class Job(Struct, forbid_unknown_fields=True, **options):
        id: str
        priority: Annotated[int, Since(2)] = 0

    return (code(old, 1), old), (code(Job, 2), Job)


BOTH = pytest.mark.parametrize("options", [{"frozen": True}, {}, {"array_like": True}])


@BOTH
def test_replicas_agree_regardless_of_the_callers_version(options):
    (old, old_job), (new, new_job) = versions(**options)
    calls = old.submit.call(old_job("a")), new.submit.call(new_job("b"))
    one, other = Replica(old), Replica(new)
    for call in calls:
        entry = plain(call.payload)
        (outcome,) = apply_next(one, entry)
        assert apply_next(other, entry) == [outcome]
        assert call.decode(outcome.value()).id in "ab"
    assert (one.digest, one.state_digest()) == (other.digest, other.state_digest())


@BOTH
def test_old_and_new_code_restore_each_others_snapshots(options):
    (old, old_job), (new, _) = versions(**options)
    for giver, taker in ((old, new), (new, old)):
        one = Replica(giver)
        apply_next(one, plain(old.submit.call(old_job("a")).payload))
        assert restarted(one, taker).state_digest() == one.state_digest()


@BOTH
def test_a_nondefault_value_requires_its_version_to_be_active(options):
    (old, _), (new, job) = versions(**options)
    one, other = Replica(old), Replica(new)
    urgent = plain(new.submit.call(job("a", 5)).payload)
    assert apply_next(one, urgent) == apply_next(other, urgent)
    assert one.digest == other.digest
    hurry = plain(new.hurry.call("a").payload)
    apply_next(other, hurry)
    assert incidents_of(other.machine).dropped == {"Job.priority": 2}
    other = Replica(new)
    apply_next(other, Commands((encode_request(ActivateVersion(2, 1)),)))
    for entry in (urgent, hurry):
        assert apply_next(other, entry)[0].verdict is Verdict.ANSWERED
    assert other.machine.jobs["a"].priority == 9


def test_a_field_without_a_default_is_refused():
    class Job(Struct):
        id: Annotated[str, Since(2)]

    with pytest.raises(MisuseError, match=r"Job\.id: give it a default"):
        code(Job, 2, flag=True)
