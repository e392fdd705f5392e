"""`status` names a project that has been moved, and each command that it suggests ends the warning."""

from __future__ import annotations

import json
import re
import shlex

import pytest

from tests.cli.sandbox import GREET, Sandbox

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("quoting for a shell")]
PRIVATE = {"GONOSUMDB": GREET.path}


@pytest.mark.parametrize("choice", ["get", "remove"])
async def test_each_suggested_command_ends_the_warning(home, choice):
    sandbox = Sandbox(home)
    old = sandbox.project(GREET).rename(home / "ada's  old src")

    async def warnings():
        report = json.loads((await sandbox.p2pmods("status", "--json", **PRIVATE)).out)
        return [item for item in report["verdict"]["attention"] if "is missing" in item["text"]]

    async with sandbox.upstream.running():
        assert (await sandbox.p2pmods("get", ".", cwd=old, **PRIVATE)).status == 0
    assert await warnings() == []
    new = old.rename(home / "code")
    [warning] = await warnings()
    assert str(old) in warning["text"]
    assert str(GREET) in warning["text"]
    assert f"nowhere else: {GREET}" in (await sandbox.p2pmods("uninstall", **PRIVATE)).out

    [command] = (words for words in map(shlex.split, re.findall("`(.*?)`", warning["hint"])) if choice in words)
    arguments = command[command.index("p2pmods") + 1 :]  # It may start with the sandbox's variables.
    done = await sandbox.p2pmods(*arguments, cwd=new, **PRIVATE)
    assert done.status == 0, done.err
    assert await warnings() == []
    assert (str(GREET) in (await sandbox.p2pmods("uninstall", **PRIVATE)).out) == (choice == "get")
