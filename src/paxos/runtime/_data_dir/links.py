"""The path by which a running node reaches its data directory."""

import os
from pathlib import Path


def without_links(data_dir: Path) -> Path:
    """Return a path that stays valid if a link on the way, or the working directory, is deleted.

    A deploy often prunes the release from which the node was started.
    """
    if data_dir.is_symlink() and not data_dir.exists():  # its volume may be missing
        return data_dir.absolute()  # so that nothing creates an empty directory in its place
    return Path(os.path.realpath(data_dir))
