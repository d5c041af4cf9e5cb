"""A founder that breaks the founding rule. The Markdown file of the same name has the rule."""

from __future__ import annotations

from paxos.engine.bootstrap import Bootstrapper, BootstrapPlan


class VotesUnjoined(Bootstrapper):
    """Votes as soon as all others have said that nothing has begun there."""

    def _is_agreed(self, plan: BootstrapPlan) -> bool:
        return True
