"""Strings that look like prose or names, but are sent, stored or hashed.

Data directories, backups and the protocol depend on each literal in this file. If a test fails,
restore the string in the source. Add new literals here, and never edit existing ones.
"""

import ast
import re
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from pathlib import Path
from pkgutil import walk_packages
from typing import Any, Literal

import msgspec
import pytest

import paxos
from paxos.log.entries import Commands
from paxos.objects import Counter, Dict, Queue, Set
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import with_objects
from paxos.objects._values.stored_coder import StoredCoder
from paxos.proof.rules.table import RULES
from paxos.state_machine import StateMachine, TypedStateMachine, command
from paxos.state_machine._calls.sessions import (
    ClientRequest,
    OpenSession,
    SessionID,
    SessionLimits,
    Verdict,
    encode_request,
)
from paxos.state_machine._classes.application import name_of
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._replica.replica import Replica

SOURCE = Path(paxos.__file__).parent

CONSTANTS = {
    # Prefixes and keys in commands, frames and the replicated state.
    "state_machine._calls.sessions.REQUEST_VERSION": b"\x01",
    "_engine.replication.link.ENVELOPE": b"\0",
    "_engine.replication.link.PART": b"\1",
    "state_machine._calls.markers.ACKNOWLEDGMENT": b"\0acknowledge all differences",
    "state_machine._calls.markers.COMPARISON": b"\0compare all states",
    "state_machine._inspection.checksums.OBJECTS": "the shared objects",
    "log.entries.JOINED_SUFFIX": "-joined",
    "objects._node.combined.MARK": b"\xc1",
    "objects._machine.locks.QUEUE": "\0queue ",
    "objects._machine.state.ONLY": b"",
    "objects._machine.keys.THERE": b"",
    # Files in a data directory.
    "durable.disk.LOCK_FILE": "lock",
    "durable.store.STATE_FILE": "state",
    "durable.store.UNFINISHED_FILE": "state.new",
    "durable.segment_files.UNFINISHED": "segment.new",
    "durable.write_ahead_log.NOTE_FILE": "peer-disks",
    "runtime._bootstrap.first_start.BOOTSTRAP_DIR": "founding",
    "runtime._bootstrap.from_backup.BACKUP": "backup",
    "runtime._bootstrap.from_backup.UNFINISHED": "log",
    "runtime._bootstrap.restore.UNFINISHED_COPY": "backup.new",
    # The first bytes of files.
    "durable.state_file._MAGIC": b"PaxosMem",
    "durable.segment_files._MAGIC": b"PaxosLog",
    "durable.segments._MAGIC": b"PaxosSeg",
    "durable.snapshot_files._MAGIC": b"PaxosSnp",
    "runtime._backup.format._MAGIC": b"Paxos backup\0\0",
    # The name in a client's certificate, and an environment variable.
    "runtime._config.tls.CLIENT": "client",
    "runtime._config.tls.PHRASE_VARIABLE": "PAXOS_PASS_PHRASE",
}


@pytest.mark.parametrize("path", CONSTANTS)
def test_a_constant_keeps_its_value(path):
    module, _, name = path.rpartition(".")
    value = getattr(import_module(f"paxos.{module}"), name)
    assert value == CONSTANTS[path]


def test_numbered_files_keep_their_names():
    assert import_module("paxos.durable.segments").segment_name(7) == "segment-00000007"
    assert import_module("paxos.durable.snapshot_files").snapshot_name(7) == "snapshot-00000007"


# Outcomes enter the digest of the log. Another text would make replicas of two releases differ.


class Failing(TypedStateMachine):
    @command
    def divide(self, by: int) -> int:
        return 1 // by

    @command
    def recurse(self) -> int:
        return _recurse()

    @command
    def zeros(self, count: int) -> bytes:
        return bytes(count)


def _recurse():
    return _recurse()


class WithoutQueries(StateMachine):
    def apply(self, command):
        return command

    def snapshot(self):
        return []

    def restore(self, chunks):
        pass


