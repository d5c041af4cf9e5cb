"""A kept copy that moves aside stays whole."""

from contextlib import suppress
from unittest.mock import patch

import pytest

from paxos.durable.disk import Directory, real_disk
from paxos.runtime._data_dir.older_copy import has_older_copy, move_copy_aside

FILES = ["earlier-database.sqlite", "earlier-database.sqlite-wal", "earlier-state/state"]


@pytest.mark.parametrize("syncs", range(7))
def test_an_interrupted_move_can_be_resumed(tmp_path, syncs):
    (tmp_path / "earlier-state").mkdir()
    for name in FILES:
        (tmp_path / name).write_text(name)
    steps = [None] * syncs + [InterruptedError]
    with patch.object(Directory, "sync", side_effect=steps), suppress(InterruptedError):
        move_copy_aside(real_disk(), tmp_path)
    if not has_older_copy(tmp_path, of_database=True):
        move_copy_aside(real_disk(), tmp_path)
    assert [(tmp_path / "older-copy" / name).read_text() for name in FILES] == FILES
