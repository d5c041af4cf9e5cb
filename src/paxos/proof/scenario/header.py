"""The parser for the first line of a scenario, which declares the cluster."""

from collections.abc import Callable, Mapping
from dataclasses import fields
from typing import Any, TypeAlias

from paxos._history.scenario_behavior import MULTI_PAXOS_BEHAVIOR, OVERRIDES
from paxos.errors import MisuseError
from paxos.heartbeat import Timing
from paxos.proof.scenario.cluster import ClusterModel, Kind
from paxos.proof.scenario.syntax import parse_count, parse_node_id, parse_seconds, split_words
from paxos.proof.sim.log.cluster import LogCluster

USAGE = (
    "cluster node|heartbeat MEMBER... [proposers=P,Q] [phase1=N] [phase2=N] [breaks=RULE]"
    " [time=abstract] [interval=S] [window=S] [backoff=S] [seed=N] [fresh_pre_votes=1]"
)

EXPLORED_LOG = "explored-log"
"""The kind of the scenarios that `verify.log_scenario` plays. The simulator cannot."""

Parsers: TypeAlias = Mapping[str, Callable[[str], Any]]
"""Maps the name of each option to its parser."""


def parse_opening(line: str) -> ClusterModel | LogCluster:
    """Parse a cluster declaration. Raises `MisuseError`, which lists the valid options."""
    verb, *words = split_words(line) or [""]
    kind, *members = [word for word in words if "=" not in word] or [""]
    if kind == EXPLORED_LOG:
        raise MisuseError("this is the explorer's run of a log: play it with `paxos replay`")
    if verb != "cluster" or not members:
        raise MisuseError(f"a scenario begins with its cluster, not with {line!r}: write {USAGE}")
    if kind not in _OPTIONS:
        raise MisuseError(f"unknown kind of cluster {kind!r}: use one of {', '.join(_OPTIONS)}")
    given = _parse_options([word for word in words if "=" in word], _OPTIONS[kind])
    node_ids = tuple(map(parse_node_id, members))
    if kind == "multi-paxos":
        given.setdefault("behavior", MULTI_PAXOS_BEHAVIOR)
    if kind in {"multi-paxos", "log"}:
        return LogCluster(node_ids, **given)
    timing = Timing(**{name: given.pop(name) for name in _OF_TIMING if name in given})
    is_abstract = given.pop("time", False)
    return ClusterModel(node_ids, Kind(kind), timing=timing, abstract_time=is_abstract, **given)


def _parse_options(words: list[str], parsers: Parsers) -> dict[str, Any]:
    given: dict[str, Any] = {}
    for word in words:
        name, _, value = word.partition("=")
        if name not in parsers or name in given:
            trouble = "given twice" if name in given else "not an option of a cluster"
            raise MisuseError(f"{name!r} is {trouble}: the options are {'=, '.join(parsers)}=")
        try:
            given[name] = parsers[name](value)
        except MisuseError as error:
            raise MisuseError(f"{word}: {error}") from None
    return given


def _parse_time(word: str) -> bool:
    if word != "abstract":
        raise MisuseError(f"unknown time mode {word!r}: use abstract, or omit the option")
    return True


def _parse_nodes(word: str) -> tuple[str, ...]:
    return tuple(map(parse_node_id, word.split(",")))


def _numbers_of(options: type[Any]) -> Parsers:
    """Return a parser for each numeric field of a dataclass."""
    parsers: dict[Any, Callable[[str], Any]] = {int: parse_count, float: parse_seconds}
    numbers = [field for field in fields(options) if type(field.default) in parsers]
    return {field.name: parsers[type(field.default)] for field in numbers}


_OF_TIMING = _numbers_of(Timing)
_OF_ONE_DECISION: Parsers = {
    "proposers": _parse_nodes,
    "phase1": parse_count,
    "phase2": parse_count,
    "breaks": str,
    "time": _parse_time,
    **_OF_TIMING,
    "fresh_pre_votes": parse_count,
}
_OF_A_LOG: Parsers = {
    "spares": _parse_nodes,
    "breaks": str,
    "release": str,
    **_numbers_of(LogCluster),
    **dict.fromkeys(OVERRIDES, parse_count),
}
_OPTIONS = {
    "node": _OF_ONE_DECISION,
    "heartbeat": _OF_ONE_DECISION,
    "log": _OF_A_LOG,
    "multi-paxos": _OF_A_LOG,
}
"""The options of each kind of cluster."""
