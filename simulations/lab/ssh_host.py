"""Serves the code host's repositories with OpenSSH. The server and its clients use only keys that the lab creates."""

from __future__ import annotations

import shutil
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed, Child
from simulations.lab.code_host import DELAY_FILE
from simulations.lab.external_services import CODE_HOST
from simulations.lab.machines import PROCESS_TIMEOUT, wait_until
from simulations.lab.netns import COMMAND_TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from simulations.lab.netns import Host

PORT: Final = 22
SSHD: Final = Path("/usr/sbin/sshd")
_SERVER_CONFIG: Final = """\
HostKey {directory}/host
AuthorizedKeysFile {directory}/user.pub
PidFile {directory}/pid
AuthenticationMethods publickey
DisableForwarding yes
StrictModes no
MaxStartups 100
AcceptEnv GIT_PROTOCOL
ForceCommand test ! -s {delay} || sleep $(cat {delay}); exec git shell -c "$SSH_ORIGINAL_COMMAND"
"""
_CLIENT_CONFIG: Final = """\
IdentityFile {directory}/user
IdentityAgent none
UserKnownHostsFile {directory}/known_hosts
# The default key exchange needs much more CPU time.
KexAlgorithms curve25519-sha256
"""
_ACCOUNTS: Final = "git:*:0:0::{home}:/bin/sh\nsshd:*:65534:65534::/run/sshd:/bin/false\n"
# `ip netns exec` gives each command its own mounts, so only the server sees these.
_MOUNTS: Final = "mount -n --bind passwd /etc/passwd && mount -n -t tmpfs tmpfs /run && mkdir -m 755 /run/sshd"


@contextmanager
def running_ssh_host(host: Host, directory: Path, repositories: Path, environ: Mapping[str, str]) -> Iterator[None]:
    """Serve `git@HOST:OWNER/NAME`, and put an `ssh` command that can log in there into `directory`."""
    client = shutil.which("ssh")
    if client is None or not SSHD.exists():
        raise BenchFailed("cannot find OpenSSH's `ssh` and `sshd`")
    directory.mkdir()
    for key in ("host", "user"):
        host.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(directory / key))
    files = {
        "sshd_config": _SERVER_CONFIG.format(directory=directory, delay=repositories / DELAY_FILE),
        "ssh_config": _CLIENT_CONFIG.format(directory=directory),
        "passwd": _ACCOUNTS.format(home=repositories / CODE_HOST),
        "known_hosts": f"{CODE_HOST} {(directory / 'host.pub').read_text()}",
        "ssh": f'#!/bin/sh\nexec {client} -F {directory}/ssh_config "$@"\n',  # OpenSSH ignores HOME.
    }
    for name, text in files.items():
        (directory / name).write_text(text)
    (directory / "ssh").chmod(0o755)
    command = host.command("sh", "-c", f"{_MOUNTS} && exec {SSHD} -D -f {directory}/sshd_config -E {directory}/log")
    with Child(command, directory=directory, environ=environ, deadline=PROCESS_TIMEOUT):
        wait_until((directory / "pid").exists, COMMAND_TIMEOUT)
        yield
