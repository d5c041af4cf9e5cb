"""What a node says if it runs without the class of its cluster."""

from typing import Final

from paxos.state_machine._types.versions import added_of

ONLY_OBJECTS: Final = "paxos.objects"
"""The name of the machine of a node that `join` has started without a class."""

_WITHOUT_CLASS: Final = frozenset({ONLY_OBJECTS, "KeyValues"})


def lacks_class(own_name: str, cluster_name: str) -> bool:
    """Whether a node has only a built-in machine, while its cluster has a user's class."""
    return own_name in _WITHOUT_CLASS and cluster_name not in {*_WITHOUT_CLASS, ""}


def how_to_name(cls: str) -> str:
    """Return the advice for a node that lacks this class."""
    return (
        f'for `paxos node`, write machine = "app.py:{cls}" in cluster.toml, or add --with '
        f"app.py:{cls}. In a program, pass machine={cls}"
    )


def how_to_support(version: int, supported: int) -> str:
    """Return the advice for a node whose code lacks a version of its log."""
    if added_of(version) and not added_of(supported):
        return f"a class was added to this cluster, so {how_to_name('CLASS')}"
    return "install newer code"
