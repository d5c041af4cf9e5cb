"""`claims.py` and the checkers agree on the invariants."""

from __future__ import annotations

import re
from pathlib import Path

from paxos.proof.sim import claims
from paxos.proof.sim.log.checker import TESTED_BY, WITNESSED

SIM = Path(claims.__file__).parent
IDS = {claim.id for claim in (*claims.OF_ONE_DECISION, *claims.OF_A_LOG)}


def test_invariant_ids_are_unique() -> None:
    for invariants in (claims.OF_ONE_DECISION, claims.OF_A_LOG):
        ids = [invariant.id for invariant in invariants]
        assert len(ids) == len(set(ids))


def test_checkers_name_only_known_invariants() -> None:
    source = "".join(path.read_text() for path in SIM.rglob("*.py"))
    named = re.findall(r'(?:\.reach\(|\.report\(|claim = )\s*"([^"]+)"', source)
    assert len(named) > 30
    assert {*named, *WITNESSED.values(), *TESTED_BY.values()} <= IDS
