"""`cluster.toml`: valid contents, and clear errors for invalid ones."""

from __future__ import annotations

import tomllib
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from paxos import MisuseError, Quorums, Timing
from paxos._engine.pacing.defaults import LARGEST_COMMAND_BYTES
from paxos.codec import STATE_OVERHEAD
from paxos.codec._log_limits import MAX_ENTRY_BYTES
from paxos.durable.state_file import BLOCK_BYTES, MAX_SLOT_BYTES, capacity
from paxos.log.reads import Lease
from paxos.runtime import Address, Cluster, read_cluster_file, write_cluster_file
from paxos.runtime._config import cluster_file

SMALLEST = """
cluster = "shop"
[nodes.A]
address = "127.0.0.1:7000"
"""

LARGEST = """
cluster = "shop"

[nodes.B]
address = "[2001:db8::2]:7000"
weight = 2

[nodes.A]
address = "a.example.org:7000"
bind = "0.0.0.0:7001"

[nodes."C.3-x_y"]
address = "10.0.0.3:65535"

[quorums]
phase1 = 3
phase2 = 2

[timing]
interval = 0.1
window = 1
backoff = 0.5

[limits]
value_bytes = 100000
"""


SOUND = Cluster("shop", {"A": Address("127.0.0.1", 7000)}, Quorums.majority("A"))


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """Where the file is."""
    return tmp_path / "cluster.toml"


def read(path: Path, text: str) -> Cluster:
    path.write_text(text, encoding="utf-8")
    return read_cluster_file(path)


def test_a_cluster_name_and_one_node_are_enough(path: Path) -> None:
    assert read(path, SMALLEST) == SOUND


def test_a_byte_order_mark_is_skipped(path: Path) -> None:
    path.write_text(SMALLEST, encoding="utf-8-sig")
    assert read_cluster_file(str(path)) == SOUND


def test_another_encoding_is_refused_with_the_remedy(path: Path) -> None:
    path.write_text(SMALLEST, encoding="utf-16")
    with pytest.raises(MisuseError, match="save it as UTF-8"):
        read_cluster_file(path)


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]", "localhost"])  # noqa: S104 - to be warned of
def test_an_unreachable_address_triggers_a_warning(
    path: Path, host: str, caplog: pytest.LogCaptureFixture
) -> None:
    nodes = f'[nodes.A]\naddress = "{host}:7000"\n[nodes.B]\naddress = "10.0.0.2:7000"'
    read(path, f'cluster = "shop"\n{nodes}')
    assert (
        f'cannot reach A at {host}:7000: use the address of its host, and set bind = "{host}'
        in caplog.text
    )


def test_an_address_in_code_cannot_be_a_string() -> None:
    addresses: Any = {"A": "127.0.0.1:7000"}
    with pytest.raises(MisuseError, match=r"'127.0.0.1:7000' of A is not an Address: use"):
        Cluster("shop", addresses, Quorums.majority("A"))


def test_no_batch_is_larger_than_other_nodes_accept() -> None:
    addresses = {"A": Address("127.0.0.1", 7000)}
    cluster = Cluster("shop", addresses, Quorums.majority("A"), value_bytes=2 << 20, is_log=True)
    assert cluster.log_limits.batch_weight == MAX_ENTRY_BYTES


def test_every_cluster_file_option_is_parsed(path: Path) -> None:
    cluster = read(path, LARGEST)
    assert cluster == Cluster(
        "shop",
        {
            "A": Address("a.example.org", 7000),
            "B": Address("2001:db8::2", 7000),
            "C.3-x_y": Address("10.0.0.3", 65535),
        },
        Quorums.weighted({"A": 1, "B": 2, "C.3-x_y": 1}, phase1=3, phase2=2),
        {"A": Address("0.0.0.0", 7001)},  # noqa: S104 - it is what the file says
        Timing(0.1, 1.0, 0.5),
        100_000,
    )
    assert list(cluster.addresses) == ["A", "B", "C.3-x_y"]


def test_a_node_listens_at_its_address_by_default(path: Path) -> None:
    cluster = read(path, LARGEST)
    assert cluster.bind("A") == Address("0.0.0.0", 7001)  # noqa: S104 - it is what the file says
    assert cluster.bind("B") == cluster.addresses["B"]


