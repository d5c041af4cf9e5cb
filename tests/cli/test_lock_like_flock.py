"""A command sees no difference between `paxos lock` and flock(1), whoever calls them."""

import fcntl
import os
import pty
import resource
import select
import shlex
import shutil
import signal
import subprocess
import sys
import termios
from contextlib import contextmanager, suppress

import pytest

from cli.test_locks import PAXOS, url
from paxos import blocking
from paxos.cli._locks.processes import process_table, read_process
from paxos.cli._locks.supervisor import FATAL_SIGNALS
from support.hosts import poll

__all__ = ["url"]

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc"),
    pytest.mark.usefixtures("url"),
    pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning"),
]

LOCK = *PAXOS, "lock", "x", "--"
CALLERS = ["cron", "terminal", "pipeline"]
SIGNALS = [*(signal.Signals[name] for name in FATAL_SIGNALS), signal.SIGRTMIN]
TIMEOUT = 60

DESCRIBE = """
exec 9>"$1"
for fd in 0 1 2 3 4 5 6 7 8 60; do
    # Command substitution would open a pipe in this shell while stat inspects it.
    (stat -L -c "$fd %F" /proc/$$/fd/$fd >&9 2>&-; true)
done
echo "$(grep -E '^(Sig(Ign|Blk)|Umask)' /proc/self/status; cat /proc/$$/limits; pwd)" >&9
echo "$(tr '\\0' '\\n' </proc/$$/environ | grep -v ^PAXOS_FENCING_TOKEN= | sort)" >&9
set -- $(cat /proc/$$/stat)
echo "terminal $(($7 != 0)), foreground $(($5 == $8))" >&9
exit 7
"""

REPORTER = """import os, signal, sys
numbers = set(map(int, sys.argv[1:]))
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
name = "command" if os.fork() else "child"
os.write(1, f"{name} ready\\n".encode())
while True:
    os.write(1, f"{name} {int(signal.sigwait(numbers))}\\n".encode())"""

WORKER = """import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGINT, signal.SIGUSR2])
print(os.getpid(), flush=True)
signal.sigwait([signal.SIGTERM, signal.SIGINT])
print("cleaning up", flush=True)
signal.sigwait([signal.SIGUSR2])"""


class Call:
    """A command line that runs in a new session, as cron or a terminal would start it."""

    def __init__(self, caller, command, prepare=lambda: None, **options):
        self.keyboard, self._terminal = pty.openpty()

        def enter_session():
            for number in (*SIGNALS, signal.SIGTSTP):  # the tests may run under nohup
                signal.signal(number, signal.SIG_DFL)
            if caller != "cron":
                fcntl.ioctl(self._terminal, termios.TIOCSCTTY, 0)
            prepare()

        stdin = {"cron": subprocess.DEVNULL, "terminal": self._terminal}
        self.process = subprocess.Popen(
            command,
            bufsize=0,
            stdin=stdin.get(caller, subprocess.PIPE),
            stdout=subprocess.PIPE,
            start_new_session=True,
            preexec_fn=enter_session,  # noqa: PLW1509 - it takes no lock
            **options,
        )

    def line(self):
        """Return the next line of the output, or "" once all its writers have exited."""
        assert select.select([self.process.stdout], [], [], TIMEOUT)[0]
        return self.process.stdout.readline().decode().strip()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in process_table():
            with suppress(ProcessLookupError):
                if os.getsid(process.pid) == self.process.pid:
                    os.kill(process.pid, signal.SIGKILL)
        self.process.communicate()
        os.close(self.keyboard)
        os.close(self._terminal)


def unusual_settings():
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGCHLD, signal.SIGTSTP):
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    os.umask(0o027)
    resource.setrlimit(resource.RLIMIT_NOFILE, (200, 300))
    os.dup2(1, 60)
    os.close(2)


@pytest.mark.skipif(shutil.which("flock") is None, reason="flock is not installed")
@pytest.mark.parametrize("caller", CALLERS)
@pytest.mark.parametrize(
    ("prepare", "locale"),
    [(lambda: None, {}), (unusual_settings, {"LC_CTYPE": "C", "ODD": "a=\udcff"})],
    ids=["usual", "unusual"],
)
def test_the_command_starts_in_the_same_way_as_under_flock(tmp_path, url, caller, prepare, locale):
    """The script has no `#!`, so it also needs the fallback to a shell."""
    script = tmp_path / "describe"
    script.write_text(DESCRIBE)
    script.chmod(0o755)
    environment = {"PATH": os.defpath, "PAXOS_CLUSTER": url, **locale}
    seen = []
    for wrapper in (("flock", "--close", tmp_path / "lock"), LOCK):
        command = *wrapper, script, tmp_path / "seen"
        with Call(caller, command, prepare, env=environment, close_fds=False) as call:
            assert call.process.wait(TIMEOUT) == 7
        seen.append((tmp_path / "seen").read_bytes().splitlines())
    assert seen[1] == seen[0]


