"""Tag each release that the changelog gives a commit, as in `v0.11.0`.

Usage: python tools/tag_releases.py [REPOSITORY]

It never moves a tag, and creates none if any release has a problem.
"""

import re
import subprocess
import sys
from pathlib import Path

RELEASE = re.compile(
    r"^## (\d+\.\d+\.\d+)$(?:\n\nReleased on \S+, as commit `([0-9a-f]+)`)?", re.MULTILINE
)


def git(repository: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run git, and return its result."""
    command = ["git", "-C", str(repository), *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 - no shell


def commit_of(repository: Path, name: str) -> str:
    """Return the full hash of a commit or tag, or an empty string if there is none."""
    return git(repository, "rev-parse", "--verify", "--quiet", f"{name}^{{commit}}").stdout.strip()


def missing_tags(repository: Path) -> dict[str, str]:
    """Return the commit of each version that has no tag. Exit if one is unknown or disputed."""
    missing: dict[str, str] = {}
    changelog = (repository / "CHANGELOG.md").read_text("utf-8")
    for version, named in RELEASE.findall(changelog):
        if not named:
            print(f"skipped {version}: the changelog does not name its commit yet")
            continue
        commit = commit_of(repository, named)
        if not commit:
            sys.exit(f"cannot find commit {named} of {version}: clone the full history")
        tagged = commit_of(repository, f"refs/tags/v{version}")
        if not tagged:
            missing[version] = commit
        elif tagged != commit:
            sys.exit(
                f"v{version} is on {tagged[:8]}, but the changelog names {named}: "
                "correct the changelog, or delete the tag"
            )
    return missing


def main(repository: Path) -> None:
    """Create the tags that are missing."""
    for version, commit in missing_tags(repository).items():
        done = git(repository, "tag", f"--message=Plain Paxos {version}", f"v{version}", commit)
        if done.returncode:
            sys.exit(f"cannot tag {version}: {done.stderr.strip()}")
        print(f"tagged {commit[:8]} as v{version}")


if __name__ == "__main__":
    main(Path(sys.argv[1]) if sys.argv[1:] else Path(__file__).parents[1])
