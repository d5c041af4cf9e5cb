"""A query that blocks the event loop is named in the log."""

from paxos._engine.calls.long_poll import Query
from paxos._engine.calls.requests import PendingRequests
from paxos._engine.events import Outputs
from paxos.state_machine import TypedStateMachine, query
from paxos.state_machine._replica.replica import Replica


def test_a_slow_query_is_logged_although_no_command_follows():
    times, out = [0.0], Outputs()

    class Reports(TypedStateMachine):
        runs_on_every_node = True

        @query
        def summarize(self) -> int:
            times.append(2.0)
            return 0

    requests = PendingRequests(Replica(Reports, clock=lambda: times[-1]), out)
    requests.answer(Query("client", 1, Reports.summarize.call().payload))
    (note,) = out.notes
    assert "summarize took 2.0 s" in note.text
    assert note.error is not None, "it is logged as a warning"
