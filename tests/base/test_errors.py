"""Errors are described in plain language, because the name of a Python class does not help a user."""

from __future__ import annotations

import errno
import http.client
import ssl
from pathlib import Path

import httpx
import msgpack
import pytest
import trio

import p2pmods
from p2pmods.base.errors import describe_error
from p2pmods.sources.upstream.net.streams import ConnectFailed, ConnectionLost, root_cause_message

SOURCES = sorted(path for path in Path(p2pmods.__file__).parent.rglob("*.py") if path.name != "errors.py")


@pytest.mark.parametrize(
    "error",
    [
        TimeoutError(),
        ConnectionResetError(),
        OSError(errno.ENOENT, "No such file or directory"),
        ssl.SSLError(),
        trio.TooSlowError(),
        trio.BrokenResourceError(),
        http.client.IncompleteRead(b""),
        httpx.ReadTimeout(""),
        msgpack.UnpackException(),
        ConnectionLost(),
        ConnectFailed(),
        ExceptionGroup("several", [TimeoutError()]),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_exception_without_a_message_still_gets_a_description(error: Exception) -> None:
    for description in (describe_error(error), root_cause_message(error)):
        assert description
        assert type(error).__name__ not in description


def test_control_characters_in_an_error_are_escaped() -> None:
    assert describe_error(ValueError("a\x1b[2J\nb")) == "a\\x1b[2J\\nb"


def test_no_message_names_the_class_of_an_exception() -> None:
    assert [path for path in SOURCES if "type(error).__name__" in path.read_text(encoding="utf-8")] == []