@pytest.mark.parametrize("caller", CALLERS)
def test_each_signal_reaches_each_process_once(caller):
    """A duplicate would arrive before the next signal, which goes through `paxos lock` too."""
    command = *LOCK, sys.executable, "-ISc", REPORTER, *(str(int(it)) for it in SIGNALS)
    with Call(caller, command) as call:

        def expect(word):
            assert {call.line(), call.line()} == {f"command {word}", f"child {word}"}

        expect("ready")
        for number in SIGNALS:
            os.killpg(call.process.pid, number)
            expect(int(number))
            barrier = signal.SIGRTMIN if number != signal.SIGRTMIN else signal.SIGHUP
            for direct in (barrier, number):
                call.process.send_signal(direct)
                expect(int(direct))
        if caller != "cron":
            for key, number in ((b"\x03", signal.SIGINT), (b"\x1c", signal.SIGQUIT)):
                os.write(call.keyboard, key)
                expect(int(number))
                call.process.send_signal(signal.SIGRTMIN)
                expect(int(signal.SIGRTMIN))


@contextmanager
def script_with_a_worker(caller):
    """Run a shell that dies of a signal at once, while its child cleans up."""
    worker = shlex.join([sys.executable, "-ISc", WORKER])
    with Call(caller, [*LOCK, "sh", "-c", f"{worker} & wait"]) as call:
        yield call, int(call.line())


@pytest.mark.parametrize(
    ("caller", "how"),
    [*((caller, "kill") for caller in CALLERS), ("terminal", "killpg"), ("pipeline", "Ctrl-C")],
)
def test_the_lock_is_held_until_the_last_process_has_cleaned_up(url, caller, how):
    with script_with_a_worker(caller) as (call, worker), blocking.connect(url) as cluster:
        if how == "Ctrl-C":
            os.write(call.keyboard, b"\x03")
        else:
            getattr(os, how)(call.process.pid, signal.SIGTERM)
        assert call.line() == "cleaning up"
        with pytest.raises(TimeoutError), cluster.lock("x", timeout=0.3):
            pass
        os.kill(worker, signal.SIGUSR2)
        # After Ctrl-C, a calling shell script stops only if its child has died of SIGINT.
        assert call.process.wait(TIMEOUT) == (-signal.SIGINT if how == "Ctrl-C" else 143)
        assert cluster.list_locks() == []


@pytest.mark.parametrize("caller", ["cron", "terminal"])
def test_no_orphan_survives_a_holder_killed_during_cleanup(caller):
    with script_with_a_worker(caller) as (call, _):
        call.process.terminate()
        assert call.line() == "cleaning up"
        call.process.kill()
        assert call.line() == ""


@pytest.mark.parametrize("caller", ["cron", "terminal"])
def test_sigterm_ends_a_stopped_command_but_not_its_daemon_or_its_siblings(caller):
    job = "setsid sh -c 'echo $$; exec sleep 100' & read _ <&3; kill -STOP $$"
    line = f"(trap '' HUP; exec sleep 100) & echo $!; exec {shlex.join([*LOCK, 'sh', '-c', job])}"
    reader, writer = os.pipe()
    with Call(caller, ["sh", "-c", line], lambda: os.dup2(reader, 3), close_fds=False) as call:
        sibling, daemon = int(call.line()), int(call.line())
        try:
            command = read_process(daemon).parent
            os.write(writer, b"\n")
            poll(lambda: read_process(command).is_stopped)
            call.process.terminate()
            assert call.process.wait(TIMEOUT) == 143
            assert not any(read_process(pid).is_zombie for pid in (sibling, daemon))
        finally:
            os.kill(daemon, signal.SIGKILL)
            os.close(reader)
            os.close(writer)


def test_both_ends_of_a_pipeline_can_prompt_at_the_terminal():
    first = shlex.join([*LOCK, "sh", "-c", "read a </dev/tty; echo $a; cat"])
    second = "(read a; read b </dev/tty; echo $a $b)"
    with Call("pipeline", ["sh", "-c", f"{first} | {second}"]) as call:
        os.write(call.keyboard, b"one\ntwo\n")
        assert call.line() == "one two"


@pytest.mark.parametrize("caller", ["cron", "terminal"])
def test_suspending_the_job_stops_the_command_until_it_is_resumed(caller):
    """A parent in the same session keeps the group from being orphaned, as a shell does."""
    shell = "import subprocess, sys; sys.exit(subprocess.call(sys.argv[1:], process_group=0))"
    script = "trap 'exit 5' USR1; echo $$; while :; do sleep 0.1 & wait; done"
    with Call(caller, [sys.executable, "-ISc", shell, *LOCK, "sh", "-c", script]) as call:
        command = int(call.line())
        holder = read_process(command).parent
        for _ in range(2):
            os.killpg(holder, signal.SIGTSTP)
            poll(lambda: all(read_process(pid).is_stopped for pid in (holder, command)))
            os.killpg(holder, signal.SIGCONT)
            poll(lambda: not any(read_process(pid).is_stopped for pid in (holder, command)))
        os.kill(holder, signal.SIGUSR1)
        assert call.process.wait(TIMEOUT) == 5
