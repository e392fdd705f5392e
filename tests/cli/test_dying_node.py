"""A node that dies while a command connects to it counts as not running."""

from __future__ import annotations

import json
import os
import socket

import pytest

from p2pmods.cli.client.control_api import find_node


@pytest.mark.parametrize("error", [ConnectionRefusedError, ConnectionResetError, BrokenPipeError])
def test_a_failed_connect_means_that_there_is_no_node(tmp_path, monkeypatch, error):
    attempts = []

    def connect(address, *_options):
        attempts.append(address)
        raise error

    fields = {"pid": os.getpid(), "api": "http://127.0.0.1:9", "token": "t", "peer": None, "node_id": "n"}
    (tmp_path / "node.json").write_text(json.dumps(fields))
    monkeypatch.setattr(socket, "create_connection", connect)
    assert find_node(tmp_path) is None
    assert attempts == [("127.0.0.1", 9)]
