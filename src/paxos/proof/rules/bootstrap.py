"""Mutants that break the bootstrap rules. The Markdown file of the same name has the rules."""

from paxos._engine.cluster.bootstrap import Bootstrapper, BootstrapPlan, BootstrapRecord


class VotesBeforeAllJoin(Bootstrapper):
    """Votes as soon as it has joined a plan, without waiting for the others to join it."""

    def _is_agreed(self, plan: BootstrapPlan) -> bool:
        return True


class TakesMembersFromSettings(Bootstrapper):
    """Bootstraps a restored data directory with whichever members its settings list."""

    def _restored_members(self, record: BootstrapRecord) -> tuple[str, ...]:
        return ()
