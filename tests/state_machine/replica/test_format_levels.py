"""The switch of formats in a log, a snapshot and a backup. The fixtures must stay readable."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from paxos.log.entries import Commands
from paxos.runtime._backup.format import read_backup
from paxos.state_machine._calls.sessions import SessionID, SessionLimits, Verdict, switch_request
from paxos.state_machine._levels import LEVEL_1, LEVEL_2, NEWEST_LEVEL
from paxos.state_machine._replica.executor import OutdatedError
from paxos.state_machine._replica.replica import Replica, level_of
from paxos.state_machine._replica.snapshots import (
    SnapshotError,
    decode_description,
    encode_description,
)
from paxos.state_machine._types.versions import added_as, version_of
from state_machine.machines import Journal, apply_next, asking

FIXTURE = json.loads((Path(__file__).parents[1] / "fixtures" / "format-level-2.json").read_text())
STORED = {name: bytes.fromhex(data) for name, data in FIXTURE.items()}

LIMITS = SessionLimits(sessions=3, window=4, answer_bytes=100, kept_bytes=1000)


def switched():
    replica = Replica(Journal, limits=LIMITS)
    apply_next(replica, Commands((STORED["switch"],)))
    return replica


def snapshot_of(replica):
    stream = replica.snapshot()
    chunks = list(stream)
    return stream.description, chunks


def test_the_entry_switches_a_log_and_activates_no_version():
    replica = switched()
    assert (level_of(replica), replica.machine.active_version) == (LEVEL_2, 1)
    assert switch_request(LEVEL_2) == STORED["switch"]


def test_a_replica_stops_at_the_switch_of_a_later_release():
    with pytest.raises(OutdatedError, match="install a newer one"):
        apply_next(switched(), Commands((switch_request(NEWEST_LEVEL + 1),)))


def test_a_replica_refuses_the_snapshot_of_a_later_release():
    description, chunks = snapshot_of(switched())
    with pytest.raises(SnapshotError, match="install a newer one"):
        switched().restore(replace(description, format_level=NEWEST_LEVEL + 1), chunks)


@pytest.mark.parametrize("level", [LEVEL_1, LEVEL_2, LEVEL_2 + 1])
@pytest.mark.parametrize(
    "version", [1, 1 << 61, version_of(9, 3), version_of(9, 3) + added_as("Shop", 3)]
)
def test_a_description_keeps_its_version_and_its_level(version, level):
    description = replace(snapshot_of(switched())[0], active_version=version, format_level=level)
    assert decode_description(encode_description(description)) == description


def test_the_stored_description_of_a_very_high_version_has_its_level():
    description = decode_description(STORED["description of a very high version"])
    assert (description.active_version, description.format_level) == (1 << 61, LEVEL_2)


def test_the_stored_snapshot_has_its_level_and_its_results():
    replica = Replica(Journal, limits=LIMITS)
    replica.restore(decode_description(STORED["description"]), [STORED["snapshot"]])
    retries = [apply_next(replica, asking(SessionID(1, 0), each, b"", 0))[0] for each in (0, 1)]
    assert level_of(replica) == LEVEL_2
    assert [each.verdict for each in retries] == [Verdict.TOO_LARGE, Verdict.ANSWERED]
    assert retries[1].answer == bytes(400)


@pytest.mark.parametrize("name", ["backup", "backup by a client of 0.12.0"])
def test_a_stored_backup_has_its_level(tmp_path, name):
    (tmp_path / "backup").write_bytes(STORED[name])
    backup = read_backup(tmp_path / "backup")
    assert (backup.active_version, backup.format_level) == (1, LEVEL_2)
