"""Tests that commands can find and use a node whose data directory is not writable."""

from __future__ import annotations

import shutil
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from p2pmods.cli.client.control_api import read_node_file
from p2pmods.cli.client.node_lease import NodeLease, is_leased
from p2pmods.node.node_file import NodeFile, remove_node_file, write_node_file
from p2pmods.protocol.identity.key import node_id
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.identity_file import load_or_create
from tests.disks import as_ordinary_user, make_read_only, make_writable

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["as_ordinary_user"]
pytestmark = pytest.mark.posix("POSIX permissions")
NODE_INFO = NodeFile("http://127.0.0.1:1", None, "id", "token")


@pytest.fixture
def data(as_ordinary_user: Path) -> Path:
    data = as_ordinary_user / "data"
    data.mkdir(mode=0o700)
    make_read_only(data)
    return data


def test_a_node_that_cannot_write_node_json_is_found(data: Path) -> None:
    write_node_file(data, NODE_INFO)
    found = read_node_file(data)
    assert found is not None
    assert found.token == "token"
    remove_node_file(data)
    assert read_node_file(data) is None
    assert not fs.fallback_directory(data).exists()


def test_node_json_returns_to_the_data_directory_once_it_is_writable(data: Path) -> None:
    write_node_file(data, NODE_INFO)
    make_writable(data)
    write_node_file(data, NodeFile("http://127.0.0.1:2", None, "id", "other"))
    found = read_node_file(data)
    assert found is not None
    assert found.token == "other"


def test_node_json_in_a_world_writable_directory_is_ignored(data: Path) -> None:
    write_node_file(data, NODE_INFO)
    fs.fallback_directory(data).chmod(0o777)
    assert read_node_file(data) is None
    fs.fallback_directory(data).chmod(0o700)
    remove_node_file(data)


def test_node_json_is_not_written_to_a_directory_that_others_can_access(data: Path) -> None:
    fallback = fs.fallback_directory(data)
    fallback.mkdir()
    try:
        fallback.chmod(0o777)
        with suppress(OSError):
            write_node_file(data, NODE_INFO)
        assert list(fallback.iterdir()) == []
    finally:
        shutil.rmtree(fallback)


def test_a_command_uses_a_node_whose_disk_is_full(data: Path) -> None:
    lease = NodeLease(data)
    assert is_leased(data)
    lease.release()
    assert not is_leased(data)


def test_key_that_cannot_be_saved_is_used_for_this_run(data: Path) -> None:
    assert node_id(load_or_create(data, bytes(32)))
    assert not list(data.iterdir())
