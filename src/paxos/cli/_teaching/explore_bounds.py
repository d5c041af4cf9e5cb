"""The options of `paxos explore`, and the bounds that they describe.

Each field of `Bounds` or `LogBounds` that has a help text becomes an option. The functions that
build bounds raise `MisuseError` for conflicting options.
"""

import argparse
from collections.abc import Callable, Collection, Iterable
from dataclasses import MISSING, Field, fields, replace
from functools import partial
from string import ascii_lowercase, ascii_uppercase
from typing import Any, TypeAlias

from paxos.cli._arguments import ArgumentGroup, program
from paxos.cli._shell.argument_types import gibibytes, positive_duration, whole_number
from paxos.cli._shell.output import plural
from paxos.cli._teaching.rules import rule_named
from paxos.errors import MisuseError
from paxos.proof.rules.mutants import LOG_MUTANTS, MUTANTS, mutants_of_a_log
from paxos.proof.rules.own_code import PARTS, adopt
from paxos.proof.rules.rule import Rule
from paxos.proof.scenario.cluster import QUORUMS_MEET, ClusterModel, Kind
from paxos.proof.verify import Bounds, Result, SearchPlan, bounds_of, explore, separate_roles
from paxos.proof.verify.explore import LogResult, explore_log
from paxos.proof.verify.lamport import compare_with_specification
from paxos.proof.verify.log_bounds import NOBODY, LogBounds, LogRules, parse_nodes

Search: TypeAlias = Callable[[SearchPlan], Result | LogResult]

NUMBERS = {
    "nodes": "number of nodes (default: 3)",
    "acceptors": "number of separate acceptors (default: 3)",
    "proposers": "number of proposers (default: 2; with roles, one per ballot)",
    "values": "number of different values (default: 2)",
    "phase1": "promises that form a quorum (default: a majority)",
    "phase2": "votes that form a quorum (default: a majority)",
}
CLUSTER_OPTIONS = ("kind", "nodes", "acceptors", "proposers", "values")
OUTPUT_OPTIONS = ("save", "svg", "mermaid")
DECISION_OPTIONS = (
    *("values", "phase1", "phase2", "spec", "timeouts", "slow_disks"),
    "mermaid",
)
NOT_WITH_SPEC = "cannot be used with --spec, which has one proposer per ballot and no timers"

STANDARD = (
    "--no-hints",
    "--nodes 1 --values 2 --crashes 1",
    "--kind roles",
    "--nodes 2 --ballots 3",
    "--kind roles --ballots 3 --no-hints",
    "--spec lamport --acceptors 2",
    "--proposers 1 --ballots 1 --crashes 1 --no-restarts",
    "--kind roles --acceptors 2 --phase1 1 --crashes 1 --no-hints",
    "--kind heartbeat --nodes 2 --ballots 1 --timeouts 0 --crashes 1",
    "--kind heartbeat --nodes 2 --timeouts 0",
    "--kind heartbeat --nodes 2 --ballots 1",
    "--kind log --acceptors 1 --taught none --page 1",
    "--kind log --acceptors 1 --taught none --window 1",
    "--kind log --acceptors 1 --taught none --slots 1 --crashes 1",
    "--kind log --acceptors 1 --proposers 1 --taught none --slots 1 --crashes 1",
    "--kind log --acceptors 2 --proposers 1 --taught none --slots 1",
    "--kind log --acceptors 1",
    "--kind log --acceptors 3 --slots 1 --taught A+P",
    "--kind log --nodes 1 --slots 2 --window 1 --ballots 1 --change A+B",
    "--kind log --nodes 2 --proposers 1 --slots 1 --window 1 --ballots 1 --change A",
    "--kind log --nodes 2 --proposers 1 --slots 2 --ballots 1 --change A --again",
)
"""The default searches. Together they find every mutant that the model checker can find without
`--reads` or `--elected`. Those with the simplest counterexamples come first. They are written as
options so that users can vary them.
"""

