"""Ten classic bugs, each planted in three designs by one replacement.

To grade all of them: python tests/workbench/classic_bugs.py
"""

from pathlib import Path
from tempfile import TemporaryDirectory

from paxos.workbench._grader import grade
from paxos.workbench._submission import Submission, load

SOLUTIONS = Path(__file__).parent / "solutions"

DESIGNS = ("moderately_complex", "ticking_raft", "viewstamped")

HALF = ("2 * len(voters) > len", "2 * len(voters) >= len")

CLASSIC_BUGS = {
    "a restart forgets the promise": (
        ('self.disk.setdefault("promised", (0, ""))', 'self.disk.promised = (0, "")'),
        ('self.disk.setdefault("voted", None)', "self.disk.voted = None"),
        ('self.disk.setdefault("view", 0)', 'self.disk.view = getattr(self.disk, "log_view", 0)'),
    ),
    "a restart forgets the entries": (
        ('self.disk.setdefault("accepted", {})', "self.disk.accepted = {}"),
        ('self.disk.setdefault("log", [(0, None)])', "self.disk.log = [(0, None)]"),
        ('self.disk.setdefault("log", [])', "self.disk.log = []"),
    ),
    "an election counts duplicates": (
        ("set(self.scout.voters)", "self.scout.voters"),
        ("set(self.voters)", "self.voters"),
        ("is_quorum(dict(self.reports))", "is_quorum(self.reports)"),
    ),
    "an election counts stale replies": (
        ("is None or ballot != self.ballot", "is None"),
        ('"candidate" or term != self.disk.term', '"candidate"'),
        (" or report.view != self.disk.view", ""),
    ),
    "a leader counts stale acknowledgments": (
        ("self.commanders or ballot != self.ballot", "self.commanders"),
        ('"leader" or term != self.disk.term', '"leader"'),
        ("self.leads() and view == self.disk.view", "self.leads()"),
    ),
    "a deposed leader is obeyed": (
        ("if ballot >= self.disk.promised:", "if True:"),
        ("if term < self.disk.term:", "if False:"),
        ("Prepare(view) if view >= self.disk.view", "Prepare(view)"),
    ),
    "an election ignores the age of entries": (
        ("sorted(self.scout.pvalues)", "self.scout.pvalues"),
        ("last >= self.last()", "last[1] >= self.last()[1]"),
        ("(each.log_view, len(each.log))", "len(each.log)"),
    ),
    "half of the nodes are a quorum": (HALF, HALF, HALF),
    "accepting does not raise the promise": (
        ("self.disk.promised = max(self.disk.promised, ballot)", "pass"),
        (
            'if message["term"] > self.disk.term:',
            'if message["term"] > self.disk.term and "entries" not in message:',
        ),
        ("self.disk.view = max(self.disk.view, view)", "pass"),
    ),
    "a new leader leaves inherited entries unfinished": (
        ("for slot in self.proposals:", "for slot in self.proposals.keys() - inherited:"),
        ("self.disk.log.append((self.disk.term, NO_OP))", "pass"),
        ("*holders]):", "*holders]) and length > self.inherited:"),
    ),
}


def planted(design: str, replacement: tuple[str, str], directory: Path) -> Submission:
    source = (SOLUTIONS / f"{design}.py").read_text()
    assert source.count(replacement[0]) == 1
    file = directory / f"{design}.py"
    file.write_text(source.replace(*replacement))
    return load(str(file))


def main() -> None:
    for bug, replacements in CLASSIC_BUGS.items():
        for design, replacement in zip(DESIGNS, replacements, strict=True):
            with TemporaryDirectory() as directory:
                *_, last = grade(planted(design, replacement, Path(directory)), is_log=True)
            verdict = "found" if last.counterexample else "MISSED"
            print(f"{verdict:8}{design:20}{bug}", flush=True)  # noqa: T201 - the report


if __name__ == "__main__":
    main()
