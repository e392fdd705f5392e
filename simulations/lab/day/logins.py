"""The laptops' logins at the Git hosts: a token for GitHub, and an SSH key."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

from simulations.lab.day.company import SSH_ROUTES
from simulations.lab.github import GITHUB, REJECTIONS_FILE, TOKENS_FILE

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator
    from pathlib import Path

    from simulations.lab.ssh_host import SshHost
    from simulations.lab.workstation import Workstation


class Logins:
    def __init__(self, repositories: Path, ssh: SshHost) -> None:
        self._tokens_file = repositories / TOKENS_FILE
        self._rejections_file = repositories / REJECTIONS_FILE
        self._ssh = ssh
        self._keys: dict[Workstation, str] = {}
        self._rejections_file.touch()

    def add(self, machine: Workstation, *, has_netrc: bool) -> None:
        """Give a machine its logins, and configure Git to use them."""
        home, user, token = machine.directory, machine.name, _token(machine)
        with (home / ".gitconfig").open("a") as config:
            for route in SSH_ROUTES:
                config.write(f'[url "git@{route.replace("/", ":", 1)}"]\ninsteadOf = https://{route}\n')
            if has_netrc:
                (home / ".netrc").write_text(f"machine {GITHUB} login {user} password {token}\n")
            else:
                helper = f"!f() {{ echo username={user}; echo password={token}; }}; f"
                config.write(f'[credential "https://{GITHUB}"]\nhelper = "{helper}"\n')
        self._keys[machine] = self._ssh.create_client(home)
        self._accept(self._keys)

    @contextmanager
    def expired(self, *machines: Workstation) -> Iterator[None]:
        """Reject the tokens and keys of these machines for the duration of the block."""
        self._accept(self._keys.keys() - machines)
        try:
            yield
        finally:
            self._accept(self._keys)

    def rejected_addresses(self) -> list[str]:
        """Return the client's address for each time that a host has rejected a token or a key."""
        return self._rejections_file.read_text().split() + self._ssh.rejected_addresses()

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