def last_outcome(machine, payloads):
    """Apply commands in one session. Return the verdict and the text that the last one logs."""
    replica = Replica(machine, limits=SessionLimits(answer_bytes=100))
    requests = [ClientRequest(SessionID(0, 0), n, 0, it) for n, it in enumerate(payloads, 1)]
    batch = tuple(map(encode_request, [OpenSession(1), *requests, requests[-1]]))
    repeated = replica.apply(0, Commands(batch))[-1]  # what the session has stored
    return repeated.verdict.value, repeated.answer.decode()


@pytest.mark.parametrize(
    ("machine", "calls", "verdict", "text"),
    [
        (Failing, [("divide", 0)], 1, "the state machine failed with ZeroDivisionError"),
        (Failing, [("recurse",)], 1, "the state machine failed with EndlessRecursionError"),
        (Failing, [("divide", "a")], 2, "the arguments of divide do not fit"),
        (Failing, [("multiply", 1)], 3, "nothing of this name can be called"),
        (Failing, [("zeros", 100)], 4, "done, but the answer has 102 bytes, of 100 allowed"),
        (KeyValues, [("remove", "k")], 1, "there is no key 'k'"),
        (Objects, [("add", "n", "counter", 1 << 62)] * 2, 1, "'n' would exceed 64 bits"),
        (
            Objects,
            [("add", "n", "counter", 1), ("append", "n", "queue[int]", b"")],
            1,
            "'n' is a counter, not a queue[int]",
        ),
        (Objects, [("guarded", "l", 7, b"")], 1, "the lock 'l' is no longer held with token 7"),
    ],
)
def test_an_outcome_keeps_its_text(machine, calls, verdict, text):
    assert last_outcome(machine, map(msgspec.msgpack.encode, calls)) == (verdict, text)


def test_a_command_for_inactive_objects_fails_as_on_a_node_without_objects():
    payload = b"\xc1" + msgspec.msgpack.encode(("add", "n", "counter", 1))
    outcome = last_outcome(with_objects(Failing), [payload])
    assert outcome == (3, "nothing of this name can be called")


def test_an_undecodable_request_keeps_its_outcome():
    (outcome,) = Replica(WithoutQueries).apply(0, Commands((b"?",)))
    assert (outcome.verdict.value, outcome.answer) == (2, b"this is no request")


def test_verdicts_keep_their_numbers():
    names = """ANSWERED REJECTED MALFORMED UNKNOWN_COMMAND TOO_LARGE SESSION_EXPIRED FORGOTTEN
        TOO_FAR_AHEAD OPENED CLOSED ACTIVATED"""
    assert [Verdict[name].value for name in names.split()] == [*range(11)]


# Commands and queries are sent by name, and their arguments by position.

OBJECTS_METHODS = """
    command put(name, kind, key, value)
    command replace(name, kind, key, old, new)
    command remove(name, kind, key)
    command delete(name, kind)
    command add(name, kind, amount)
    command append(name, kind, item)
    command pop_first(name, kind)
    command take(name, kind, lease, number)
    command finish(lease, number)
    command put_under(name, kind, key, value, lease, earlier)
    command tick(seen, passed)
    command open_lease(lease, length)
    command end_lease(lease)
    command renew(lease, next_claim, wanted)
    command claim(lock, lease, number, note)
    command release(lease, number)
    command guarded(lock, token, call)
    query token_of(lease, number)
    query tokens(lease)
    query line(lock)
    query item(lease, number)
    query get(name, kind, key)
    query size(name, kind)
    query page(name, kind, end, number)
    query since(name, kind, number)
    query news(watched)
"""

KEY_VALUES_METHODS = """
    command put(key, value)
    command remove(key)
    query get(key)
    query count()
    query keys(start)
    query keys_before(end)
"""


@pytest.mark.parametrize(
    ("machine", "methods"), [(Objects, OBJECTS_METHODS), (KeyValues, KEY_VALUES_METHODS)]
)
def test_methods_keep_their_names_and_the_order_of_their_arguments(machine, methods):
    for kind, name, arguments in re.findall(r"(\w+) (\w+)\((.*)\)", methods):
        method, expected = getattr(machine, name), tuple(re.findall(r"\w+", arguments))
        assert (method.kind, method.arguments.__struct_config__.tag) == (kind, name)
        assert method.arguments.__struct_fields__[: len(expected)] == expected