SMALLER = {
    "--kind roles --ballots 3 --no-hints": "--kind roles --acceptors 2 --ballots 3 --no-hints",
    "--kind roles --acceptors 2 --phase1 1 --crashes 1 --no-hints": (
        "--kind roles --acceptors 1 --crashes 1 --no-hints"
    ),
}
"""Substitutes for the standard searches that a correct class can make too large. An acceptor that
answers every duplicate Prepare, as in most textbooks, takes each to more than a million states.
"""

PROPOSER_NAMES = "PQRSTUVWXYZ"
"""The names of separate proposers of a log. Members are A, B, C ..."""


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Add the options of `paxos explore`. Each defaults to None."""
    nodes = command.add_argument_group("the nodes")
    nodes.add_argument(
        "--kind",
        choices=("node", "heartbeat", "roles", "log"),
        help=(
            "node: each node has all roles (default); heartbeat: the same, with timers; roles: "
            "separate acceptors and proposers; log: many decisions"
        ),
    )
    for name, help_text in NUMBERS.items():
        nodes.add_argument(f"--{name}", type=whole_number(1), metavar="N", help=help_text)
    rule = nodes.add_mutually_exclusive_group()
    rule.add_argument(
        "--break",
        metavar="RULE",
        dest="breaks",
        help="all nodes ignore this rule; its own bounds apply unless you give others",
    )
    rule.add_argument(
        "--like", metavar="RULE", help="use the bounds of this rule, but obey all rules"
    )
    rule.add_argument(
        "--with",
        metavar="FILE.py:CLASS",
        dest="own",
        help="use your own class instead of the built-in one, such as my.py:MyAcceptor",
    )
    nodes.add_argument(
        "--spec",
        choices=["lamport"],
        help="count the states of Lamport's specification; with --break, compare the counts",
    )

    bounds = command.add_argument_group("bounds")
    shared = _options_of(Bounds)
    for option, field in shared.items():
        _add_field(bounds, option, field)

    log_only = command.add_argument_group("with --kind log")
    for option, field in _options_of(LogBounds).items():
        if option not in shared:
            _add_field(log_only, option, field)

    search = command.add_argument_group("the search")
    search.add_argument(
        "--no-symmetry",
        action="store_true",
        help="disable symmetry reduction: visit states that differ only in names",
    )
    search.add_argument("--memory", type=gibibytes, metavar="GIB", help="stop at this memory usage")
    search.add_argument(
        "--max-states", type=whole_number(1), metavar="N", help="stop after this many states"
    )
    search.add_argument(
        "--seconds", type=positive_duration, metavar="S", help="stop after this time"
    )


def _options_of(kind: type[Any]) -> dict[str, Field[Any]]:
    """Map each option derived from this bounds class to its field."""
    options: dict[str, Field[Any]] = {}
    for field in fields(kind):
        if field.metadata:
            option = field.metadata.get("option") or field.name
            options[option] = field
    return options


def _add_field(group: ArgumentGroup, option: str, field: Field[Any]) -> None:
    """Add the option for a field of the bounds. The field's default determines its syntax."""
    default = field.default
    flag = f"--{option.replace('_', '-')}"
    settings: dict[str, Any]
    if default is True:  # allow both forms, because a rule's bounds may turn it off
        settings = {"action": argparse.BooleanOptionalAction}
    elif default is False:
        settings = {"action": "store_true"}
    elif isinstance(default, int) or default is MISSING:
        minimum = 0 if default == 0 else 1
        settings = {"metavar": "N", "type": whole_number(minimum)}
    elif default == ():
        settings = {"metavar": "NODES", "action": "append"}
    else:
        settings = {"metavar": "NODES"}
    group.add_argument(flag, default=None, help=field.metadata["help"], **settings)


