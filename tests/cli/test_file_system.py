"""`paxos inspect` names the file system, which determines what happens when the disk is full."""

from __future__ import annotations

from pathlib import Path

import pytest

from paxos.cli._host.node import file_system_of

MOUNTS = """\
22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw
30 22 0:30 / /data rw - btrfs /dev/sdb1 rw
31 30 0:31 / /data/my\\040logs rw master:2 - ext4 /dev/sdc1 rw
32 31 0:32 / /data/my\\040logs rw - xfs /dev/sdd1 rw
"""


@pytest.mark.parametrize(
    ("directory", "kind"),
    [("/", "ext4"), ("/database/a", "ext4"), ("/data/a", "btrfs"), ("/data/my logs/a", "xfs")],
)
def test_the_innermost_and_newest_mount_takes_precedence(
    tmp_path: Path, directory: str, kind: str
) -> None:
    (tmp_path / "mounts").write_text(MOUNTS)
    assert file_system_of(Path(directory), tmp_path / "mounts") == kind


def test_an_unknown_file_system_is_not_an_error(tmp_path: Path) -> None:
    assert not file_system_of(tmp_path, tmp_path / "missing")
