"""Sizes in the cluster file may have a unit."""

import pytest

from paxos import MisuseError
from paxos._engine.capacity.quota import mebibytes
from paxos.runtime import read_cluster_file


def read(tmp_path, line):
    path = tmp_path / "cluster.toml"
    path.write_text(
        f'cluster = "shop"\nmode = "log"\n[nodes.A]\naddress = "127.0.0.1:7000"\n[limits]\n{line}\n'
    )
    return read_cluster_file(path)


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("512MiB", 512 << 20),
        ("512 MB", 512_000_000),
        ("1Gi", 1 << 30),
        ("1G", 10**9),
        ("1g", 1 << 30),
        ("1.5GiB", 3 << 29),
        ("0", 0),
    ],
)
def test_a_size_is_converted_to_bytes(tmp_path, text, size):
    assert read(tmp_path, f'object_bytes = "{text}"').object_bytes == size


def test_a_converted_size_is_checked_like_a_number(tmp_path):
    assert read(tmp_path, 'value_bytes = "100kB"').value_bytes == 100_000
    with pytest.raises(MisuseError, match="<="):
        read(tmp_path, 'value_bytes = "1GB"')


@pytest.mark.parametrize("value", ["512MB", '"512 megs"', '"-1MB"', '"0.1"', '""', "1.5", '"50%"'])
def test_anything_else_gets_advice(tmp_path, value):
    with pytest.raises(MisuseError, match='number of bytes, or a size in quotes, such as "512MiB"'):
        read(tmp_path, f"object_bytes = {value}")


def test_a_small_limit_is_shown_in_bytes():
    assert mebibytes(512) == "512 bytes"
