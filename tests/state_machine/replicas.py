"""A replica with a given version of the objects, which takes one call at a time."""

from paxos.log.entries import Commands
from paxos.objects import with_objects
from paxos.state_machine._calls.journals import incidents_of
from paxos.state_machine._calls.sessions import ActivateVersion, ClientRequest, encode_request
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._types.versions import version_of


def submit(replica, request):
    (outcome,) = replica.apply(replica.applied_below, Commands((encode_request(request),)))
    return outcome


def replica_of(cls, objects=7):
    replica = Replica(with_objects(cls) if objects else cls)
    submit(replica, ActivateVersion(version_of(objects, 1), 0))
    return replica


def run(replica, call, mark=b""):
    return call.decode(submit(replica, ClientRequest(None, 0, 0, mark + call.payload)).value())


def restarted(replica):
    snapshot = replica.snapshot()
    chunks = list(snapshot)
    copy = Replica(type(replica.machine))
    copy.restore(snapshot.description, chunks)
    return copy


def logged(replica):
    return [incident.text for incident in incidents_of(replica.machine).unlogged]
