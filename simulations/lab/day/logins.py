"""The laptops' logins at the Git hosts: a token for GitHub, and an SSH key.

Every laptop has a credential helper that records its calls. It has the token unless .netrc does. It only records an
`erase`, so that one lost token does not fail the rest of the day.
"""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from simulations.lab.day.company import SSH_ROUTES
from simulations.lab.day.login_use import Gate
from simulations.lab.github import GITHUB, REJECTIONS_FILE, TOKENS_FILE

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator
    from pathlib import Path

    from simulations.lab.ssh_host import SshHost
    from simulations.lab.workstation import Workstation

_HELPER: Final = """\
cd "${0%/*}"
echo "$1" >>calls
test "$1" = get && test -e token || exit 0
test ! -e delay || sleep $(cat delay)
cat token
"""


class Logins:
    def __init__(self, repositories: Path, ssh: SshHost) -> None:
        self._tokens_file = repositories / TOKENS_FILE
        self._rejections_file = repositories / REJECTIONS_FILE
        self._helpers = repositories.with_name("helpers")
        self._ssh = ssh
        self._keys: dict[Workstation, str] = {}
        self._rejections_file.touch()

    def add(self, machine: Workstation, *, has_netrc: bool) -> None:
        """Give a machine its logins, and configure Git to use them."""
        home, helper = machine.directory, self._helper_directory(machine)
        helper.mkdir(parents=True)
        (helper / "script").write_text(_HELPER)
        (helper / "calls").touch()
        with (home / ".gitconfig").open("a") as config:
            for route in SSH_ROUTES:
                config.write(f'[url "git@{route.replace("/", ":", 1)}"]\ninsteadOf = https://{route}\n')
            config.write(f'[credential "https://{GITHUB}"]\nhelper = "!sh {helper}/script"\n')
        self.save_token(machine, has_netrc=has_netrc)
        self._keys[machine] = self._ssh.create_client(home)
        self._accept(self._keys)

    def save_token(self, machine: Workstation, *, has_netrc: bool, delay: int = 0) -> None:
        """Keep the token only in .netrc, or only in the helper, which takes `delay` seconds to return it."""
        netrc, helper = machine.directory / ".netrc", self._helper_directory(machine)
        for file in (netrc, helper / "token", helper / "delay"):
            file.unlink(missing_ok=True)
        if has_netrc:
            netrc.write_text(f"machine {GITHUB} login {machine.name} password {_token(machine)}\n")
        else:
            (helper / "token").write_text(f"username={machine.name}\npassword={_token(machine)}\n")
        if delay:
            (helper / "delay").write_text(str(delay))

    def helper_calls(self, machine: Workstation) -> Counter[str]:
        """Count the calls of a machine's credential helper: `get`, `store` and `erase`."""
        return Counter((self._helper_directory(machine) / "calls").read_text().split())

    def _helper_directory(self, machine: Workstation) -> Path:
        return self._helpers / machine.name

    @contextmanager
    def expired(self, *machines: Workstation) -> Iterator[None]:
        """Reject the tokens and keys of these machines for the duration of the block."""
        self._accept(self._keys.keys() - machines)
        try:
            yield
        finally:
            self._accept(self._keys)

    def rejected_addresses(self) -> dict[Gate, list[str]]:
        """Return the client's address for each time that a host has rejected a token or a key."""
        return {
            Gate.GIT_HTTPS: self._rejections_file.read_text().split(),
            Gate.GIT_SSH: self._ssh.rejected_addresses(),
        }

    def _accept(self, machines: Collection[Workstation]) -> None:
        _replace(self._tokens_file, "".join(f"{machine.name}:{_token(machine)}\n" for machine in machines))
        _replace(self._ssh.authorized_keys, "".join(self._keys[machine] for machine in machines))


def _token(machine: Workstation) -> str:
    return f"token-of-{machine.name}"


def _replace(file: Path, text: str) -> None:
    """Write a file atomically, because a server may be reading it."""
    draft = file.with_suffix(".new")
    draft.write_text(text)
    draft.replace(file)
