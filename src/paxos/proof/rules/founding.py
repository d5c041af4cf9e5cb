"""A founder that breaks the founding rule. The Markdown file of the same name has the rule."""

from __future__ import annotations

from paxos.engine.bootstrap import Bootstrapper, Founding


class VotesUnjoined(Bootstrapper):
    """Votes as soon as all others have said that nothing has begun there."""

    def _has_begun(self, founding: Founding) -> bool:
        return True
