"""docs/evidence.md accounts for every rule, with or without a measured run."""

import re

from docs.pages import ROOT
from paxos.proof.rules.table import RULES


def test_the_page_names_every_rule() -> None:
    named = set(re.findall(r"[a-z0-9-]+", (ROOT / "docs" / "evidence.md").read_text()))
    assert not {rule.id for rule in RULES} - named, "run `python tools/evidence.py render`"
