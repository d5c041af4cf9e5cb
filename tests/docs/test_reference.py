"""The tables of the reference pages say what the code says."""

from __future__ import annotations

import msgspec

from docs.pages import code_in, tables
from paxos._compat import ATTRIBUTES
from paxos.proof.scenario import commands, header, syntax
from paxos.runtime import LogClient, LogServer, cluster_file
from paxos.runtime._net.log_protocol import LogStatus

SECTIONS = {
    "Top-level options": cluster_file._File,
    "`[nodes.NAME]`": cluster_file._Node,
    "`[quorums]`": cluster_file._Quorums,
    "`[timing]`": cluster_file._Timing,
    "`[limits]`": cluster_file._Limits,
    "`[lease]`": cluster_file._Lease,
    "`[http]`": cluster_file._HTTP,
    "`[tls]`": cluster_file._TLS,
    "`[access]`": cluster_file._Access,
}
OWN_SECTION = {"nodes", "quorums", "timing", "limits", "lease", "tls", "http", "access"}


def default_of(field: msgspec.structs.FieldInfo) -> object:
    """The default, as the page writes it."""
    if field.required:
        return "required"
    return (
        "the address"
        if field.default is None
        else f"`{msgspec.json.encode(field.default).decode()}`"
    )


def test_every_option_of_the_cluster_file_has_its_default() -> None:
    documented = tables("cluster-file.md")
    for heading, section in SECTIONS.items():
        rows = {code_in(row[0])[0]: row[1] for row in documented[heading]}
        fields = {
            field.name: default_of(field)
            for field in msgspec.structs.fields(section)
            if field.name not in OWN_SECTION
        }
        assert rows == fields, heading


def test_every_command_of_a_scenario_is_listed() -> None:
    rows = [row for section in tables("scenarios.md").values() for row in section]
    listed = {code for row in rows for code in code_in(row[0])}
    forms = list(commands.FORMS.values())
    messages = syntax._MESSAGES.values()
    assert {form.form for form in forms} <= listed
    assert set(messages) <= listed


def test_every_option_of_a_scenarios_cluster_is_listed() -> None:
    rows = tables("scenarios.md")["The first line"]
    listed = [code_in(row[0])[0].partition("=")[0] for row in rows]
    assert listed == list(header._OF_ONE_DECISION)


def public(thing: type) -> set[str]:
    """The methods and properties that it offers."""
    return {name for name in dir(thing) if not name.startswith("_")} - {*ATTRIBUTES.values()}


def names_in(heading: str) -> set[str]:
    """What the first column of this chapter's tables names, without arguments."""
    rows = tables("log-server-and-client.md")[heading]
    return {code.partition("(")[0] for row in rows for code in code_in(row[0])}


def test_every_method_of_a_log_client_is_listed() -> None:
    called_by_the_library = {"check_loop", "heard", "lost", "receiving", "submit"}
    assert public(LogClient) - called_by_the_library <= names_in("`LogClient`")


def test_every_member_of_a_log_server_is_listed() -> None:
    assert public(LogServer) - {"world"} == names_in("`LogServer`") - {
        "cluster",
        "identity",
        "work_budget",
    }


def test_every_field_of_a_logs_status_is_listed() -> None:
    assert names_in("`LogStatus`") == set(LogStatus.__struct_fields__)