def _given(options: argparse.Namespace, kind: type[Any]) -> dict[str, Any]:
    """Return the fields of these bounds that were given as options."""
    given = {field.name: getattr(options, option) for option, field in _options_of(kind).items()}
    return {name: value for name, value in given.items() if value is not None}


def _refuse(options: argparse.Namespace, names: Iterable[str], advice: str) -> None:
    """Raise `MisuseError` if one of these options was given."""
    for name in names:
        if getattr(options, name):
            option = "break" if name == "breaks" else name.replace("_", "-")
            raise MisuseError(f"--{option} {advice}")


def searches_of(options: argparse.Namespace, rule: Rule | None) -> dict[str, Search]:
    """Return the searches to run, keyed by the options that describe them.

    If no bounds are given, these are the `STANDARD` searches. `--kind` alone selects a subset.
    """
    names = {*CLUSTER_OPTIONS, *DECISION_OPTIONS, *_options_of(Bounds), *_options_of(LogBounds)}
    names |= {"breaks", "like"}
    given = {name for name in names if getattr(options, name) is not None}
    given_bounds = given - {"kind", *OUTPUT_OPTIONS}
    if given_bounds or options.kind == "roles":
        own = options.own and adopt(options.own, PARTS[options.kind or "node"])
        return {"": _search(options, rule, own)}
    own = options.own and adopt(options.own)
    return standard_searches(options.kind, own)


def standard_searches(kind: str | None, mutant: str | None) -> dict[str, Search]:
    """Return the `STANDARD` searches that apply to this kind of node and to this mutant."""
    searches: dict[str, Search] = {}
    for line in STANDARD:
        options = _parsed(line)
        if _is_of_kind(options, kind) and _can_run(options, mutant):
            searches[line] = _search(options, None, mutant)
    return searches


def smaller_search(line: str, mutant: str | None) -> Search:
    """Return the substitute for one of the searches in `SMALLER`."""
    return _search(_parsed(SMALLER[line]), None, mutant)


def _parsed(line: str) -> argparse.Namespace:
    return program("explore").parse_args(["explore", *line.split()])


def _is_of_kind(options: argparse.Namespace, kind: str | None) -> bool:
    """Whether a search is about this kind of node. Separate roles count as "node"."""
    if kind is None:
        return True
    if options.kind in (None, "roles"):
        return kind == "node"
    return kind == str(options.kind)


def _can_run(options: argparse.Namespace, mutant: str | None) -> bool:
    """Whether a search can use the classes of this mutant."""
    if mutant is None:
        return True
    if options.kind == "log":
        return mutant in LOG_MUTANTS
    if mutant not in MUTANTS:
        return False
    # A user's class can be correct, and still have other states than Lamport's specification.
    return not (options.spec and MUTANTS[mutant].has_own(object))


def _search(options: argparse.Namespace, rule: Rule | None, mutant: str | None) -> Search:
    if options.kind == "log":
        name = mutant if rule is None else rule.id
        rules = LogRules() if name is None else LogRules(mutants_of_a_log(name))
        return partial(explore_log, replace(log_bounds(options), rules=rules))
    if options.spec is not None:
        return partial(compare_with_specification, breaking(mutant, specification_bounds(options)))
    return partial(explore, breaking(mutant, decision_bounds(options, rule)))


def breaking(rule: str | None, bounds: Bounds) -> Bounds:
    """Return the bounds for nodes that run this mutant, if one is given."""
    if not rule:
        return bounds
    cluster = replace(bounds.cluster, breaks=rule)
    return replace(bounds, cluster=cluster)


