"""Which module paths have the same owner as a project's Git remote."""

from __future__ import annotations

import subprocess

import pytest

from p2pmods.builds.projects.git.location import locate
from p2pmods.builds.projects.known.privacy_hints import read_hints
from p2pmods.builds.projects.mentions.owners import owner_of


@pytest.mark.parametrize(
    ("url", "own", "other"),
    [
        ("https://ann:p@ss@github.com/Acme/shop.git", "github.com/acme/lib", "github.com/acme-labs/lib"),
        ("git@github.com:acme/shop.git", "gopkg.in/ACME/lib.v1", "gitlab.com/acme/lib"),
        ("ssh://git@ssh.github.com:443/acme/shop", "github.com/acme/lib/v2", "github.com/443/lib"),
        ("git@github.com-work:acme/shop.git", "github.com/acme/lib", "github.com/other/lib"),
        ("work:acme/shop", "gitlab.com/acme/group/lib", "gitlab.com/other/acme"),
        ("git@git.sr.ht:~acme/shop", "git.sr.ht/~acme/lib", "git.sr.ht/~other/lib"),
        ("ssh://git.corp.example:7999/golang/shop", "go.corp.example/lib", "github.com/golang/protobuf"),
        ("https://git.corp.co.uk/shop", "corp.co.uk/lib", "other.co.uk/lib"),
    ],
)
def test_any_remote_names_an_owner_but_a_submodule_does_not(tmp_path, url, own, other):
    for arguments in (
        ["init", "-q"],
        ["remote", "add", "origin", "../fork"],
        ["remote", "add", "company", url],
        ["config", "submodule.lib.url", f"https://{other}"],
    ):
        subprocess.run(["git", *arguments], cwd=tmp_path, check=True)
    hints = read_hints(tmp_path, locate(tmp_path))
    assert hints.is_complete
    assert owner_of(own) in hints.owners
    assert owner_of(other) not in hints.owners