@pytest.mark.parametrize("text", [SMALLEST, LARGEST])
def test_a_cluster_file_round_trips(path: Path, text: str) -> None:
    cluster = read(path, text)
    write_cluster_file(path, cluster)
    assert read_cluster_file(path) == cluster


def test_defaults_are_written_so_that_nodes_of_version_1_can_read_them(path: Path) -> None:
    write_cluster_file(path, read(path, SMALLEST))
    written = tomllib.loads(path.read_text())
    assert written.keys() <= {"cluster", "mode", "nodes", "quorums", "timing", "limits"}
    assert written["limits"].keys() <= {"value_bytes", "snapshot_entries"}


def test_a_seed_is_never_silently_dropped(path: Path) -> None:
    cluster = read(path, SMALLEST)
    seeded = replace(cluster, timing=replace(cluster.timing, seed=7))
    try:
        write_cluster_file(path, seeded)
    except MisuseError:
        return
    assert read_cluster_file(path) == seeded


NOT_WRITTEN = {
    "a cluster without a name": replace(SOUND, name=""),
    "a cluster with a space in its name": replace(SOUND, name="my shop"),
    "a node with a space in its name": replace(
        SOUND, addresses={"my node": Address("h", 1)}, quorums=Quorums.majority(["my node"])
    ),
    "a node without a vote": replace(SOUND, addresses={"A": Address("h", 1), "B": Address("h", 2)}),
    "a vote without a node": replace(SOUND, quorums=Quorums.majority("AB")),
    "two nodes at one address": replace(
        SOUND,
        addresses={"A": Address("h", 1), "B": Address("h", 1)},
        quorums=Quorums.majority("AB"),
    ),
    "a bind address of no node": replace(SOUND, binds={"Z": Address("h", 1)}),
    "an address without a port": replace(SOUND, addresses={"A": Address("h", 0)}),
    "values larger than a store holds": replace(SOUND, value_bytes=1 << 20),
}


@pytest.mark.parametrize("what", NOT_WRITTEN)
def test_an_unreadable_cluster_file_is_not_written(path: Path, what: str) -> None:
    with pytest.raises(MisuseError):
        write_cluster_file(path, NOT_WRITTEN[what])
    assert not path.exists()


