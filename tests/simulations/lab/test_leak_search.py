"""Tests that the leak search finds a name in every encoding, at any position in the captured data."""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING
from urllib.parse import quote

import pytest

from p2pmods.go.gomod.module import ModuleVersion, escape_path
from p2pmods.protocol.identity.swarm import PUBLIC, Swarm
from simulations.lab.leak_search import count, needles

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

MODULE = ModuleVersion("code.example.org/secret/Nachtigall7c1e", "v1.4.0")
SWARM = Swarm("lab", bytes(range(32)))
RAW = MODULE.path.encode()

FORMS: dict[str, Callable[[str], bytes]] = {
    "raw": lambda path: f"GET {path}".encode(),
    "escaped": lambda path: f"GET /{escape_path(path)}/@v/list".encode(),
    "url": lambda path: quote(f"https://proxy.example.org/{path}@v1.4.0", safe="").encode(),
    "hex": lambda path: path.encode().hex().encode(),
}


@pytest.mark.parametrize("form", list(FORMS))
def test_a_name_is_found_in_each_form(form: str, tmp_path: Path) -> None:
    file = tmp_path / "packets"
    file.write_bytes(b"\0before" + FORMS[form](MODULE.path) + b"after\xff")
    found = count(file, needles(MODULE, (SWARM,)))
    assert found[form] == 1


@pytest.mark.parametrize("before", range(6))
@pytest.mark.parametrize("encode", [base64.b64encode, base64.urlsafe_b64encode])
def test_base64_is_found_at_any_alignment(before: int, encode: Callable[[bytes], bytes], tmp_path: Path) -> None:
    file = tmp_path / "packets"
    file.write_bytes(encode(b"\xfb" * before + RAW + b"@v1.4.0 and more"))
    assert count(file, needles(MODULE, (SWARM,)))["base64"] == 1


@pytest.mark.parametrize("swarm", [SWARM, PUBLIC])
@pytest.mark.parametrize("name", [str(MODULE), f"{MODULE}/go.mod", MODULE.path, f"{MODULE.path}@latest"])
def test_directory_keys_are_found_and_attributed_to_their_swarm(swarm: Swarm, name: str, tmp_path: Path) -> None:
    file = tmp_path / "packets"
    file.write_bytes(b"\0" * 5 + swarm.directory_key(name) + b"\0" * 5)
    found = count(file, needles(MODULE, (SWARM, PUBLIC)))
    assert {form for form, times in found.items() if times} == {f"hashed in {swarm.name}"}


@pytest.mark.parametrize("encode", [bytes, bytes.hex, base64.b64encode])
def test_the_hash_of_a_file_is_found(encode: Callable[[bytes], bytes | str], tmp_path: Path) -> None:
    digest, file = bytes(range(7, 39)), tmp_path / "packets"
    encoded = encode(digest)
    file.write_bytes(b"h1:" + (encoded.encode() if isinstance(encoded, str) else encoded) + b"\n")
    found = count(file, needles(MODULE, (SWARM,), [digest]))
    assert {form for form, times in found.items() if times} == {"files' hashes"}


def test_the_keys_under_an_earlier_secret_count_too(tmp_path: Path) -> None:
    file, later = tmp_path / "packets", Swarm(SWARM.name, bytes(32))
    file.write_bytes(SWARM.directory_key(MODULE.path) + later.directory_key(MODULE.path))
    assert count(file, needles(MODULE, (SWARM, later)))[f"hashed in {SWARM.name}"] == 2


def test_other_names_are_not_found(tmp_path: Path) -> None:
    file = tmp_path / "packets"
    file.write_bytes(b"example.org/acme/Kanarienvogel5d0b@v1.4.0" * 3)
    assert not any(count(file, needles(MODULE, (SWARM, PUBLIC))).values())


def test_missing_capture_file_has_no_matches(tmp_path: Path) -> None:
    assert set(count(tmp_path / "none", needles(MODULE, (SWARM,))).values()) == {0}
