"""The watchdog kills a process that could have sent a heartbeat and did not, and no other."""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

from p2pmods.cli.installer.service import watchdog
from p2pmods.cli.installer.service.heartbeat import has_supervisor
from tests.polling import wait_until_sync


class SilentProcess:
    """A simulated process, and the `StallClock` that observes it."""

    def __init__(self, monkeypatch, *, shows_threads):
        self.now = self.cpu_time = 1000.0
        self.states = set()
        self.shows_threads = shows_threads
        monkeypatch.setattr(watchdog, "time", SimpleNamespace(time=lambda: self.now))
        monkeypatch.setattr(watchdog, "inspect_process", lambda _pid: (self.cpu_time, self.states))
        self.clock = watchdog.StallClock(1)

    def spend(self, seconds, cpu_share, state):
        """Let time pass, and return whether the process then counts as frozen."""
        self.now += seconds
        self.cpu_time += seconds * cpu_share
        self.states = {"sleeping", state} if self.shows_threads else set()
        return self.clock.read() >= watchdog.FREEZE_TIMEOUT


@pytest.mark.parametrize("shows_threads", [True, False])
@pytest.mark.parametrize("seed", range(10))
def test_suspends_and_overload_are_harmless_but_a_minute_of_any_freeze_is_not(monkeypatch, seed, shows_threads):
    choices = random.Random(seed)
    process = SilentProcess(monkeypatch, shows_threads=shows_threads)
    for _ in range(choices.randrange(36)):  # up to three minutes
        load = choices.uniform(10, 100)
        assert not process.spend(5, 1 / load, choices.choice(["running", "disk-sleep"]))
        suspend_or_clock_change = choices.choice([60, 86_400, -3600])
        assert not process.spend(suspend_or_clock_change, 0, "sleeping")
    freezes = [(0, "stopped"), (0, "disk-sleep"), (0.002, "sleeping"), (1, "running")]
    assert any(process.spend(5, *freezes[seed % 4]) for _ in range(12))


def test_a_process_that_never_gets_the_cpu_runs_out_of_time(monkeypatch):
    process = SilentProcess(monkeypatch, shows_threads=True)
    assert any(process.spend(5, 0, "running") for _ in range(120))


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows the states of threads")
def test_a_busy_thread_is_seen_while_the_main_thread_waits():
    program = "import threading; threading.Thread(target=sum, args=[range(1 << 60)]).start()"
    with subprocess.Popen([sys.executable, "-S", "-c", program]) as process:
        try:
            wait_until_sync(lambda: watchdog.inspect_process(process.pid)[1] == {"sleeping", "running"})
            wait_until_sync(lambda: watchdog.inspect_process(process.pid)[0] > 0)
        finally:
            process.kill()


PROGRAM = """
import os, signal, threading, time
from p2pmods.cli.installer.service.heartbeat import Heartbeat, log_stacks_when_killed
def culprit():
    {}
log_stacks_when_killed()
with Heartbeat() as heartbeat:
    culprit()
"""


@pytest.fixture
def run_watched(tmp_path):
    """Run a statement in a process whose watchdog has little patience with a ready node."""
    (tmp_path / "sitecustomize.py").write_text(
        "from p2pmods.cli.installer.service import watchdog\n"
        "watchdog.CHECK_INTERVAL = watchdog.FREEZE_TIMEOUT = 0.01\n"
        "import os; watchdog.STACKS_TIMEOUT = float(os.environ['STACKS_TIMEOUT'])\n"
    )
    return lambda statement, stacks_timeout="30": subprocess.run(
        [sys.executable, "-c", PROGRAM.format(statement)],
        env={
            **os.environ,
            "PYTHONPATH": os.pathsep.join([str(tmp_path), *sys.path]),
            "STACKS_TIMEOUT": stacks_timeout,
        },
        start_new_session=True,
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "freeze",
    [
        pytest.param("threading.Event().wait()", id="deadlock"),
        pytest.param("sum(range(1 << 60))", id="loop that holds the interpreter's lock"),
        pytest.param("os.killpg(0, signal.SIGSTOP)", id="stopped group", marks=pytest.mark.posix("signals")),
    ],
)
def test_a_frozen_process_is_killed_after_it_has_logged_its_stacks(run_watched, freeze):
    done = run_watched(f"heartbeat.set_ready(); {freeze}")
    assert done.returncode != 0
    assert "has stopped responding" in done.stderr
    assert ("in culprit" in done.stderr) == (os.name != "nt")


@pytest.mark.slow
@pytest.mark.posix("signals")
def test_a_process_that_cannot_log_its_stacks_is_killed_too(run_watched):
    done = run_watched("signal.signal(signal.SIGUSR1, signal.SIG_IGN); heartbeat.set_ready(); time.sleep(60)", "0.1")
    assert done.returncode == -signal.SIGKILL


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["heartbeat.beat(); time.sleep(1)", "os._exit(0)"])
def test_a_slow_start_is_harmless_and_the_watchdog_ends_with_its_process(run_watched, statement):
    done = run_watched(statement)  # This also waits for the watchdog, which has the same standard error.
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.posix("an init process")
@pytest.mark.parametrize(("parent", "started", "expected"), [(1, "", True), (7, "8", True), (7, "7", False)])
def test_only_a_node_that_init_started_has_a_supervisor(monkeypatch, parent, started, expected):
    monkeypatch.setenv("SYSTEMD_EXEC_PID", started)  # The shells of a terminal inherit it.
    with monkeypatch.context() as patch:
        patch.setattr(os, "getppid", lambda: parent)
        patch.setattr(os, "getpid", lambda: 8)
        patch.setattr(os, "isatty", lambda _descriptor: False)
        assert has_supervisor() == expected
        patch.setattr(os, "isatty", lambda _descriptor: True)
        assert not has_supervisor()
