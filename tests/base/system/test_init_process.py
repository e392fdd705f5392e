"""As the first process of a container, p2pmods reaps orphans, and passes on signals and the exit status."""

from __future__ import annotations

import shutil
import subprocess
import sys

import psutil
import pytest

from tests.polling import wait_until_sync

UNSHARE = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child"]
# Stands in for the command line: leaves an orphan, and exits with status 7 on SIGTERM.
PROGRAM = """
import signal, subprocess, sys, time, types
def run():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
    print(subprocess.call(["sh", "-c", "true & exit 3"]), flush=True)
    while True:
        time.sleep(0.05)
sys.modules["p2pmods.cli.main"] = types.SimpleNamespace(main=run)
from p2pmods.__main__ import main
main()
"""


@pytest.mark.parametrize(("ending", "status"), [("terminate", 7), ("kill", 137)])
def test_pid_1_reaps_orphans_and_passes_on_signals_and_the_status(ending: str, status: int) -> None:
    if not shutil.which("unshare") or subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs PID namespaces")
    with subprocess.Popen([*UNSHARE, sys.executable, "-c", PROGRAM, "up"], stdout=subprocess.PIPE) as container:
        try:
            assert container.stdout is not None
            assert container.stdout.readline() == b"3\n", "the node still gets the status of its own commands"
            [init] = psutil.Process(container.pid).children()
            wait_until_sync(lambda: len(init.children()) == 1, timeout=60)
            init.terminate() if ending == "terminate" else init.children()[0].kill()
            assert container.wait(60) == status
        finally:
            container.kill()
