"""Simulated nodes run the engine's handshakes."""

from sim.test_log_identity import played


def test_a_peer_that_has_lost_its_disk_is_refused_and_told_so():
    player = played("wipe C; restart C; run 0.2", handshakes=1)
    assert player.servers["A"].process.connected == {"B"}
    assert player.servers["C"].machine.leader == ""
    assert player.broken == []