def untested(bounds: Collection[Bounds | LogBounds]) -> list[str]:
    """List what searches within these bounds do not cover."""
    ballots = max(search.ballots for search in bounds)
    crashes = max(search.crashes for search in bounds)
    how_many = f"more than {crashes}" if crashes else "any"
    missing = [
        f"more than {plural(ballots, 'ballot')} (--ballots)",
        f"{how_many} crash (--crashes)",
    ]
    if not any(isinstance(search, LogBounds) for search in bounds):
        missing.append("logs (--kind log)")
    elif not any(isinstance(search, LogBounds) and search.reads for search in bounds):
        missing.append("reads (--reads)")
    logs = [search for search in bounds if isinstance(search, LogBounds)]
    if logs and all(min(log.ballots, log.slots, log.window) < 2 for log in logs):
        missing.append("holes in the log (--ballots 2 --slots 2 --window 2)")
    if not any(search.timeouts for search in bounds):
        missing.append("timers (--kind heartbeat)")
    if ballots > 1 and all(map(_has_one_ballot_per_node, bounds)):
        missing.append("a second ballot of the same node (--proposers 1)")
    return [*missing, "time, slow disks and broken disks (`paxos sim`)"]


def _has_one_ballot_per_node(bounds: Bounds | LogBounds) -> bool:
    is_once = isinstance(bounds, LogBounds) and bounds.once
    return is_once or bounds.number == 1 or bounds.ballots == 1


# One decision.


def decision_bounds(options: argparse.Namespace, rule: Rule | None) -> Bounds:
    """Return the bounds for a single decision. The nodes ignore `rule`, if it is given."""
    log_options = _options_of(LogBounds).keys() - _options_of(Bounds).keys()
    _refuse(options, log_options, "needs --kind log")
    bounding_rule = rule if options.like is None else rule_named(options.like)
    describes_cluster = any(getattr(options, name) is not None for name in CLUSTER_OPTIONS)
    if bounding_rule is not None and not describes_cluster:
        bounds = bounds_of(bounding_rule, broken=rule is not None)
    else:
        bounds = breaking(rule.id if rule else None, _bounds_of_cluster(options))
    if bounds.cluster.kind is not Kind.HEARTBEAT:
        _refuse(options, ("timeouts", "slow_disks"), "needs --kind heartbeat")
    return replace(bounds, cluster=_with_quorums(bounds, options), **_given(options, Bounds))


def _with_quorums(bounds: Bounds, options: argparse.Namespace) -> ClusterModel:
    """Apply the quorum sizes. Disjoint quorums are allowed, so that a run can show the harm."""
    sized = partial(replace, bounds.cluster, phase1=options.phase1, phase2=options.phase2)
    try:
        return sized()
    except MisuseError:
        if options.own or options.spec or options.breaks:
            raise
        return sized(breaks=QUORUMS_MEET)


def _bounds_of_cluster(options: argparse.Namespace) -> Bounds:
    """Build the bounds from the options. Nodes get uppercase letters, and values lowercase."""
    if options.kind == "roles" or (options.kind is None and options.acceptors is not None):
        return _bounds_of_roles(options)
    _refuse(options, ["acceptors"], "needs --kind roles: give --nodes")
    kind = Kind.HEARTBEAT if options.kind == "heartbeat" else Kind.NODE
    node_count = options.nodes or 3
    proposer_count = options.proposers or min(2, node_count)
    if node_count > len(ascii_uppercase) or proposer_count > node_count:
        raise MisuseError(
            f"invalid bounds, {proposer_count} proposers and {node_count} nodes: there may be no "
            f"more proposers than nodes, and at most {len(ascii_uppercase)} nodes"
        )
    members = tuple(ascii_uppercase[:node_count])
    value_count = options.values or proposer_count
    if value_count > len(ascii_lowercase):
        raise MisuseError(f"there may be at most {len(ascii_lowercase)} values")
    proposals: list[tuple[str, str]] = []
    for index in range(max(proposer_count, value_count)):  # cycle through the shorter list
        proposer = members[index % proposer_count]
        value = ascii_lowercase[index % value_count]
        proposals.append((proposer, value))
    timeouts = 2 if kind is Kind.HEARTBEAT else 0
    return Bounds(ClusterModel(members, kind), tuple(proposals), ballots=2, timeouts=timeouts)


