"""The remedies that several messages share."""

from typing import Final

RESTORE: Final = (
    "If too many disks are lost, stop all nodes, and restore the cluster from a backup or from the "
    "remaining data directories, with `paxos backup --data-dir` and `paxos restore`"
)

NEEDS_QUORUM: Final = f"Changing the members needs a quorum. {RESTORE}"
"""Follows any advice to replace a node, since its author cannot know whether a quorum is left."""

TWO_MEMBERS: Final = (
    "a cluster of two members survives no failure: it stops if either one does. Add a third"
)


def lost_directory(node_id: str) -> str:
    """Return what to do about a node that runs on without its data directory."""
    return (
        "its data directory was deleted or moved. Move it back or, before any node stops, save the "
        f"state with `paxos backup --node {node_id} FILE`"
    )
