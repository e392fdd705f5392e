"""`p2pmods rm` blocks a version that is not cached, and `p2pmods get` undoes that."""

from __future__ import annotations

import json
import re

import pytest

from p2pmods.cli.commands.cache import verify_rm
from tests.cli.sandbox import GREET

pytestmark = [pytest.mark.slow, pytest.mark.go]

MISTYPED = "example.com/gret@v1.0.0"


async def test_uncached_version_is_blocked_before_the_first_build_until_get_requests_it(sandbox):
    download = ("run", "--", "go", "mod", "download", str(GREET))
    done = await sandbox.p2pmods("rm", str(GREET), "--json")
    assert done.status == 1
    assert json.loads(done.out) == {"removed": [], "missing": [str(GREET)], "blocked": [str(GREET)]}
    assert "was blocked with `p2pmods rm`" in (await sandbox.p2pmods(*download)).err
    assert (await sandbox.p2pmods("get", str(GREET))).status == 0
    assert (await sandbox.p2pmods(*download)).status == 0


async def test_mistyped_version_fails_and_says_how_to_undo_its_block(sandbox):
    done = await sandbox.p2pmods("rm", MISTYPED)
    assert (done.status, done.out) == (1, "")
    assert f"{MISTYPED} is not in the cache, but it is now blocked" in done.err
    assert re.search(f"hint: to unblock it, run `.*p2pmods get {MISTYPED}`", done.err)
    assert "Blocked by you" in (await sandbox.p2pmods("why", MISTYPED)).out
    await sandbox.p2pmods("get", MISTYPED)
    assert "Blocked by you" not in (await sandbox.p2pmods("why", MISTYPED)).out


async def test_a_mistyped_data_directory_is_pointed_out(sandbox, tmp_path):
    command = ("rm", str(GREET), "--data", str(tmp_path / "typo"))
    assert f"no node has used {tmp_path / 'typo'} yet" in (await sandbox.p2pmods(*command)).err
    assert "no node has used" not in (await sandbox.p2pmods(*command)).err


async def test_a_directory_with_other_files_does_not_become_a_cache(sandbox, tmp_path):
    project = tmp_path / "not-a-cache"
    (project / "tmp").mkdir(parents=True)
    for name in ("go.mod", "tmp/notes"):
        (project / name).touch()
    done = await sandbox.p2pmods("rm", str(GREET), "--data", str(project))
    assert (done.status, "is not a data directory" in done.err) == (1, True)
    assert {path.name for path in project.rglob("*")} == {"go.mod", "tmp", "notes"}


async def test_no_command_empties_an_unrelated_tmp_directory(sandbox, tmp_path):
    project = tmp_path / "not-a-cache"
    notes = project / "tmp" / "notes"
    notes.parent.mkdir(parents=True)
    for file in (notes, project / "go.mod"):
        file.touch()
    command = ("get", str(GREET), "--data", str(project))
    assert ("would be deleted" in (await sandbox.p2pmods(*command)).err, notes.exists()) == (True, True)
    notes.unlink()
    assert (await sandbox.p2pmods(*command)).status == 0
    notes.touch()  # From now on, such a file is the leftover of a crash.
    assert ((await sandbox.p2pmods(*command)).status, notes.exists()) == (0, False)


async def test_no_block_is_claimed_for_an_older_node(sandbox, monkeypatch):
    monkeypatch.setattr(verify_rm, "_remove_from", lambda _data, names: {"removed": [], "missing": names})
    done = await sandbox.p2pmods("rm", MISTYPED)
    assert done.status == 1
    assert f"cannot block {MISTYPED}" in done.err
    assert "hint: restart the node" in done.err
