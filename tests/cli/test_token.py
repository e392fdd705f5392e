"""`p2pmods token`, and the file that it maintains."""

from __future__ import annotations

import json
import stat
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import UsageError, UserError
from p2pmods.cli.commands.sharing.token import create, revoke, show
from p2pmods.config import load_config
from p2pmods.config.state.tokens import MAX_FILE_SIZE, hash_secret, read_tokens
from p2pmods.store.index.audit import read_audit

if TYPE_CHECKING:
    from pathlib import Path

ENTRY = {"name": "ci", "scope": "public", "created": 0, "sha256": "0" * 64}


def test_a_token_is_printed_once_and_stored_hashed(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    data = tmp_path / "data"
    create("ci", data, None, is_private=True, as_json=False)
    output = capsys.readouterr()
    (secret,) = output.out.split()
    assert ".netrc" in output.err
    assert [token.sha256 for token in read_tokens(data / "tokens.json")] == [hash_secret(secret)]
    assert not any(secret in file.read_text() for file in data.iterdir())
    with pytest.raises(UserError, match="already exists"):
        create("ci", data, None, is_private=False, as_json=False)
    show(data, None, as_json=True)
    (listed,) = json.loads(capsys.readouterr().out)["tokens"]
    assert (listed["name"], listed["scope"], "token" in listed) == ("ci", "private", False)
    revoke("ci", data, None, as_json=False)
    assert read_tokens(data / "tokens.json") == []
    with pytest.raises(UserError, match="token list"):
        revoke("ci", data, None, as_json=False)
    assert [entry["event"] for entry in read_audit(data / "audit.jsonl")] == ["token_created", "token_revoked"]


def test_the_first_token_makes_a_remote_address_valid(tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_text('listen = "0.0.0.0:3070"\nallow_remote = true\n')
    with pytest.raises(UsageError, match="token create"):
        load_config({"data": str(tmp_path)}, {}, lambda: None)
    create("ci", tmp_path, None, is_private=False, as_json=True)
    assert not load_config({"data": str(tmp_path)}, {}, lambda: None).listen.is_loopback


def test_concurrent_commands_lose_no_token(tmp_path: Path) -> None:
    file, names = tmp_path / "secret.json", [f"job{number}" for number in range(8)]
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(lambda name: create(name, None, file, is_private=False, as_json=True), names))
    assert sorted(token.name for token in read_tokens(file)) == names


@pytest.mark.posix("symbolic links and file modes")
def test_revoking_through_a_link_changes_its_target_and_keeps_the_mode(tmp_path: Path) -> None:
    file, link = tmp_path / "shared.json", tmp_path / "link.json"
    create("ci", None, file, is_private=False, as_json=True)
    file.chmod(0o640)
    link.symlink_to(file)
    revoke("ci", None, link, as_json=True)
    assert (read_tokens(file), stat.S_IMODE(file.stat().st_mode)) == ([], 0o640)


@pytest.mark.parametrize("name", ["", "a b", "a:b", "-a", "a\n", "x" * 65, "api_token", "p2pmods_0123"])
def test_an_invalid_name_is_refused(tmp_path: Path, name: str) -> None:
    with pytest.raises(UsageError, match="invalid token name"):
        create(name, tmp_path, None, is_private=False, as_json=False)


@pytest.mark.parametrize(
    "content",
    [
        "",
        "[]",
        pytest.param("[" * 100_000, id="nested"),
        pytest.param('{"tokens": []}' + " " * MAX_FILE_SIZE, id="large"),
        '{"tokens": null}',
        '{"tokens": [1]}',
        json.dumps({"tokens": [ENTRY, ENTRY]}),
        *(json.dumps({"tokens": [{**ENTRY, key: None}]}) for key in ENTRY),
    ],
)
def test_a_damaged_file_is_reported_and_not_overwritten(tmp_path: Path, content: str) -> None:
    file = tmp_path / "tokens.json"
    file.write_text(content)
    with pytest.raises(UserError, match="is damaged"):
        create("new", None, file, is_private=False, as_json=False)
    assert file.read_text() == content
