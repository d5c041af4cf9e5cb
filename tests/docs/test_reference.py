"""The tables of the reference pages say what the code says."""

from __future__ import annotations

import inspect

import msgspec
import pytest

from docs.pages import ROOT, code_in, tables
from paxos import Quorums
from paxos._wire.rpc import LogStatus
from paxos.proof.scenario import commands, header, syntax
from paxos.runtime import Address, Cluster, LogClient, LogServer
from paxos.runtime._config import cluster_file

SECTIONS = {
    "Top-level options": cluster_file._File,
    "`[nodes.NAME]`": cluster_file._Node,
    "`[quorums]`": cluster_file._Quorums,
    "`[timing]`": cluster_file._Timing,
    "`[limits]`": cluster_file._Limits,
    "`[lease]`": cluster_file._ReadLease,
    "`[http]`": cluster_file._HTTP,
    "`[tls]`": cluster_file._TLS,
    "`[access]`": cluster_file._Access,
    "`[divergence]`": cluster_file._Divergence,
}
OWN_SECTION = {
    "nodes",
    "quorums",
    "timing",
    "limits",
    "lease",
    "tls",
    "http",
    "access",
    "divergence",
}


def default_of(field: msgspec.structs.FieldInfo) -> object:
    """The default, as the page writes it."""
    if field.name == "value_bytes":
        return "depends on `mode`"
    if field.name == "object_bytes":
        return "a share of the node's memory"
    if field.name == "max_query_seconds":
        return "5, or ten times `window` if that is longer"
    if field.name == "address":
        return "required for TCP"
    if field.name in {"machine", "secret_file"}:
        return "none"
    if field.required:
        return "required"
    return (
        "the address"
        if field.default is None
        else f"`{msgspec.json.encode(field.default).decode()}`"
    )


def test_every_option_of_the_cluster_file_has_its_default() -> None:
    documented = tables("reference/cluster-file.md")
    for heading, section in SECTIONS.items():
        rows = {code_in(row[0])[0]: row[1] for row in documented[heading]}
        fields = {
            field.name: default_of(field)
            for field in msgspec.structs.fields(section)
            if field.name not in OWN_SECTION
        }
        assert rows == fields, heading


def test_every_command_of_a_scenario_is_listed() -> None:
    rows = [row for section in tables("learn/scenarios.md").values() for row in section]
    listed = {code for row in rows for code in code_in(row[0])}
    forms = list(commands.FORMS.values())
    messages = syntax._MESSAGES.values()
    assert {form.form for form in forms} <= listed
    assert set(messages) <= listed


def test_every_option_of_a_scenarios_cluster_is_listed() -> None:
    rows = tables("learn/scenarios.md")["The first line"]
    listed = [code_in(row[0])[0].partition("=")[0] for row in rows]
    assert listed == list(header._OF_ONE_DECISION)


@pytest.mark.parametrize("documented", [LogClient, LogServer])
def test_every_member_has_a_docstring_for_the_api_reference(documented: type) -> None:
    members = inspect.getmembers(
        documented, lambda member: inspect.isroutine(member) or isinstance(member, property)
    )
    undocumented = [name for name, member in members if not inspect.getdoc(member)]
    assert [name for name in undocumented if not name.startswith("_")] == []


def test_the_documented_value_limits_are_the_defaults() -> None:
    addresses = {"A": Address("127.0.0.1", 7000)}
    log = Cluster("shop", addresses, Quorums.majority("A"), is_log=True)
    decision = Cluster("shop", addresses, Quorums.majority("A"))
    assert f"({log.value_bytes:,} bytes)" in (ROOT / "docs/objects/shared-objects.md").read_text()
    sentence = f"In decision mode, the default is {decision.value_bytes:,}"
    assert sentence in (ROOT / "docs/reference/cluster-file.md").read_text()


def test_every_log_status_field_is_listed() -> None:
    rows = tables("reference/state-machines.md")["`LogStatus`"]
    listed = {name for row in rows for name in code_in(row[0])}
    assert listed == set(LogStatus.__struct_fields__)
