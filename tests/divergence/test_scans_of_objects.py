"""A scan that includes the shared objects has the same limits as one of the rows."""

from functools import partial

import pytest

from divergence.tills import Book
from paxos._engine.divergence import scanner as scanning
from paxos._engine.divergence.first_run import Sample
from paxos.log.entries import Commands
from paxos.objects import with_objects
from paxos.state_machine import (
    ActivateVersion,
    ClientRequest,
    Outbox,
    Replica,
    command,
    encode_request,
)
from paxos.state_machine._database.storage import Place
from paxos.state_machine._disk import stored
from paxos.state_machine._inspection.checksums import Checksummer, checksums_of
from paxos.state_machine._types.versions import version_of


class Mailer(Book):
    mail: Outbox[bytes]

    @command
    def send(self, size: int) -> None:
        self.mail.put(bytes(size))


def apply(replica, request):
    replica.apply(replica.applied_below, Commands((encode_request(request),)))


def send(replica, size):
    apply(replica, ClientRequest(None, 0, 0, Mailer.send.call(size).payload))


@pytest.fixture
def replica(tmp_path):
    """Its objects are much larger than its rows."""
    place = Place(str(tmp_path), "the owner")
    replica = Replica(partial(stored.made_at, place, with_objects(Mailer)))
    apply(replica, ActivateVersion(version_of(7, 1), 0))
    send(replica, 100_000)
    yield replica
    stored.close(replica.machine)


def start_scan(replica, *, with_objects=True):
    scanner = scanning.Scanner(replica)
    scanner.plan_extra([1], with_objects=with_objects)
    scanner.start_extra(now=0)
    return scanner


def finish(scanner):
    """Return the pauses, and then the sample."""
    steps = []
    while scanner.is_running:
        steps.append(scanner.step())
    return steps


@pytest.mark.parametrize("has_objects", [False, True])
def test_the_interval_grows_with_all_that_a_scan_reads(replica, monkeypatch, has_objects):
    monkeypatch.setattr(scanning, "MIN_STRIDE", 4)
    scanner = start_scan(replica, with_objects=has_objects)
    finish(scanner)
    while replica.applied_below < 4:
        send(replica, 1)
    scanner.start_if_due()
    assert scanner.is_running != has_objects
    scanner.stop()


def test_a_scan_of_the_objects_pauses_once_it_is_ahead_of_the_writes(replica):
    scanner = start_scan(replica)
    send(replica, 1000)
    *pauses, _ = finish(scanner)
    assert pauses[0] == 0 < pauses[-1]


@pytest.mark.parametrize("steps", [0, 1, 5])
def test_a_scan_and_a_snapshot_that_overlap_commands_each_see_their_own_slot(replica, steps):
    at_scan = Sample(replica.applied_below, checksums_of(replica.machine))
    scanner = start_scan(replica)
    for _ in range(steps):
        scanner.step()
    send(replica, 1)
    at_snapshot = checksums_of(replica.machine)
    chunks = replica.machine.snapshot()
    send(replica, 2)
    assert finish(scanner)[-1] == at_scan
    send(replica, 3)
    checksummer = Checksummer(replica.machine)
    list(checksummer.tap(chunks))
    assert checksummer.checksums == at_snapshot != at_scan.checksums
