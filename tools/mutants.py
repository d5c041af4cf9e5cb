"""Compare the surviving mutants with the list of expected survivors.

Run as `python tools/mutants.py SURVIVORS` after `mutmut run`. SURVIVORS is a TOML file that
documents its own format. Each unexpected survivor is printed as a diff, and makes the exit status
1.
"""

import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from mutmut.mutation.data import SourceFileMutationData
from mutmut.mutation.diff_apply import get_diff_for_mutant
from mutmut.stats import status_by_exit_code
from mutmut.utils.file_utils import walk_mutatable_files

DETECTED = {"killed", "timeout", "segfault", "caught by type check", "not checked"}


class Mutant(NamedTuple):
    """A mutation of one function."""

    name: str
    diff: str

    @property
    def function(self) -> str:
        """The function's qualified name, parsed from `module.xǁClassǁmethod__mutmut_1`."""
        module, _, function = self.name.rpartition("__mutmut_")[0].rpartition(".")
        return f"{module}.{function[2:].replace('ǁ', '.')}"

    @property
    def line(self) -> str:
        """The mutated code."""
        added = [line[1:].strip() for line in self.diff.splitlines()[2:] if line.startswith("+")]
        return " ".join(added)


def survivors() -> Iterator[Mutant]:
    """Yield the mutants that no test detected."""
    for path in walk_mutatable_files():
        data = SourceFileMutationData(path=path)
        data.load()
        for name, code in data.exit_code_by_key.items():
            if status_by_exit_code[code] not in DETECTED:
                yield Mutant(name, get_diff_for_mutant(name, path=path))


def pattern(text: str) -> re.Pattern[str]:
    """Compile a pattern in which `*` matches any text."""
    return re.compile(".*".join(map(re.escape, text.split("*"))))


def main(file: Path) -> int:
    """Print the survivors that the file does not list, and return the exit status."""
    groups = tomllib.loads(file.read_text(encoding="utf-8"))["survivor"]
    expected = [tuple(map(pattern, pair)) for group in groups for pair in group["mutants"]]
    found = [*survivors()]
    new = [
        mutant
        for mutant in found
        if not any(
            function.fullmatch(mutant.function) and line.fullmatch(mutant.line)
            for function, line in expected
        )
    ]
    for mutant in new:
        print(f"{mutant.name}\n{mutant.diff}\n")
    verdict = f"new: test them, or give the reason in {file}" if new else "no new survivor"
    print(f"{len(found)} mutants survived, {len(found) - len(new)} as expected; {verdict}")
    return 1 if new else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
