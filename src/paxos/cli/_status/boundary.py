"""What `paxos status` says about the conversion of a class that has run on every node."""

from collections.abc import Collection, Mapping

from paxos._wire.reports import ClassReport


def boundary_findings(
    members: Collection[str], reports: Mapping[str, ClassReport]
) -> tuple[list[str], list[str]]:
    """Return the notices and the problems, given the reports of the members that have answered."""
    if problems := [report.disagreement for report in reports.values() if report.disagreement]:
        return [], problems[:1]
    stages = {name: report.stage for name, report in reports.items()}
    if {"converting", "converted"}.isdisjoint(stages.values()):
        return [], []
    pending = [name for name in members if stages.get(name) != "converted"]
    if not pending:
        return ["all members have converted the state: the class may be edited"], []
    if "converted" not in stages.values():
        return ["the state is being converted: do not edit the class yet"], []
    notice = (
        f"a quorum has converted the state, but {', '.join(pending)} may not have: let it catch up "
        "before you edit the class, or else it may need `paxos repair`"
    )
    return [notice], []
