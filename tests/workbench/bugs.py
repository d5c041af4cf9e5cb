"""Correct solutions, and typical bugs as replacements in their source."""

from pathlib import Path

HERE = Path(__file__).parent
SYNOD = HERE / "solutions/synod.py"
RAFT = HERE / "solutions/small_raft.py"
MULTI = HERE.parents[1] / "examples/multi_paxos.py"

BUGS = {
    "adopts nothing": (SYNOD, "max(votes)[1] if votes else ", ""),
    "adopts the first vote": (SYNOD, "max(votes)", "votes[0]"),
    "adopts the largest value": (SYNOD, "max(votes)[1]", "max(v for _, v in votes)"),
    "counts old promises": (SYNOD, "ballot != self.ballot or", "not self.ballot or"),
    "keeps old promises": (SYNOD, "self.promises.clear()", "pass"),
    "counts old votes": (SYNOD, "ballot == self.ballot and ", ""),
    "keeps old votes": (SYNOD, "self.voters.clear()", "pass"),
    "counts a vote twice": (SYNOD, " and sender not in self.voters", ""),
    "counts a promise twice": (SYNOD, "promises[sender]", "promises[len(self.promises)]"),
    "proposes twice": (SYNOD, " or self.proposal:", ":"),
    "votes without promising": (
        SYNOD,
        "self.disk.promised, self.disk.vote =",
        "_, self.disk.vote =",
    ),
    "breaks its promise": (SYNOD, "ballot >= self.disk.promised", "True"),
    "reports the promised ballot": (
        SYNOD,
        "ballot, self.disk.vote))",
        "ballot, self.disk.vote and (ballot, self.disk.vote[1])))",
    ),
    "shares ballots": (SYNOD, "number, self.name)", "number, '')"),
    "forgets its ballot": (SYNOD, 'setdefault("number", 0)', "number = 0"),
    "forgets its promise": (SYNOD, 'setdefault("promised", (0, ""))', 'promised = (0, "")'),
    "forgets its vote": (SYNOD, 'setdefault("vote", None)', "vote = None"),
    "takes half for a majority": (SYNOD, "// 2 + 1", "/ 2"),
    "waits for all nodes": (SYNOD, " // 2 + 1", ""),
    "log leaves holes": (MULTI, "self.propose(slot, NO_OP)", "pass"),
    "log adopts the lowest vote": (MULTI, "max(candidates)", "min(candidates)"),
    "log mixes ballots": (MULTI, "((ballot, slot), set", "((value, slot), set"),
    "log counts old promises": (MULTI, "ballot != self.ballot or", "not self.ballot or"),
    "log votes without promising": (MULTI, "self.disk.promised = ballot  #", "#"),
    "log forgets its promise": (MULTI, 'setdefault("promised", (0, ""))', 'promised = (0, "")'),
    "raft commits an old term": (RAFT, "self.log[end - 1][0] == self.disk.term", "True"),
    "raft elects the longest log": (
        RAFT,
        "last >= (self.log[-1][0], len(self.log))",
        "last[1] >= len(self.log)",
    ),
    "raft ignores a retry, and never commits its old entry": (
        RAFT,
        ":\n            self.log.append(",
        " and all(value != old for _, old in self.log):\n            self.log.append(",
    ),
    "raft forgets its vote": (RAFT, 'setdefault("voted", None)', "voted = None"),
    "raft forgets its commit index, and appends no no-op": (
        RAFT,
        'setdefault("committed", 0)',
        "committed = 0",
    ),
    "raft counts a vote twice": (RAFT, " and sender not in self.votes", ""),
    "raft counts old votes": (
        RAFT,
        "if term == self.disk.term",
        "if term == self.disk.term or kind == 'vote'",
    ),
    "raft always truncates": (
        RAFT,
        "index == len(self.log) or self.log[index][0] != entry[0]",
        "True",
    ),
    "raft skips the match": (RAFT, " or self.log[start - 1][0] != previous_term", ""),
}


def plant(bug: str, directory: Path) -> Path:
    """Write a solution with this bug, and return its file."""
    solution, right, wrong = BUGS[bug]
    source = solution.read_text()
    assert source.count(right) == 1, bug
    file = directory / f"{bug.replace(' ', '_')}.py"
    file.write_text(source.replace(right, wrong))
    return file
