"""A node never waits for the reader of its output."""

import logging
import os
import subprocess
import sys
from contextlib import suppress

import pytest

from paxos import blocking
from paxos.runtime import write_cluster_file
from paxos.runtime._process import background_output as _background_output
from paxos.runtime._process.background_output import BackgroundWriter
from runtime.event_loop import TOO_LONG


@pytest.fixture
def full_pipe():
    """The reading file and the writing descriptor of a pipe that is full of empty lines."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n" * 4096)
    os.set_blocking(writer, True)
    with os.fdopen(reader) as lines:
        yield lines, writer
    os.close(writer)


@pytest.mark.parametrize("is_blocking", [False, True])
def test_each_line_is_written_in_order_or_counted_in_its_place(full_pipe, monkeypatch, is_blocking):
    monkeypatch.setattr(_background_output, "MAX_QUEUED_BYTES", 100)
    lines, descriptor = full_pipe
    os.set_blocking(descriptor, is_blocking)
    writer = BackgroundWriter(descriptor, logging.Formatter())
    for number in range(1000):
        writer.write(b"%d\n" % number)
    expected = 0
    for line in filter(str.strip, lines):
        if "were dropped" in line:
            expected += int(line.split()[0])
            continue
        assert int(line) == expected
        expected += 1
        if expected == 1000:
            break
    assert writer.dropped > 900


def test_a_line_is_written_before_the_process_can_crash(tmp_path, monkeypatch):
    monkeypatch.setattr(_background_output, "MAX_WAIT", TOO_LONG)  # the host may be busy
    with (tmp_path / "log").open("wb") as file:
        writer = BackgroundWriter(file.fileno(), logging.Formatter())
        for count in range(1, 20):
            writer.write(b"\n")
            assert os.fstat(file.fileno()).st_size == count


def test_a_write_that_blocks_although_there_was_room_holds_up_nothing(full_pipe):
    lines, descriptor = full_pipe
    os.read(lines.fileno(), 8192)
    writer = BackgroundWriter(descriptor, logging.Formatter())
    assert writer.write(bytes(100_000)) == 100_000
    lines.close()
    writer.finish(TOO_LONG)


def test_lines_for_a_closed_pipe_are_counted(full_pipe):
    lines, descriptor = full_pipe
    lines.close()
    writer = BackgroundWriter(descriptor, logging.Formatter())
    writer.write(b"one\ntwo\n")
    writer.finish(TOO_LONG)
    assert writer.dropped == 2


@pytest.mark.long
@pytest.mark.parametrize(("form", "is_closed"), [("text", False), ("json", True)])
def test_a_node_serves_and_stops_while_nothing_reads(log_of_one, full_pipe, form, is_closed):
    lines, pipe = full_pipe
    if is_closed:
        lines.close()
    file = log_of_one.root / "cluster.toml"
    write_cluster_file(file, log_of_one.cluster)
    command = [sys.executable, "-m", "paxos", "node", "A", "--log-format", form]
    with subprocess.Popen(command, cwd=file.parent, stdout=pipe, stderr=pipe) as node:
        try:
            with blocking.connect(file, timeout=TOO_LONG) as cluster:
                assert cluster.counter("writes").add() == 1
            node.terminate()
            assert node.wait(TOO_LONG) == 0
        finally:
            node.kill()


@pytest.mark.long
def test_the_last_error_waits_for_a_late_reader():
    program = """
import atexit, sys
from paxos.runtime import write_output_in_background
write_output_in_background()
atexit.register(print, "exiting")
for _ in range(3000):
    print("x" * 1000, file=sys.stderr)
1 / 0
"""
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", program], text=True, **pipes) as process:
        assert process.stdout.readline() == "exiting\n"
        assert process.stderr.read().endswith("ZeroDivisionError: division by zero\n")
