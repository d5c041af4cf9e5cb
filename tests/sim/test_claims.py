"""`claims.md` and the checkers agree on the invariants."""

from __future__ import annotations

import re
from pathlib import Path

from paxos.proof.sim import claims
from paxos.proof.sim.log.checker import TESTED_BY, WITNESSED

SIM = Path(claims.__file__).parent
IDS = {claim.id for claim in (*claims.OF_ONE_DECISION, *claims.OF_A_LOG)}


def test_every_heading_is_read_as_an_invariant() -> None:
    headings = re.findall(r"^### (.+)", (SIM / "claims.md").read_text(), re.MULTILINE)
    assert len(headings) == len(set(headings)) > 30
    assert set(headings) <= IDS


def test_checkers_name_only_known_invariants() -> None:
    source = "".join(path.read_text() for path in SIM.rglob("*.py"))
    named = re.findall(r'(?:\.reach\(|\.report\(|claim = )\s*"([^"]+)"', source)
    assert len(named) > 30
    assert {*named, *WITNESSED.values(), *TESTED_BY.values()} <= IDS