@pytest.mark.parametrize(
    ("machine", "attributes"),
    [
        (Objects, "objects changes change_bytes last locks leases now token"),
        (KeyValues, "values writes"),
    ],
)
def test_a_snapshot_keeps_the_names_and_the_order_of_attributes(machine, attributes):
    names = [msgspec.msgpack.decode(chunk)[0] for chunk in machine().snapshot()]
    assert names == attributes.split()


def test_machines_keep_the_names_that_data_directories_record():
    machines = [KeyValues, with_objects(), with_objects(KeyValues)]
    assert [name_of(make()) for make in machines] == ["KeyValues", "paxos.objects", "KeyValues"]


@dataclass
class Order:
    number: int


@pytest.mark.parametrize(
    ("annotation", "kind"),
    [
        (Any, "Any"),
        (Order | None, "Order | None"),
        (Literal["a", 1], "int | str"),
        (dict[str, list[float]], "dict[str, list[float]]"),
        (tuple[bool, bytes], "tuple[bool, bytes]"),
        (tuple[int, ...], "tuple[int, ...]"),
        (frozenset[int], "frozenset[int]"),
    ],
)
def test_a_type_keeps_the_description_that_is_stored_with_an_object(annotation, kind):
    assert StoredCoder(annotation).kind == kind


def test_containers_keep_the_names_that_are_stored_with_an_object():
    assert [it.word for it in (Dict, Set, Counter, Queue)] == ["dict", "set", "counter", "queue"]


# Structs are found by their contents, so their classes may be renamed and moved.

TAGGED = """
    promise: id accepted
    request: session sequence acknowledged_below command
    open: number
    close: session
    activate: version number
    decide: value
    status:
    watch:
    chosen: number node_id value
    state: node_id incarnation leader leads promised accepted chosen
    event: event text
    submit: number request
    ask: number query stale
    members: number members instead_of phase1 phase2
    transfer: number node_id
    activate: number version
    log status: number
    snapshot: number reader below offset
    answered: number outcome
    done: number
    not leader: number node_id address
    overloaded: number
    unclear: number
    declined: number reason
    snapshot part: number machine description data
    log state: number node_id incarnation leads leader promised chosen_below applied_below
        snapshot_below first_kept members digest syncs version active_version
    offer: chosen_below size description
    want: chosen_below offset
    piece: chosen_below offset data
    card: number
    log peer: cluster node_id incarnation address recipient common version
    log client: cluster
    log guest: cluster
    stopped log state: number node_id incarnation leads leader promised chosen_below applied_below
        snapshot_below first_kept members digest syncs version active_version
    peer: cluster node_id incarnation
    client: cluster
    refused: reason
    stopped state: node_id incarnation leader leads promised accepted chosen
    commands: commands
    nothing:
    change: configuration
    prepare from: id slot handed_over_by
    promise from: id slot end chosen_below accepted
    accept: slot proposal
    accepted: slot id
    chosen below: id slot
    learn: slot
    saved below: slot
    decisions: slot proposals chosen_below
    confirm: id round
    confirmed: id round lease
    ask to read: numbers
    read from: numbers slot
    take over: id slot
"""

ARRAYS = """
    version cluster sender incarnation epoch recipient message
    version ballot promised accepted
    session sequence verdict answer repeated
    sessions window answer_bytes kept_bytes
    id number first answers kept
    round configuration state first_slot
    node_id disk founders round founding state first_slot
    run began synced
    run began synced least
    machine window sessions session_window answer_bytes kept_bytes
    node_id incarnation address
    members phase1 phase2
    number name key value
    name kind number
    number start entries
    token queue item
    lease number note token
"""

MAPS = """
    chosen_below configurations active_version limits log_digest state_digest size
    cluster node_id machine taken_at chosen_below undecided active_version limits size digest
    kind entries changed dropped first end leased
    length ends claims taken objects
    steps
"""

