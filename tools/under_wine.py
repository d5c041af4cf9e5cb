"""Install Python for Windows into a directory, and run tests/platforms with it under Wine.

Usage: python tools/under_wine.py DIRECTORY [OPTIONS OF pytest]
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path


def run(*command: str | Path) -> None:
    """Run a command, and exit if it fails."""
    status = subprocess.call(command)  # noqa: S603 - fixed commands
    if status:
        sys.exit(status)


def main(directory: Path, pytest_options: list[str]) -> None:
    """Set up what is missing, install the current source, and run the checks."""
    for program in ("wine", "micromamba"):
        if shutil.which(program) is None:
            sys.exit(f"{program} was not found: install it, and try again")
    python = directory / "python"
    os.environ.update(
        CONDA_OVERRIDE_WIN="10",
        PAXOS_WINE_PYTHON=str(python / "python.exe"),
        WINEDEBUG="-all",
        WINEPREFIX=str(directory / "wine"),
    )
    if not (python / "python.exe").exists():
        source = ["--platform=win-64", "--channel=conda-forge"]
        run("micromamba", "create", "--quiet", "--yes", "--prefix", python, *source, "python=3.15")
    run("wine", "winecfg", "-v", "win10")
    target = [f"--target={python}/Lib/site-packages", "--python-platform=windows"]
    versions = ["--python-version=3.15", "--constraints=requirements/dev.txt"]
    packages = ["--reinstall-package=plain-paxos", ".[testing]"]
    run(sys.executable, "-m", "uv", "pip", "install", "--quiet", *target, *versions, *packages)
    run(sys.executable, "-m", "pytest", "-q", "tests/platforms", *pytest_options)


if __name__ == "__main__":
    main(Path(sys.argv[1]).absolute(), sys.argv[2:])
