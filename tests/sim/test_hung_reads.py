"""A leader's disk hangs while the followers that it needs are catching up from it."""

import pytest

from paxos.proof.sim.player import play

WRITE = "ask A put k old\nrun 0.05\n"
PENDING_WRITE = "ask A put k new\nrun 0.01\n"


def transcript(events, *, snapshot=2):
    """Play the events after D and E have fallen far behind A, and C has crashed."""
    options = f"behavior=2 window=2 batch=1 keep=2 snapshot={snapshot}"
    setup = f"timeout A\nrun\nrun 0.5\ncrash D\ncrash E\n{12 * WRITE}crash C\n"
    played = play(f"cluster log A B C D E {options}\n{setup}{events}")
    assert played.broken == []
    return played.text


@pytest.mark.long
@pytest.mark.parametrize("snapshot", [2, 1000], ids=["from a snapshot", "from entries"])
@pytest.mark.parametrize("writes", [1, 3])
@pytest.mark.parametrize("reads", range(5))
def test_pending_writes_commit_no_matter_when_the_disk_hangs(snapshot, writes, reads):
    catch_up = "hang A\nrestart D\nrestart E\nrun 0.1\n" + reads * "persist A\nrun\n"
    events = f"{writes * PENDING_WRITE}{catch_up}run 6\nshow B"
    assert "(k=new)" in transcript(events, snapshot=snapshot)


@pytest.mark.long
def test_an_idle_leader_keeps_leading():
    assert "A leads no longer" not in transcript("hang A\nrestart D\nrestart E\nrun 6")


@pytest.mark.long
def test_a_slow_read_causes_no_election():
    text = transcript(f"{3 * PENDING_WRITE}hang A\nrestart D\nrestart E\nrun 2.5\nfree A\nrun 2")
    assert "A leads no longer" not in text
    assert text.count("A answers put k new: done") == 3
