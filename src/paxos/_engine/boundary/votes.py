"""Counts the digests of the members' converted states."""

from collections.abc import Collection, Mapping

from paxos.quorum import Quorums


def is_quorum(node_ids: Collection[str], quorums: Quorums) -> bool:
    """Whether these members could go on alone, as they must if the others stop at the seal."""
    return quorums.has_phase1(node_ids) and quorums.has_phase2(node_ids)


def agreed_digest(digests: Mapping[str, bytes], quorums: Quorums) -> bytes:
    """Return the digest that a quorum has, or else b"", which also stands for none yet."""
    for digest, node_ids in _sides(digests).items():
        if is_quorum(node_ids, quorums):
            return digest
    return b""


def describe_obstacle(digests: Mapping[str, bytes], unable: Collection[str]) -> str:
    """Explain why no quorum agrees, or return "" if one may soon. `unable` have failed to save."""
    if any(not digest and node_id not in unable for node_id, digest in digests.items()):
        return ""
    if unable:
        return (
            f"the converted state of the class cannot be saved on {', '.join(sorted(unable)):.600}"
            ". Free some disk space there, or see that node's log for the cause"
        )
    sides = ["+".join(node_ids) for node_ids in _sides(digests).values()]
    if len(sides) < 2:
        return ""
    return (
        f"no quorum agrees on the state of the class, which differs between {', '.join(sides):.600}"
        ". Start any member that is down. Or choose the state to keep, stop each other node, and "
        "run `paxos repair --from MEMBER` for it"
    )


def _sides(digests: Mapping[str, bytes]) -> dict[bytes, list[str]]:
    sides: dict[bytes, list[str]] = {}
    for node_id, digest in sorted(digests.items()):
        if digest:
            sides.setdefault(digest, []).append(node_id)
    return sides
