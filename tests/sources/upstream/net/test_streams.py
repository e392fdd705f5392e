"""The error messages for failed connections."""

from __future__ import annotations

import pytest

from p2pmods.sources.upstream.net.streams import root_cause_message


@pytest.mark.parametrize(
    ("address", "shown"), [(("127.0.0.1", 8080), "127.0.0.1:8080"), (("::1", 443, 0, 0), "[::1]:443")]
)
def test_a_connect_error_shows_host_and_port(address: tuple[object, ...], shown: str) -> None:
    error = OSError(111, f"Error connecting to {address!r}: Connection refused")  # as trio raises it
    assert root_cause_message(error) == f"cannot connect to {shown}: connection refused"
