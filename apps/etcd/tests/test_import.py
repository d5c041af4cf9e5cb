"""`paxos-etcd import`, from a real etcd."""

import io
import itertools
import shutil
from contextlib import closing, contextmanager

import pytest

from etcd_cluster import PAXOS_ETCD, RequestError, b64, eventually, run
from paxos import FaultError
from paxos_etcd import errors
from paxos_etcd.cli import main
from paxos_etcd.importer import Gateway, GatewayError

pytestmark = pytest.mark.skipif(shutil.which("etcd") is None, reason="needs etcd")

ALL = {"key": b64("\0"), "range_end": b64("\0")}


@pytest.fixture
def source(static_cluster):
    return static_cluster("source", ["etcd"], 1)["infra0"]


def run_import(source, target, *options):
    return run(*PAXOS_ETCD, "import", "--from", source.url, "--to", target.url, *options)


def events(node, first, last):
    with closing(node.watch(**ALL, start_revision=first)) as watch:
        found = []
        while not found or int(found[-1]["kv"]["mod_revision"]) < last:
            found += next(watch)["result"].get("events", ())
        return found


@pytest.mark.parametrize("compaction", ["none", "earlier", "at the last revision"])
def test_an_import_keeps_keys_revisions_history_and_leases(source, new_cluster, compaction):
    lease = source("lease/grant", TTL=600)["ID"]
    source.fill(500)
    source.put("large", "x" * 1_000_000)
    first = source.put("leased", "1", lease=lease)
    for key, value in itertools.product("ab", "12"):
        source.put(key, value)
    source("kv/deleterange", key=b64("k000100"), range_end=b64("k000200"))
    last = source.put("b", "3")
    first = {"none": 1, "earlier": first, "at the last revision": last}[compaction]
    if first > 1:
        source("kv/compaction", revision=first, physical=True)
    cluster = new_cluster("AB" if compaction == "none" else "A")
    status, output = run_import(source, cluster["A"])
    assert status == 0, output
    assert "404 keys and 1 leases" in output

    cluster.kill("A")
    cluster.start("A")
    target = cluster["A"]
    assert int(eventually(lambda: target("kv/range", **ALL))["header"]["revision"]) == last
    for revision in range(first, last + 1):
        copy, original = (node("kv/range", **ALL, revision=revision) for node in (target, source))
        assert copy.get("kvs") == original.get("kvs")
    assert events(target, first, last) == events(source, first, last)
    copy = target("lease/timetolive", ID=lease, keys=True)
    assert (copy["grantedTTL"], copy["keys"]) == ("600", [b64("leased")])
    assert target.put("next", "1") == last + 1


def test_a_cluster_with_data_refuses_an_import(source, new_cluster):
    target = new_cluster("A")["A"]
    target.put("key", "kept")
    status, output = run_import(source, target)
    assert status == 1, output
    assert errors.NOT_EMPTY in output
    assert target.get("key") == "kept"


def test_a_failed_import_shows_no_data_and_can_be_repeated(source, new_cluster):
    for _ in range(10):
        source.put("key", "x" * 100_000)
    options = ["--quota-bytes=400000", "--keep-revisions=0"]
    target = new_cluster("A", options=options)["A"]
    status, output = run_import(source, target)
    assert status == 1, output
    assert "lower --keep-revisions" in output
    with pytest.raises(RequestError, match="import is in progress"):
        target.get("key")
    assert run_import(source, target, "--keep-revisions=0")[0] == 0
    assert target.get("key") == "x" * 100_000


@pytest.mark.parametrize("failure", [KeyboardInterrupt(), FaultError("the connection broke")])
def test_an_import_that_stops_before_any_of_its_calls_can_be_repeated(
    source, new_cluster, monkeypatch, capsys, failure
):
    source.put("key", "value", lease=source("lease/grant", TTL=600)["ID"])
    target = new_cluster("A")["A"]
    call = Gateway.call

    def import_with(allowed):
        calls = itertools.count()

        def limited(*arguments, **request):
            if next(calls) == allowed:
                raise failure
            return call(*arguments, **request)

        monkeypatch.setattr(Gateway, "call", limited)
        return main(["import", "--from", source.url, "--to", target.url])

    assert any(import_with(allowed) == 0 for allowed in range(30))
    assert errors.NOT_EMPTY not in capsys.readouterr().err
    assert target.get("key") == "value"


@pytest.mark.parametrize("history", [0, 100])
def test_an_import_works_through_a_gateway_that_limits_its_responses(
    source, new_cluster, monkeypatch, history
):
    """Etcd 3.4.16 has this limit. The installed release may not, so the test adds it."""
    for number in range(12):
        source.put(f"key{number}", "x" * 500_000)
    post = Gateway._post

    def checked(line):
        if len(line) * 3 // 4 > 4 << 20:
            raise GatewayError(source.url, "grpc: received message larger than max")
        return line

    @contextmanager
    def limited(gateway, connection, path, request):
        with post(gateway, connection, path, request) as response:
            is_stream = path == "watch"
            yield map(checked, response) if is_stream else io.BytesIO(checked(response.read()))

    monkeypatch.setattr(Gateway, "_post", limited)
    target = new_cluster("A")["A"]
    urls = "--from", source.url, "--to", target.url
    assert main(["import", *urls, f"--keep-revisions={history}"]) == 0
    assert target("kv/range", **ALL)["kvs"] == source("kv/range", **ALL)["kvs"]
