"""The earlier releases, from the history of this repository."""

import os
import subprocess
import tarfile
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

RELEASES = {
    "0.1.0": "f5f30f2",
    "0.2.0": "372cba3",
    "0.3.0": "ab4c155",
    "0.4.0": "24b2538",
    "0.5.0": "96e2caf2",
    "0.6.0": "1df1e846",
    "0.7.0": "2fbd707e",
    "0.8.0": "9347403e",
    "0.9.0": "aae50a3e",
    "0.10.0": "967e0c75",
    "0.11.0": "01db4da3",
    "0.12.0": "cc1288f8",
}
"""The commit of each release, oldest first."""

OLDEST, *_, LATEST = RELEASES

ROOT = Path(__file__).parents[1]


def source_of(release: str) -> Path:
    """Return the path from which to import a release. Tests share it, so it is compiled once."""
    source = ROOT / ".pytest_cache/releases" / RELEASES[release]
    if source.exists():
        return source
    source.parent.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=source.parent) as directory:
        extracted = extract_source(RELEASES[release], Path(directory))
        try:
            extracted.rename(source)
        except OSError:
            if not source.exists():  # otherwise, another worker was faster
                raise
    return source


def extract_source(commit: str, directory: Path) -> Path:
    """Return the path from which to import a commit. Skip the test without it, except in CI."""
    command = ["git", "archive", commit, "src"]
    try:
        archive = subprocess.check_output(command, cwd=ROOT)
    except FileNotFoundError, subprocess.CalledProcessError:
        reason = f"cannot read commit {commit}: install git, and clone the full history"
        if os.environ.get("CI") and not os.environ.get("PAXOS_SHALLOW_CLONE"):
            pytest.fail(reason)
        pytest.skip(reason)
    with tarfile.open(fileobj=BytesIO(archive)) as packed:
        packed.extractall(directory)  # noqa: S202 - our own source
    return directory / "src"