def _bounds_of_roles(options: argparse.Namespace) -> Bounds:
    """Return bounds with separate roles, in which any proposer may propose any value."""
    _refuse(
        options, ["nodes"], "cannot be used with separate roles: give --acceptors and --proposers"
    )
    ballots = options.ballots or 2
    proposers = options.proposers or ballots
    bounds = separate_roles(options.acceptors or 3, options.values or 2, proposers, hints=True)
    return replace(bounds, ballots=ballots, number=1 if proposers >= ballots else None)


def specification_bounds(options: argparse.Namespace) -> Bounds:
    """The bounds for a count of the states of Lamport's specification."""
    if options.kind not in (None, "roles"):
        raise MisuseError("the specification has separate roles: give --acceptors, not --kind")
    _refuse(options, ("timeouts", "proposers", "like"), NOT_WITH_SPEC)
    _refuse(options, OUTPUT_OPTIONS, "needs a run, and counting states produces none: omit it")
    bounds = _bounds_of_roles(options)
    given = {"hints": False, **_given(options, Bounds)}
    return replace(bounds, cluster=_with_quorums(bounds, options), **given)


# A log.


def log_bounds(options: argparse.Namespace) -> LogBounds:
    """The bounds for a log."""
    _refuse(options, DECISION_OPTIONS, "cannot be used with --kind log: omit it")
    given = _given_for_log(options)
    rule = bounding_log_rule(options)
    bounds = LogBounds(**{**rule.bounds, **given}) if rule else _bounds_of_log(options, given)
    if options.crashing is not None and not bounds.who_may_crash:
        raise MisuseError("no node can crash: name one with --crashing, and give --crashes 1")
    for node_id in bounds.crashing or ():
        if node_id not in bounds.node_ids:
            raise MisuseError(f"{node_id} cannot crash: the nodes are {'+'.join(bounds.node_ids)}")
    return bounds


def bounding_log_rule(options: argparse.Namespace) -> Rule | None:
    """Return the rule whose bounds apply to a log, or None if the options describe the nodes."""
    name = options.breaks or options.like
    if name is None or options.nodes or options.acceptors or options.proposers:
        return None
    rule = rule_named(name)
    if rule.way is None:
        raise MisuseError(f"{rule.id} has no bounds for a log: give your own, such as --nodes 3")
    return rule


def _given_for_log(options: argparse.Namespace) -> dict[str, Any]:
    """Return the fields of `LogBounds` that were given as options, with parsed lists of nodes."""
    given = _given(options, LogBounds)
    for name in given.keys() & {"taught", "asked", "crashing", "readers"}:
        given[name] = () if given[name] == NOBODY else parse_nodes(given[name])
    if options.hints is False:
        given.setdefault("taught", ())
    if options.change:
        given["changes"] = tuple(map(parse_nodes, options.change))
    return given


def _bounds_of_log(options: argparse.Namespace, given: dict[str, Any]) -> LogBounds:
    has_separate_proposers = options.acceptors is not None
    if has_separate_proposers:
        _refuse(options, ["nodes"], "cannot be used with --acceptors: omit one of them")
    member_count = options.acceptors or options.nodes or 3
    default_proposers = 2 if has_separate_proposers else min(2, member_count)
    proposer_count = options.proposers or default_proposers
    member_ids = tuple(ascii_uppercase[:member_count])
    max_members = len(ascii_uppercase) - len(PROPOSER_NAMES)
    candidates = PROPOSER_NAMES if has_separate_proposers else member_ids
    if member_count > max_members or proposer_count > len(candidates):
        raise MisuseError(
            f"there may be at most {max_members} members, and no more proposers than nodes"
        )
    ballots = options.ballots or 2
    # With enough separate proposers, each needs only one ballot.
    max_ballot_number = 1 if has_separate_proposers and proposer_count >= ballots else None
    return LogBounds(
        member_ids, tuple(candidates[:proposer_count]), number=max_ballot_number, **given
    )
