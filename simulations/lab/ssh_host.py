"""Serves the code host's repositories with OpenSSH. The server and its clients use only keys that the lab creates."""

from __future__ import annotations

import re
import shutil
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed, Child
from simulations.lab.code_host import BROKEN_GIT_FILE, DELAY_FILE, REQUESTS_FILE, UNAVAILABLE_FILE
from simulations.lab.machines import PROCESS_TIMEOUT, wait_until
from simulations.lab.netns import COMMAND_TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from simulations.lab.netns import Host

PORT: Final = 22
SSHD: Final = Path("/usr/sbin/sshd")
_SERVER_CONFIG: Final = """\
HostKey {directory}/host
AuthorizedKeysFile {directory}/authorized_keys
PidFile {directory}/pid
AuthenticationMethods publickey
DisableForwarding yes
StrictModes no
MaxStartups 100
AcceptEnv GIT_PROTOCOL
ForceCommand . {directory}/session
# The default key exchange needs much more CPU time.
KexAlgorithms curve25519-sha256
"""
# SSH does not say which host the client means, so an owner's name must be unique among the hosts.
_SESSION: Final = f"""\
test ! -e {REQUESTS_FILE} || echo ${{SSH_CLIENT%% *}} >>{REQUESTS_FILE}
if test -e {UNAVAILABLE_FILE} || test -e {BROKEN_GIT_FILE}; then
    echo "ERROR: Service unavailable." >&2
    exit 1
fi
test ! -s {DELAY_FILE} || sleep $(cat {DELAY_FILE})
name=${{SSH_ORIGINAL_COMMAND#*\\'}}
name=${{name%\\'}}
for repository in */"${{name%.git}}"/.git; do
    test -d "$repository" && exec git upload-pack "$repository"
done
echo "ERROR: Repository not found." >&2
exit 1
"""
_ACCOUNTS: Final = "git:*:0:0::{home}:/bin/sh\nsshd:*:65534:65534::/run/sshd:/bin/false\n"
# `ip netns exec` gives each command its own mounts, so only the server sees these.
_MOUNTS: Final = "mount -n --bind passwd /etc/passwd && mount -n -t tmpfs tmpfs /run && mkdir -m 755 /run/sshd"
_REJECTION: Final = re.compile(r"Connection closed by authenticating user git (\S+)")


@dataclass(frozen=True, slots=True)
class SshHost:
    """A running server, whose files are in `directory`."""

    directory: Path

    @property
    def authorized_keys(self) -> Path:
        return self.directory / "authorized_keys"

    def create_client(self, home: Path) -> str:
        """Give a home directory a key and the server's identity. Return the line that would authorize the key."""
        (home / ".ssh").mkdir()
        (home / ".ssh/known_hosts").write_text(f"* {(self.directory / 'host.pub').read_text()}")
        return _create_key(home / ".ssh/id_ed25519")

    def rejected_addresses(self) -> list[str]:
        """Return the client's address for each failed login so far."""
        return _REJECTION.findall((self.directory / "log").read_text())


@contextmanager
def running_ssh_host(
    host: Host, directory: Path, repositories: Path, environ: Mapping[str, str]
) -> Iterator[SshHost]:
    """Serve fetches from `git@HOST:OWNER/NAME`."""
    if shutil.which("ssh") is None or not SSHD.exists():
        raise BenchFailed("cannot find OpenSSH's `ssh` and `sshd`")
    directory.mkdir()
    _create_key(directory / "host")
    (directory / "sshd_config").write_text(_SERVER_CONFIG.format(directory=directory))
    (directory / "session").write_text(_SESSION)
    (directory / "passwd").write_text(_ACCOUNTS.format(home=repositories))
    command = host.command("sh", "-c", f"{_MOUNTS} && exec {SSHD} -D -f {directory}/sshd_config -E {directory}/log")
    with Child(command, directory=directory, environ=environ, deadline=PROCESS_TIMEOUT):
        wait_until((directory / "pid").exists, COMMAND_TIMEOUT)
        yield SshHost(directory)


def _create_key(file: Path) -> str:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", file], check=True)
    return file.with_suffix(".pub").read_text()