NOT_IN_ORDER: dict[str, tuple[str, str]] = {
    "nothing": ("", "cluster"),
    "no TOML": ("cluster = shop", "line 1"),
    "no cluster": ('[nodes.A]\naddress = "h:1"', "cluster"),
    "no nodes": ('cluster = "shop"', "nodes"),
    "empty nodes": ('cluster = "shop"\n[nodes]', "add .nodes.A."),
    "the same node twice": (SMALLEST + '[nodes.A]\naddress = "h:1"', "twice"),
    "an unknown mode": ('mode = "logs"\n' + SMALLEST, 'Write "log" or "decision"'),
    "an unknown section": (SMALLEST + "[limit]\nvalue_bytes = 1", "limit"),
    "an unknown key": (SMALLEST + "wieght = 1", "`wieght`.* Known fields: address, bind, weight"),
    "an unknown key of a section": (
        SMALLEST + "[timing]\nintervall = 1",
        "`intervall`.* Known fields: interval, window, backoff",
    ),
    "nodes without sections": (
        'cluster = "shop"\n[nodes]\nA = "h:1"',
        r"in \[nodes.A\], .* Write each node as \[nodes.A\]",
    ),
    "a node without an address": ('cluster = "shop"\n[nodes.A]', r"in \[nodes.A\], .*`address`"),
    "an unknown key of one node of many": (
        SMALLEST + '[nodes.B]\nadress = "h:1"\n[nodes.C]\naddress = "h:2"',
        r"in \[nodes.B\], .*`adress`",
    ),
    "a bad address of one node of many": (
        SMALLEST + '[nodes.B]\naddress = "h"',
        r"in \[nodes.B\], 'h' is not an address",
    ),
    "a log's node with a weight": (
        'mode = "log"' + SMALLEST + "weight = 2",
        r"in \[nodes.A\], remove weight",
    ),
    "an empty name": ('cluster = ""\n[nodes.A]\naddress = "h:1"', "'' is not a valid name"),
    "a name with a space": ('cluster = "my shop"\n[nodes.A]\naddress = "h:1"', "'my shop'"),
    "a name with a line break": (
        'cluster = "shop\\n"\n[nodes.A]\naddress = "h:1"',
        "not a valid name",
    ),
    "a name that is too long": (
        f'cluster = "{"x" * 65}"\n[nodes.A]\naddress = "h:1"',
        "not a valid name",
    ),
    "a node name beyond ASCII": ('cluster = "shop"\n[nodes."Ä"]\naddress = "h:1"', "'Ä' is no"),
    "a cluster that is a number": ('cluster = 1\n[nodes.A]\naddress = "h:1"', "cluster"),
    "two nodes at one address": (SMALLEST + '[nodes.B]\naddress = "127.0.0.1:7000"', "same"),
    "weight 0": (SMALLEST + "weight = 0", "weight"),
    "a weight beyond all reason": (SMALLEST + f"weight = {10**30}", "weight"),
    "a weight that is text": (SMALLEST + 'weight = "1"', "weight"),
    "one quorum without the other": (SMALLEST + "[quorums]\nphase1 = 1", "phase2"),
    "quorums that can miss each other": (
        SMALLEST + '[nodes.B]\naddress = "h:1"\n[quorums]\nphase1 = 1\nphase2 = 1',
        "may not intersect",
    ),
    "a quorum of nobody": (
        SMALLEST + "[quorums]\nphase1 = 0\nphase2 = 1",
        "a quorum's weight must",
    ),
    "a quorum beyond all reason": (
        SMALLEST + f"[quorums]\nphase1 = {10**30}\nphase2 = 1",
        "a quorum's weight must",
    ),
    "an interval longer than the window": (SMALLEST + "[timing]\ninterval = 9", "interval"),
    "an interval that is no number": (SMALLEST + "[timing]\ninterval = nan", "interval"),
    "a window without end": (SMALLEST + "[timing]\nwindow = inf", "window"),
    "no back-off": (SMALLEST + "[timing]\nbackoff = 0", "backoff"),
    "a time that is a date": (SMALLEST + "[timing]\nwindow = 2026-01-01", "window"),
    "negative values": (SMALLEST + "[limits]\nvalue_bytes = -1", "value_bytes"),
    "values larger than a store holds": (SMALLEST + "[limits]\nvalue_bytes = 1048576", "value_by"),
    "a bind address that is empty": (SMALLEST + 'bind = ""', "is not an address"),
    "a number with too many digits": (SMALLEST + "weight = " + "9" * 5000, "digits|weight"),
    "nesting without end": (SMALLEST + "x = " + "[" * 100_000, "cluster.toml"),
}


@pytest.mark.parametrize("what", NOT_IN_ORDER)
def test_an_invalid_file_is_refused_with_the_reason(path: Path, what: str) -> None:
    text, says = NOT_IN_ORDER[what]
    with pytest.raises(MisuseError, match=says) as caught:
        read(path, text)
    assert str(path) in str(caught.value)


ADDRESSES = {
    "empty": "",
    "no port": "host",
    "no port after the colon": "host:",
    "no host": ":7000",
    "empty brackets": "[]:7000",
    "port 0": "host:0",
    "a port that is too high": "host:65536",
    "a negative port": "host:-1",
    "a port with a sign": "host:+80",
    "a port with a space": "host: 80",
    "a port in other digits": "host:\N{ARABIC-INDIC DIGIT EIGHT}",
    "a port with too many digits": "host:" + "9" * 5000,
    "IPv6 without brackets": "2001:db8::1:7000",
    "only an opening bracket": "[::1:7000",
    "only a closing bracket": "::1]:7000",
    "brackets within": "[a]b]:7000",
    "a URL": "http://host:7000",
    "a path": "/run/paxos:7000",
    "a space": "my host:7000",
    "a line break": "host\\n:7000",
    "a zero byte": "host\\u0000:7000",
    "an empty label": "no..where:7000",
    "a label that is too long": "x" * 64 + ".org:7000",
    "an IPv4 address with too high a number": "192.0.2.256:7000",
}


