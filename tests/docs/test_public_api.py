"""The public API is pinned, documented, and accepts the names of earlier releases."""

import asyncio
import inspect
import json
import re
from importlib import import_module
from pathlib import Path

import pytest
from msgspec.msgpack import Decoder

from docs.pages import PAGES, code_in, tables
from paxos import FaultError, MisuseError, runtime
from paxos._legacy.exports import EXPORTS
from paxos._legacy.names import ATTRIBUTES, FLAGS, HOOKS, KEYWORDS
from paxos.cli.arguments import program
from paxos.objects import HeldLock
from paxos.testing import LocalCluster

PINNED = json.loads((Path(__file__).parent / "public-api.json").read_text())
RENAMED = {
    heading: {(code_in(row[0])[0], code_in(row[1])[0]) for row in rows}
    for heading, rows in tables("reference/older-releases.md").items()
    if heading not in {"Downgrade", "Reworded messages"}
}


@pytest.mark.parametrize("package", PINNED)
def test_a_package_exports_exactly_its_pinned_names(package):
    assert sorted(import_module(package).__all__) == PINNED[package]


@pytest.mark.parametrize("package", PINNED)
def test_every_export_exists(package):
    module = import_module(package)
    assert [name for name in module.__all__ if not hasattr(module, name)] == []


def test_the_reference_lists_the_public_packages():
    assert {code_in(row[0])[0] for row in tables("reference/api.md")["Python API"]} == set(PINNED)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_the_docs_import_only_public_names(page):
    imports = re.findall(
        r"^ *from (paxos[\w.]*) import (\([^)]*\)|.*)", page.read_text(), re.MULTILINE
    )
    private = [
        f"{package}.{name}"
        for package, names in imports
        for name in re.findall(r"\w+", names.partition("#")[0])
        if name not in PINNED.get(package, ()) and f"{package}.{name}" not in PINNED
    ]
    assert private == []


def test_every_old_name_is_documented():
    functions = EXPORTS["paxos.runtime"] | EXPORTS["paxos.runtime.protocol"]
    del functions["Outcome"]  # the manual never named it
    assert {
        "Arguments": {(old, new) for new, old in KEYWORDS.items()},
        "Methods and attributes": {(old, new) for new, old in ATTRIBUTES.items()},
        "Members that you override": {(old, new) for new, old in HOOKS.items()},
        "Functions": set(functions.items()),
        "Command-line options": set(FLAGS.items()),
    } == RENAMED


def test_old_methods_and_arguments_work():
    with LocalCluster() as cluster:
        stock = cluster.dict[str, int]("stock")
        assert stock.replace("bolt", None, 3)
        assert not cluster.set[str]("seen").has("bolt")
        with cluster.lock("invoices", within=5) as held:
            assert [claim.token for claim in cluster.line("invoices")] == [held.token]


def test_an_old_attribute_matches_and_constructs():
    match HeldLock(lock="invoices", token=7):
        case HeldLock(lock, token):
            assert (lock, token) == ("invoices", 7)


def test_both_spellings_of_an_argument_are_refused():
    with pytest.raises(MisuseError, match="`within` is the old name of `timeout`"):
        asyncio.run(runtime.log_status(None, within=1, timeout=1))


def test_a_method_with_an_old_argument_is_still_a_coroutine_function():
    assert inspect.iscoroutinefunction(runtime.LogClient.call)


def test_an_old_function_name_is_an_alias_of_the_new_one():
    assert runtime.back_up is runtime.create_backup


def test_a_frame_is_decoded_as_in_release_0_3():
    protocol = runtime.protocol
    greeting, decoder = protocol.ClientGreeting("shop"), Decoder(protocol.Greeting)
    (body,) = protocol.Frames(protocol.GREETING_BYTES).cut(protocol.encode(greeting))
    assert protocol.decoded(decoder, body) == greeting
    with pytest.raises(FaultError, match="cannot decode"):
        protocol.decoded(decoder, body[:-1])


def test_old_options_work():
    options = program().parse_args(["backup", "file", "--folder", "a", "--authority", "ca.pem"])
    assert (options.data_dir, options.cacert) == ([Path("a")], Path("ca.pem"))
