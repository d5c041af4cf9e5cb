"""Grade the class `Mine` of each file in a directory, and keep each report next to its file.

    python grade_all.py DIRECTORY [OPTIONS OF paxos grade]

This runs the files' code with your permissions.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

MAX_SECONDS = 600


def stages_passed(file: Path, options: list[str]) -> int:
    """Grade one file in a process of its own. Without a report, it gets 0."""
    command = [sys.executable, "-m", "paxos", "grade", f"{file}:Mine", "--json", *options]
    environment = os.environ | {"PYTHONHASHSEED": "0", "PYTHONUTF8": "1"}
    report = Path(f"{file}.json")
    try:
        with report.open("wb") as output:
            subprocess.run(  # noqa: S603 - running these files is the purpose
                command, input=b"", stdout=output, env=environment, timeout=MAX_SECONDS, check=False
            )
        return int(json.loads(report.read_bytes()).get("passed", 0))
    except subprocess.TimeoutExpired:
        print(f"{file.name} ran out of time: grade it alone, or raise MAX_SECONDS", file=sys.stderr)
        return 0
    except ValueError:
        return 0


if len(sys.argv) < 2 or not Path(sys.argv[1]).is_dir():
    sys.exit(__doc__)
for submission in sorted(Path(sys.argv[1]).glob("*.py")):
    print(submission.name, stages_passed(submission, sys.argv[2:]), flush=True)
