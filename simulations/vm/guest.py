"""The running virtual machine, and the accounts through which the checks use it over SSH."""

from __future__ import annotations

import re
import shlex
import subprocess
import time
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed, Child
from simulations.vm.report import expect

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import Path

    from simulations.lab.netns import Host
    from simulations.vm.image import Image
    from simulations.vm.report import Report

ADDRESS: Final = "10.77.0.50"  # As in files/etc.
# These timeouts are in seconds of the host's time, and only end a run that hangs.
_COMMAND_TIMEOUT: Final = 1800.0
_BOOT_TIMEOUT: Final = 1800.0
_EMULATOR_TIMEOUT: Final = 6 * 3600.0
_BOOT_POLL_INTERVAL: Final = 2.0
_KERNEL_ARGUMENTS: Final = (
    "root=/dev/vda rw console=ttyS0 quiet net.ifnames=0",
    "mitigations=off init_on_alloc=0 cryptomgr.notests",  # These protections are slow to emulate.
    "norandmaps",  # The emulator can then reuse the code that it translated for an earlier process.
)
_SSH_OPTIONS: Final = (
    "BatchMode=yes",
    "ControlMaster=auto",
    "ControlPersist=yes",
    "IdentityAgent=none",
    "LogLevel=error",
    "StrictHostKeyChecking=no",
    "UserKnownHostsFile=/dev/null",
)


@dataclass(frozen=True, slots=True)
class Account:
    """A user of the guest, who logs in with the first command and stays logged in until `disconnect`.

    `ssh` is the command line that connects as this user.
    """

    name: str
    ssh: tuple[str, ...]
    report: Report

    def run(self, line: str, *, prints: str = "") -> str:
        """Run a command line in a login shell, and return its output.

        Raises BenchFailed unless it succeeds and its output matches the regular expression `prints`.
        """
        status, output = self.attempt(line)
        expect(status == 0, f"{output}`{line}` exited with status {status}")
        expect(re.search(prints, output), f"{output}`{line}` did not print `{prints}`")
        return output

    def run_failing(self, line: str, *, prints: str) -> str:
        """Like `run`, but for a command that must fail."""
        status, output = self.attempt(line)
        expect(status != 0, f"{output}`{line}` succeeded")
        expect(re.search(prints, output), f"{output}`{line}` did not print `{prints}`")
        return output

    def attempt(self, line: str) -> tuple[int, str]:
        """Run a command line in a login shell, and return its exit status and output."""
        self.report.record_command(self.name, line)
        try:
            done = subprocess.run(
                [*self.ssh, shlex.join(["bash", "-lc", line])],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                encoding="utf-8",
                errors="replace",
                timeout=_COMMAND_TIMEOUT,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise BenchFailed(f"`{line}` did not finish within {_COMMAND_TIMEOUT:.0f} s") from error
        self.report.record(done.stdout)
        if done.returncode:
            self.report.record(f"[exit status {done.returncode}]")
        return done.returncode, done.stdout

    def wait_until(self, condition: str) -> None:
        """Repeat a command line until it succeeds. Raises BenchFailed if it never does."""
        self.run(f"eventually {shlex.quote(condition)}")

    def write(self, path: str, text: str) -> None:
        self.run(f"printf %s {shlex.quote(text)} >{path}")

    def disconnect(self) -> None:
        subprocess.run([*self.ssh, "-O", "exit"], capture_output=True, timeout=_COMMAND_TIMEOUT, check=False)


class Guest:
    """The virtual machine. `router` is the namespace from which SSH connects, and `work` holds the sockets for it."""

    def __init__(self, emulator: Child, image: Image, router: Host, work: Path, report: Report) -> None:
        self._emulator = emulator
        self._report = report
        self._ssh = router.command("ssh", "-F", "none", "-i", str(image.ssh_key), "-S", f"{work}/%r")
        self._ssh += [f"-o{option}" for option in _SSH_OPTIONS]
        self._accounts: dict[str, Account] = {}
        self.root = self.account("root")

    def account(self, name: str) -> Account:
        return self._accounts.setdefault(name, Account(name, (*self._ssh, f"{name}@{ADDRESS}"), self._report))

    def log_out(self, user: Account) -> None:
        """End the user's login, and wait until systemd has stopped whatever depended on it."""
        user.disconnect()
        is_lingering = f"loginctl show-user {user.name} --property State | grep --quiet lingering"
        self.root.wait_until(f"{is_lingering} || test ! -e /run/user/$(id -u {user.name})")

    def reboot(self) -> None:
        self.root.attempt("touch /run/rebooting; systemctl reboot")
        for account in self._accounts.values():
            account.disconnect()
        self.wait_for_boot()

    def wait_for_boot(self) -> None:
        deadline = time.monotonic() + _BOOT_TIMEOUT
        probe = [*self.root.ssh, "-S", "none", "test ! -e /run/rebooting"]
        while subprocess.run(["timeout", "120", *probe], capture_output=True, check=False).returncode:
            expect(self._emulator.usage(), f"the emulator exited: {self._emulator.error_output()}")
            expect(time.monotonic() < deadline, "the guest did not boot\nhint: read console.log in the image")
            time.sleep(_BOOT_POLL_INTERVAL)
        self.root.run("systemctl is-system-running --wait || { systemctl --failed; false; }")

    def cpu_time(self) -> float:
        """Return the host's CPU time that the emulator has used, in seconds."""
        usage = self._emulator.usage()
        return usage.cpu if usage else 0.0


@contextmanager
def running_guest(
    image: Image, router: Host, work: Path, environ: Mapping[str, str], report: Report
) -> Iterator[Guest]:
    """Start the guest on the LAN of a lab's router, without waiting for it to boot. Its changes are discarded."""
    router.run("ip", "tuntap", "add", "guest", "mode", "tap")
    router.run("ip", "link", "set", "guest", "master", "room", "up")
    command = router.command(
        "qemu-system-x86_64",
        *("-nodefaults", "-display", "none", "-accel", "tcg", "-cpu", "Nehalem", "-m", "4G"),
        # While the guest computes, its clock counts instructions. A slow or busy host then causes no timeouts there.
        *("-icount", "shift=0"),
        *("-kernel", str(image.kernel), "-initrd", str(image.initrd), "-append", " ".join(_KERNEL_ARGUMENTS)),
        *("-drive", f"file={image.disk},format=raw,if=virtio,snapshot=on"),
        *("-netdev", "tap,id=lan,ifname=guest,script=no,downscript=no"),
        *("-device", "virtio-net-pci,netdev=lan,romfile=", "-device", "virtio-rng-pci"),
        *("-serial", f"file:{image.directory / 'console.log'}"),
    )
    with Child(command, directory=work, environ=environ, deadline=_EMULATOR_TIMEOUT) as emulator:
        yield Guest(emulator, image, router, work, report)
