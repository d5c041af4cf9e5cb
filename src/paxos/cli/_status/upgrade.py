"""What `paxos status` says about a rolling upgrade of the library."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from paxos._wire.reports import NodeInfo


class UpgradeFindings(NamedTuple):
    """The state of an upgrade. All is empty if none is in progress."""

    awaited: list[str]
    """The members that keep the cluster from switching formats."""

    notices: list[str]
    problems: list[str]


def upgrade_findings(members: Collection[str], infos: Mapping[str, NodeInfo]) -> UpgradeFindings:
    """Summarize the format levels of the nodes that have answered."""
    levels = {name: infos[name].level for name in members if name in infos}
    active = max((info.active_level for info in infos.values()), default=0)
    if outdated := [name for name, level in levels.items() if level < active]:
        problem = (
            f"the cluster has switched formats, but the release on {', '.join(outdated)} cannot "
            "read them: install the release of the other members"
        )
        return UpgradeFindings([], [], [problem])
    newest = max(levels.values(), default=0)
    if newest <= active:
        return UpgradeFindings([], [], [])
    awaited = [name for name in members if levels.get(name, 0) < newest]
    if not awaited:
        return UpgradeFindings([], ["all members are upgraded, and about to switch formats"], [])
    names = [name if name in levels else f"{name} (no answer)" for name in awaited]
    notice = (
        f"the upgrade awaits {', '.join(names)}. Once all members run the new release, the cluster "
        "switches formats, and no node can go back"
    )
    return UpgradeFindings(awaited, [notice], [])