CLUSTER_FILE_SECTIONS = """
    cluster nodes mode quorums timing limits lease tls http
    address bind weight joins
    phase1 phase2
    interval window backoff
    duration drift
    value_bytes snapshot_entries connections
    authority certificate key
    host port_offset
"""


@cache
def structs():
    """Return every struct of the packages that send or store something."""
    found = []
    for name in (
        "_engine",
        "_wire",
        "codec",
        "log",
        "objects",
        "runtime",
        "state_machine",
        "store",
    ):
        for module in walk_packages([str(SOURCE / name)], f"paxos.{name}."):
            members = vars(import_module(module.name)).values()
            found += [it for it in members if isinstance(it, type(msgspec.Struct))]
    return found


def has_struct(fields, *, tag=None, array_like):
    """Whether some struct has this tag, and starts with these fields."""
    expected = tuple(fields.split())
    return any(
        (it.__struct_config__.tag, it.__struct_config__.array_like) == (tag, array_like)
        and it.__struct_encode_fields__[: len(expected)] == expected
        for it in structs()
    )


def test_messages_keep_their_tags_and_the_order_of_their_fields():
    pinned = [line.split(":") for line in re.split(r"\n    (?=\w)", TAGGED)[1:]]
    assert [it for it in pinned if not has_struct(it[1], tag=it[0], array_like=True)] == []


def test_structs_that_are_encoded_as_arrays_keep_the_order_of_their_fields():
    assert [it for it in ARRAYS.strip().splitlines() if not has_struct(it, array_like=True)] == []


def test_structs_that_are_encoded_as_maps_keep_their_keys():
    assert [it for it in MAPS.strip().splitlines() if not has_struct(it, array_like=False)] == []


@pytest.mark.parametrize("keys", CLUSTER_FILE_SECTIONS.strip().split("\n    "))
def test_the_cluster_file_keeps_its_keys(keys):
    sections = [it for it in structs() if it.__module__ == "paxos.runtime._config.cluster_file"]
    assert any({*keys.split()} <= {*it.__struct_encode_fields__} for it in sections)


# Dashboards, alerts, scenario files and command lines refer to these.

METRICS = """
    paxos_node_info paxos_node_ready paxos_leads paxos_has_leader paxos_leader_changes
    paxos_members paxos_peer_connected paxos_chosen_slots paxos_applied_slots paxos_lag_slots
    paxos_commands paxos_refused_calls paxos_disk_sync_duration_seconds
    paxos_commit_duration_seconds paxos_heartbeat_duration_seconds paxos_disk_hangs
    paxos_disk_size_bytes paxos_disk_free_bytes paxos_certificate_end_timestamp_seconds
"""

METRIC_LABELS = "cluster node version peer reason declined not_leader overloaded unclear"