@pytest.mark.parametrize("what", ADDRESSES)
def test_an_invalid_address_is_refused_with_an_example(path: Path, what: str) -> None:
    text = SMALLEST.replace("127.0.0.1:7000", ADDRESSES[what])
    with pytest.raises(MisuseError, match=r"write host:port, such as 127\.0\.0\.1:7000"):
        read(path, text)


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("127.0.0.1:7000", Address("127.0.0.1", 7000)),
        ("[::1]:7000", Address("::1", 7000)),
        ("[fe80::1%eth0]:1", Address("fe80::1%eth0", 1)),
        ("node-a.shop.example:65535", Address("node-a.shop.example", 65535)),
        ("localhost:80", Address("localhost", 80)),
        ("node-0.svc.cluster.local.:7000", Address("node-0.svc.cluster.local.", 7000)),
        ("482910573624:7000", Address("482910573624", 7000)),  # the name of a container
    ],
)
def test_an_address_round_trips(text: str, address: Address) -> None:
    assert Address.written(text) == address
    assert str(address) == text


@pytest.mark.parametrize(
    ("host", "is_loopback"),
    [
        ("127.0.0.1", True),
        ("127.9.9.9", True),
        ("::1", True),
        ("localhost", True),
        ("localhost.", True),
        ("0.0.0.0", False),  # noqa: S104 - to be warned of
        ("::", False),
        ("10.0.0.1", False),
        ("example.org", False),
    ],
)
def test_only_loopback_addresses_count_as_loopback(host: str, is_loopback: bool) -> None:
    assert Address(host, 7000).is_loopback is is_loopback


LEASED = (
    SMALLEST
    + """
[lease]
duration = 0.25
drift = 0.01
"""
)


def test_a_log_may_have_leases(path: Path) -> None:
    cluster = read(path, 'mode = "log"' + LEASED)
    assert cluster.lease == Lease(0.25, 0.01)
    write_cluster_file(path, cluster)
    assert read_cluster_file(path) == cluster


def test_leases_are_off_by_default(path: Path) -> None:
    assert read(path, 'mode = "log"' + SMALLEST).lease is None


@pytest.mark.parametrize(
    ("text", "what"),
    [
        (LEASED, "a single decision has no leases"),
        ('mode = "log"' + LEASED.replace("0.25", "0.31"), "outlasts the election timeout"),
        ('mode = "log"' + LEASED.replace("0.01", "1.0"), "the lease drift"),
        ('mode = "log"' + LEASED.replace("drift = 0.01", ""), "drift"),
    ],
)
def test_invalid_lease_settings_are_refused(path: Path, text: str, what: str) -> None:
    with pytest.raises(MisuseError, match=what):
        read(path, text)


def test_nodes_on_one_machine_answer_http_at_different_ports(path: Path) -> None:
    nodes = SMALLEST + '[nodes.B]\naddress = "127.0.0.1:7001"\nbind = "0.0.0.0:7002"\n[http]\n'
    cluster = read(path, 'mode = "log"' + nodes)
    assert cluster.http is not None
    places = [str(cluster.http.at(cluster.bind(node_id))) for node_id in "AB"]
    assert places == ["127.0.0.1:8000", "127.0.0.1:8002"]


def test_the_http_section_round_trips(path: Path) -> None:
    cluster = read(path, f'mode = "log"{SMALLEST}[http]\nhost = "::1"\nport_offset = -6000\n')
    assert cluster.http is not None
    assert str(cluster.http.at(cluster.bind("A"))) == "[::1]:1000"
    write_cluster_file(path, cluster)
    assert read_cluster_file(path) == cluster


@pytest.mark.parametrize(
    ("text", "what"),
    [
        (SMALLEST + "[http]", "requires log mode"),
        (f'mode = "log"{SMALLEST}[http]\nport_offset = 60000', "the port would be 67000"),
        (f'mode = "log"{SMALLEST}[http]\nhost = "a b"', "host 'a b' and port_offset 1000"),
    ],
)
def test_invalid_http_settings_are_refused(path: Path, text: str, what: str) -> None:
    with pytest.raises(MisuseError, match=what):
        read(path, text)


def test_an_unreadable_file_is_reported(tmp_path: Path) -> None:
    for path in (tmp_path / "missing.toml", tmp_path):
        with pytest.raises(MisuseError, match=f"cannot read {path}"):
            read_cluster_file(path)


