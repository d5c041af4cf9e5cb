"""A node whose disk was slow saves many votes at once, without holding several copies of them."""

import tracemalloc

from durable.stores import SECRET
from paxos.log.entries import Commands
from paxos.log.slots import LogState
from paxos.store import _log_store as log_store
from paxos.store import create_log_store, open_log_store
from store.stores import INITIAL, OWNER, WINDOW, at, proposal

VOTE_BYTES = 10_000


def test_the_memory_of_a_save_does_not_grow_with_its_votes(tmp_path, monkeypatch):
    batch_bytes = 10 * VOTE_BYTES
    monkeypatch.setattr(log_store, "_MAX_BATCH_BYTES", batch_bytes)
    path = tmp_path / "log"
    create_log_store(path, OWNER, INITIAL, window=WINDOW, secret=SECRET, segment_bytes=2 << 20)
    votes = (proposal(1, Commands((bytes(VOTE_BYTES),))),) * 100
    with open_log_store(path) as store:
        store.save(LogState(1, at(1), 0, votes[:1]))
        tracemalloc.start()
        try:
            store.save(LogState(1, at(1), 0, votes))
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert peak < 8 * batch_bytes
    with open_log_store(path) as store:
        assert store.state.votes == votes
