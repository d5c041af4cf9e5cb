"""Which steps restart a client's idle timeouts."""

from paxos._engine.client.answer_times import AnswerTimes


def after_connections_at(*moments):
    times = AnswerTimes()
    for now in moments:
        times.dialing(now)
        times.connected(now)
    return times


def test_only_the_first_of_many_unanswered_connections_is_progress():
    assert after_connections_at(1, 2, 3).prepared_at == 1


def test_the_first_reply_is_progress_on_any_connection():
    times = after_connections_at(1, 2)
    times.replied(3)
    assert times.prepared_at == 3


def test_one_connection_after_a_redirect_is_progress():
    times = after_connections_at(1)
    times.replied(2)
    times.redirected()
    for now in (3, 4):
        times.dialing(now)
        times.connected(now)
    assert times.prepared_at == 3