def test_a_binary_file_is_reported(path: Path) -> None:
    path.write_bytes(SMALLEST.encode() + b"# \xff")
    with pytest.raises(MisuseError, match=str(path)):
        read_cluster_file(path)


def test_an_oversized_file_is_not_read_in_full(path: Path) -> None:
    path.write_bytes(b"#" * (cluster_file.MAX_FILE_BYTES + 1))
    with pytest.raises(MisuseError, match=r"larger than .* is it a cluster\.toml"):
        read_cluster_file(path)


@pytest.mark.parametrize("value_bytes", [0, 3000, 3001, 100_000, cluster_file.LARGEST_VALUE_BYTES])
def test_a_store_holds_the_largest_value_of_its_cluster(path: Path, value_bytes: int) -> None:
    slot = read(path, SMALLEST + f"[limits]\nvalue_bytes = {value_bytes}").slot_bytes
    assert slot % BLOCK_BYTES == 0
    assert slot <= MAX_SLOT_BYTES
    assert capacity(slot) >= value_bytes + STATE_OVERHEAD
    assert slot == BLOCK_BYTES or capacity(slot - BLOCK_BYTES) < value_bytes + STATE_OVERHEAD


def test_an_unknown_node_is_refused_with_the_list_of_known_nodes(path: Path) -> None:
    with pytest.raises(MisuseError, match=r"'Z' is not a node of this cluster: A, B, C\.3-x_y"):
        read(path, LARGEST).require("Z")


@pytest.mark.parametrize(
    ("is_log", "size", "remedy", "no_remedy"),
    [
        (True, 3001, "or raise value_bytes under [limits] in the cluster.toml", "shorter"),
        (True, LARGEST_COMMAND_BYTES + 1, "Send a smaller command", "raise"),
        (False, 3001, "Propose a shorter one", "raise"),
    ],
)
def test_an_oversized_value_is_refused_with_a_working_remedy(
    is_log: bool, size: int, remedy: str, no_remedy: str
) -> None:
    with pytest.raises(MisuseError, match=f"{size} bytes, but this cluster allows 3000") as refused:
        replace(SOUND, is_log=is_log, value_bytes=3000).require_value(bytes(size))
    assert remedy in str(refused.value)
    assert no_remedy not in str(refused.value)


@pytest.mark.parametrize("name", ["a.b", "shelf1.example.com", "10.0.0.1"])
def test_a_name_with_dots_is_shown_with_its_quotes(path: Path, name: str) -> None:
    with pytest.raises(MisuseError) as raised:
        read(path, SMALLEST.replace("nodes.A", f"nodes.{name}"))
    assert str(raised.value).endswith(f'needs quotes: write [nodes."{name}"]')
    assert [*read(path, SMALLEST.replace("nodes.A", f'nodes."{name}"')).addresses] == [name]


DEEP = 100_000


@pytest.mark.parametrize(
    "line",
    [
        "bind = " + "[" * DEEP + "]" * DEEP,
        "bind = " + "{a=" * DEEP + "1" + "}" * DEEP,
        "a." * DEEP + "a = 1",
        "[" + "a." * DEEP + "a]",
    ],
    ids=["array", "inline table", "dotted key", "table header"],
)
def test_every_kind_of_deep_nesting_is_refused(path: Path, line: str) -> None:
    with pytest.raises(MisuseError, match="nested too deeply"):
        read(path, SMALLEST + line)


def test_an_endless_file_is_refused() -> None:
    with pytest.raises(MisuseError, match="is larger than"):
        read_cluster_file("/dev/zero")


def test_a_log_has_at_most_64_members(path: Path) -> None:
    nodes = [f'[nodes.n{port}]\naddress = "a:{port}"\n' for port in range(1, 66)]
    head = 'cluster = "shop"\nmode = "log"\n'
    assert len(read(path, head + "".join(nodes[:64])).addresses) == 64
    with pytest.raises(MisuseError, match="at most 64 members"):
        read(path, head + "".join(nodes))


@pytest.mark.parametrize("line", ['mode =\xa0"log"', 'mode = "log"\rx = 1', "```toml"])
def test_a_syntax_error_shows_its_line_with_invisible_characters(path: Path, line: str) -> None:
    with pytest.raises(MisuseError) as raised:
        read(path, f"# first\n{line}{SMALLEST}")
    assert str(raised.value).endswith(f": {line!r}")