RULE_IDS = """
    promise-refuses-lower promise-never-falls accept-promises-too promise-tells-of-the-vote
    promise-tells-the-voted-id equal-prepare-equal-answer vote-may-change quorum-of-promises
    adopts-a-vote adopts-the-highest adopts-by-id promises-of-this-ballot each-promiser-once
    one-value-a-ballot new-id-for-each-ballot ids-name-their-node quorum-of-votes
    votes-of-one-ballot each-voter-once quorums-meet only-members-count number-survives
    promise-survives vote-survives promise-and-vote-are-two vote-on-disk-promises
    restart-ends-the-ballot disk-before-prepare disk-before-promise disk-before-vote
    own-vote-on-disk duplicate-waits persist-covers-its-own failed-persist-stops
    saved-means-synced failed-sync-is-final opening-ends-with-a-write wiped-disk-is-refused
    strangers-are-refused two-values-stop-a-learner two-values-stop-a-proposer
    a-quorum-is-enough accepts-go-to-all sends-again old-nacks-mean-nothing one-nack-is-no-end
    late-comers-are-told asks-before-a-ballot leave-for-both-phases gives-others-a-chance
    backs-off challenge-ends patience-grows leader-needs-followers hung-disk-is-silence
    follows-whom-it-would-accept late-prepare-is-ignored late-answer-proves-less
    pre-votes-are-fresh
    old-round-proves-nothing value-is-handed-on page-is-for-its-slots trimmed-is-not-promised
    promise-tells-of-every-slot promise-holds-in-every-slot no-promise-after-a-vote
    begins-at-the-first-unchosen holes-are-filled adopts-in-every-slot stays-in-its-window
    one-slot-for-a-command refused-was-never-proposed full-disk-ends-leadership
    chosen-by-the-ballot deposed-leader-is-silent vote-is-no-decision slots-come-in-order
    remembers-until-it-is-saved all-founders-join-first change-waits-for-the-window
    new-members-promise-first old-members-stay needed-until-it-is-saved
    present-members-are-on-disk members-change-in-the-log promise-ends-with-its-disk
    who-leaves-is-gone who-knows-more-is-asked locked-out-is-taken-back
    founders-are-known-by-disk older-folders-are-refused outdated-nodes-never-vote
    runs-are-refused-not-disks strangers-get-no-votes changes-wait-for-all-slots
    read-asks-a-quorum read-waits-for-the-proposed read-waits-for-all-promises
    read-waits-for-found-change read-asks-those-who-come read-round-is-used-once
    late-read-has-its-own-round lease-counts-both-clocks lease-outlives-a-restart
    lease-ends-when-handed-over retry-is-answered machine-is-deterministic
    failed-command-leaves-nothing restart-makes-no-difference clients-learn-the-members
    newest-report-counts holder-watches-its-own-clock renewal-counts-when-sent
    first-tick-counts-for-no-lease one-tick-for-one-moment ticks-begin-at-the-last-one
    each-holder-has-a-higher-token old-tokens-write-nothing the-leader-lets-time-pass
    taken-items-return save-then-send save-then-answer
"""

SCENARIOS = """
    01-three-nodes-agree 02-accepted-is-not-chosen 03-a-dead-proposers-value-lives
    04-one-vote-and-the-value-survives 05-one-vote-and-the-value-is-forgotten
    06-a-late-accept-changes-nothing 07-the-highest-id-counts 08-one-value-but-no-quorum
    09-two-proposers-duel 10-one-node-comes-to-lead 11-the-loser-holds-back
    12-a-duplicate-waits-for-the-disk 13-what-was-said-is-remembered
    14-a-power-cut-before-the-sync 15-promised-and-accepted-are-two-facts
    16-a-ballot-is-never-used-twice 17-accepting-promises-too
    18-a-late-promise-counts-for-nothing 19-a-vote-counts-once 20-a-wiped-disk-is-refused
    21-all-nodes-restart 22-a-torn-write-is-rolled-back 23-rot-is-found
    24-a-full-disk-silences-a-leader 25-a-hung-disk-ends-leadership
    26-the-old-leader-on-the-minority-side 27-a-link-that-works-one-way 28-a-bridge
    29-five-servers-half-connected 30-quorum-loss 31-constrained-election 32-a-chain
    33-roles-apart 34-quorums-of-two-sizes bug-a-leader-outside bug-refused-by-one
    log-a-full-disk log-a-hole-is-filled log-a-leader-is-deposed log-a-leader-stops
    log-a-lost-disk log-a-member-is-replaced log-a-numbered-order-is-paid-once
    log-a-read-while-leaders-change log-a-retry-is-applied-once
    log-a-snapshot-while-the-log-grows log-a-write-and-a-read log-one-tea-is-paid-twice
    log-the-power-fails log-two-writes-and-a-read
"""


def test_metrics_keep_their_names_and_labels():
    tree = ast.parse((SOURCE / "runtime/_metrics/prometheus.py").read_text())
    literals = {node.value for node in ast.walk(tree) if isinstance(node, ast.Constant)}
    assert {*METRICS.split(), *METRIC_LABELS.split()} - literals == set()


def test_rules_keep_their_ids():
    assert {*RULE_IDS.split()} - {rule.id for rule in RULES} == set()


def test_bundled_scenarios_keep_their_names():
    names = {path.stem for path in (SOURCE / "proof/scenario/files").glob("*.scenario")}
    assert {*SCENARIOS.split()} - names == set()
