"""Runs one release of a class in its own process, so that it imports its own modules."""

import os
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import Final

from msgspec import msgpack

from paxos.cli._machine_class import load_for_node
from paxos.cli.output import InconclusiveError
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import FaultError, PaxosError
from paxos.runtime._data_dir.running import unfinished_call
from paxos.runtime._try_deploy.trial_run import Job, JobReport, run_job

CALL_TIMEOUT: Final = 30.0
"""Seconds after which one call counts as endless."""

POLL_INTERVAL: Final = 0.5

_JOB: Final = "job"
_REPORT: Final = "report"
_STDERR: Final = 2

_PROGRAM: Final = """
import sys
copy, argument, *sys.path = sys.argv[1:]
from paxos.cli._release import do_job
do_job(copy, argument)
"""


def run_in_process(argument: str, job: Job) -> JobReport:
    """Do a job with the class that `--with` or `--old` names. Raises `FaultError`."""
    copy = Path(job.copy)
    (copy / _JOB).write_bytes(msgpack.encode(job))
    (copy / _REPORT).unlink(missing_ok=True)
    with subprocess.Popen(  # noqa: S603 - this interpreter, without a shell
        [sys.executable, "-c", _PROGRAM, job.copy, argument, *sys.path],
        stdin=subprocess.PIPE,
        stdout=_STDERR,  # what the class prints must not end up in JSON
        env={**os.environ, "TMPDIR": job.copy},  # so that a killed process leaves no files
        start_new_session=True,  # Ctrl-C is for this process
    ) as process:
        try:
            code = _wait(process, argument, copy)
        finally:
            process.kill()
    if code or not (copy / _REPORT).exists():
        call = unfinished_call(copy)
        cause = f"was killed by signal {-code}" if code < 0 else f"exited with {code}"
        place = "" if call is None else f" in {call}"
        raise FaultError(f"the process for {argument} {cause}{place}")
    report: JobReport | str = msgpack_decoder(JobReport | str).decode((copy / _REPORT).read_bytes())
    if isinstance(report, str):
        raise FaultError(report)
    return report


def _wait(process: subprocess.Popen[bytes], argument: str, copy: Path) -> int:
    previous = None
    started = monotonic()
    while True:
        with suppress(subprocess.TimeoutExpired):
            return process.wait(POLL_INTERVAL)
        call = unfinished_call(copy)
        if call is None or call != previous:
            previous = call
            started = monotonic()
        elif monotonic() > started + CALL_TIMEOUT:
            raise InconclusiveError(
                f"{argument} did not finish {call} within {CALL_TIMEOUT:.0f} s, so it may hang "
                "the nodes"
            )


def do_job(copy: str, argument: str) -> None:
    """The main function of the new process."""
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    job = msgpack_decoder(Job).decode(Path(copy, _JOB).read_bytes())
    report: JobReport | str
    try:
        report = run_job(load_for_node(argument), job)
    except (PaxosError, OSError) as error:
        report = str(error).encode(errors="backslashreplace").decode()
    Path(copy, _REPORT).write_bytes(msgpack.encode(report))


def _exit_with_parent() -> None:
    os.read(sys.stdin.fileno(), 1)  # the parent never writes
    os._exit(1)
