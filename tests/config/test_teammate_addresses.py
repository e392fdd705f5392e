"""Tests which ports an invite lists for the values of `--address`."""

from __future__ import annotations

import pytest

from p2pmods.config.values.values import parse_teammates


@pytest.mark.parametrize("host", ["seed.corp.example", "10.0.0.5", "fd00::5", "[fd00::5]", "fd00::3071"])
@pytest.mark.parametrize("own_port", [3071, 3072, 3073])
def test_host_without_a_port_may_be_a_server_a_laptop_or_this_machine(host, own_port):
    found = [(address.host, address.port) for address in parse_teammates([host], own_port)]
    assert found == [(host.strip("[]"), port) for port in sorted({3071, 3072, own_port})]


@pytest.mark.parametrize("text", ["seed.corp.example:3071", "10.0.0.5:3072", "[fd00::5]:4000"])
def test_given_port_is_the_only_one(text):
    assert list(map(str, parse_teammates([text], 3073))) == [text]


@pytest.mark.parametrize("text", ["host:", "host:0", "host:x", "a b", "https://host", "a:b:c"])
def test_invalid_address_is_rejected(text):
    with pytest.raises(ValueError, match=r"port|host|URL"):
        parse_teammates([text], 3072)
