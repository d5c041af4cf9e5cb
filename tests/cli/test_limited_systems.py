"""Commands on a system with little memory, or without the modules of Unix."""

import io
import sys
import tracemalloc

from paxos.cli import main
from paxos.proof import read_history


def test_a_short_history_in_edn_needs_little_memory() -> None:
    events = b"{:process 1 :type :invoke :f :write :value 5}\n{:process 1 :type :ok}\n"
    tracemalloc.start()
    try:
        assert len(read_history(io.BufferedReader(io.BytesIO(events))).operations) == 1
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 8 << 20


def test_init_without_file_locks_explains_where_nodes_run(tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(sys.modules, "fcntl", None)
    (tmp_path / "cluster.toml").write_text('cluster = "shop"\n[nodes.A]\naddress = "127.0.0.1:1"')
    assert main(["init", "--node", "A", "A"]) == 1
    assert "run nodes under WSL 2" in capsys.readouterr().err
    assert not (tmp_path / "A").exists()
