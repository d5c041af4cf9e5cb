"""A mutant that breaks the bootstrap rule. The Markdown file of the same name has the rule."""

from paxos.engine.bootstrap import Bootstrapper, BootstrapPlan


class VotesBeforeAllJoin(Bootstrapper):
    """Votes as soon as it has joined a plan, without waiting for the others to join it."""

    def _is_agreed(self, plan: BootstrapPlan) -> bool:
        return True
