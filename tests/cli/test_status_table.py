"""`paxos status` prints a table on a terminal, and the same lines as ever into a pipe."""

import io
import re
import sys

import pytest
from msgspec.structs import replace

from paxos import blocking
from paxos._wire.reports import Load
from paxos.cli import main
from paxos.cli._shell.output import Output
from paxos.cli._status.command import _line
from paxos.cli._status.replies import Details
from paxos.cli._status.table import limit_width, print_table
from paxos.runtime import find_cluster, log_status
from paxos.runtime._data_dir.node_ids import CODE_ID
from runtime.log_samples import METRICS
from runtime.loopback import free_addresses


class Terminal(io.StringIO):
    def isatty(self):
        return True

    def lines(self):
        return re.sub(r"\x1b\[[\d;]*m", "", self.getvalue()).splitlines()


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    path = tmp_path_factory.mktemp("cluster") / "cluster.toml"
    with free_addresses(1) as (address,):
        path.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        with blocking.join(path, "A") as cluster:
            cluster.counter("hits").add()
            yield path


@pytest.fixture(autouse=True)
def wide_screen(monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.setenv("TERM", "xterm")


def test_a_terminal_gets_a_table(file, monkeypatch):
    terminal = Terminal()
    monkeypatch.setattr(sys, "stdout", terminal)
    assert main(["status", "--cluster", str(file)]) == 0
    heading, row, *rest = terminal.lines()
    assert (heading.split()[:2], row.split()[:2]) == (["node", "role"], ["A", "leads"])
    assert "members: A" in rest
    assert max(map(len, terminal.lines())) <= 100


def test_a_pipe_gets_lines_even_with_forced_colors(file, monkeypatch, capsys):
    monkeypatch.setenv("FORCE_COLOR", "1")
    assert main(["status", "--cluster", str(file)]) == 0
    assert capsys.readouterr().out.startswith("A  leads, promised")


@pytest.mark.parametrize("prefix", ["", "paxos-", "coordination-eu-west-1a-node-"])
@pytest.mark.parametrize("count", [3, 7])
def test_the_table_fits_100_columns_and_cuts_nothing_off(file, monkeypatch, prefix, count):
    with blocking.connect(file) as cluster:
        status = cluster.run_on_loop(log_status(find_cluster(file), "A", timeout=60))
    nodes = [f"{prefix}{number}" for number in range(count)]
    members = tuple((node, "", "") for node in nodes)
    status = replace(status, leads=False, leader=nodes[0], members=members, chosen_below=10**9)
    load = Load(0.01, 12345, 1.5, dict.fromkeys(nodes[1:], 0.08))
    metrics = replace(METRICS, load=load)
    logs = dict.fromkeys(nodes, status) | {nodes[1]: replace(status, version=9)}
    terminal = Terminal()
    monkeypatch.setattr(sys, "stdout", terminal)
    out = Output()
    limit_width(out)
    print_table(logs, dict.fromkeys(nodes, Details(metrics=metrics)), out)
    text = "\n".join(terminal.lines())
    assert max(map(len, terminal.lines())) <= 100
    assert "…" not in text
    assert text.count("1000000000") == count
    assert f"version on {nodes[1]}: " in text


def test_a_node_without_a_mode_suggests_a_log_before_init(tmp_path, capsys):
    path = tmp_path / "cluster.toml"
    with free_addresses(1) as (address,):
        path.write_text(f'cluster = "shop"\nnodes.A.address = "{address}"\n')
        assert main(["node", "--node", "A", "--cluster", str(path)]) == 1
    said = capsys.readouterr().err
    assert said.index('mode = "log"') < said.index("paxos init")


def test_the_slots_of_a_restored_cluster_are_not_shown_as_a_count(file):
    with blocking.connect(file) as cluster:
        status = cluster.run_on_loop(log_status(find_cluster(file), "A", timeout=60))
    status = replace(status, chosen_below=58966649929730, applied_below=58966649929728)
    assert "chosen below slot ...929730, applied below ...929728," in _line(status)


def test_two_releases_of_a_class_look_different(file, monkeypatch):
    with blocking.connect(file) as cluster:
        status = cluster.run_on_loop(log_status(find_cluster(file), "A", timeout=60))
    details = {
        node: Details(metrics=replace(METRICS, class_name="Shop", ids={CODE_ID: checksum}))
        for node, checksum in {"A": 1.0, "B": 1.0, "C": 255.0}.items()
    }
    terminal = Terminal()
    monkeypatch.setattr(sys, "stdout", terminal)
    print_table(dict.fromkeys("ABC", status), details, Output())
    assert terminal.lines()[-2:] == [
        "class on A, B: Shop (00000001)",
        "class on C: Shop (000000ff)",
    ]
