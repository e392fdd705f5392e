"""Tests for the validation of mDNS records."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from zeroconf import ServiceInfo

from p2pmods.mesh.discovery.interfaces import InterfaceKind, select_addresses
from p2pmods.mesh.discovery.mdns import (
    MAX_ADDRESSES,
    MAX_TXT_SIZE,
    SERVICE,
    MdnsSession,
    instance_name,
    make_hint,
    matches_swarm,
    parse_instance_name,
    txt_record,
)
from p2pmods.mesh.limits import DiscoveryLimits
from p2pmods.protocol.identity.swarm import PUBLIC, Swarm
from tests.mesh.samples import ANN, BOB, interface

LAN = select_addresses([interface("eth0", InterfaceKind.WIRED, "198.51.100.5/24", "2001:db8:1::5/64")], "", 4000)
LOOPBACK = select_addresses([interface("lo", InterfaceKind.LOOPBACK, "127.0.0.1/8")], "", 4000)


def accepted_hosts(*hosts: str, port: int = 4000) -> list[str]:
    hint = make_hint(BOB, hosts, port, LAN)
    return [address.host for address in hint.addresses] if hint else []


def test_instance_name_has_only_the_node_id() -> None:
    assert instance_name(ANN) == f"{ANN}.{SERVICE}"
    assert len(ANN) <= 63
    assert parse_instance_name(instance_name(ANN)) == ANN
    assert parse_instance_name(instance_name(ANN).upper()) == ANN


@pytest.mark.parametrize(
    "name",
    [
        "",
        SERVICE,
        f".{SERVICE}",
        f"printer.{SERVICE}",
        f"{ANN}._http._tcp.local.",
        f"{ANN}\x1b[2J.{SERVICE}",
        f"{ANN[:-1]}\n.{SERVICE}",
        f"{ANN[:-1]}\u0131.{SERVICE}",
        f"{ANN}{ANN}.{SERVICE}",
        f"x.{ANN}.{SERVICE}",
    ],
)
def test_foreign_names_have_no_node_id(name: str) -> None:
    assert parse_instance_name(name) is None


@given(st.text())
def test_any_name_is_parsed_safely(name: str) -> None:
    found = parse_instance_name(f"{name}.{SERVICE}")
    assert found is None or found == name.lower()


def test_txt_record_hides_the_swarms_name() -> None:
    office = Swarm("office", bytes(32))
    text = {key.encode(): value for key, value in txt_record(office.discovery_tag).items()}
    assert matches_swarm(text, office.discovery_tag)
    assert not matches_swarm(text, PUBLIC.discovery_tag)
    assert "office" not in str(text)
    assert sum(len(key) + len(value) + 2 for key, value in text.items()) <= MAX_TXT_SIZE


def test_protocol_docs_show_the_actual_txt_record() -> None:
    info = ServiceInfo(SERVICE, instance_name(ANN), properties=txt_record(PUBLIC.discovery_tag))
    page = (Path(__file__).parents[3] / "docs" / "internals" / "protocol" / "membership.md").read_text("utf-8")
    assert info.text.hex(" ") in page
    assert f"`{PUBLIC.discovery_tag}`" in page


@pytest.mark.parametrize(
    "text",
    [{}, {b"v": b"2", b"s": b"tag"}, {b"v": b"1"}, {b"v": b"1", b"s": None}, {b"v": None, b"s": b"tag"}],
)
def test_other_version_or_tag_is_ignored(text: dict[bytes, bytes | None]) -> None:
    assert not matches_swarm(text, "tag")


def test_local_and_private_addresses_are_accepted() -> None:
    assert accepted_hosts("198.51.100.7", "10.1.2.3", "2001:db8:1::7", "fd00::1") == [
        "198.51.100.7",
        "10.1.2.3",
        "2001:db8:1::7",
        "fd00::1",
    ]


def test_public_addresses_are_rejected() -> None:
    assert accepted_hosts("8.8.8.8", "2606:4700::1111", "::ffff:8.8.8.8", "64:ff9b::808:808") == []


def test_loopback_addresses_are_rejected() -> None:
    assert accepted_hosts("127.0.0.1", "::1", "127.9.9.9") == []
    hint = make_hint(BOB, ["127.0.0.1"], 4000, LOOPBACK)
    assert hint is not None  # Several nodes on a machine without a network can still find each other.


def test_multicast_and_unspecified_are_rejected() -> None:
    assert accepted_hosts("0.0.0.0", "::", "224.0.0.251", "ff02::fb", "255.255.255.255", "no address", "") == []


def test_link_local_ipv6_needs_a_scope() -> None:
    assert accepted_hosts("fe80::1") == []
    assert accepted_hosts("fe80::1%3") == ["fe80::1%3"]


@pytest.mark.parametrize("port", [0, -1, 65536])
def test_invalid_port_is_rejected(port: int) -> None:
    assert accepted_hosts("10.0.0.1", port=port) == []


def test_addresses_are_unique_and_limited() -> None:
    assert accepted_hosts("10.0.0.1", "10.0.0.1") == ["10.0.0.1"]
    assert len(accepted_hosts(*(f"10.0.0.{n}" for n in range(100)))) == MAX_ADDRESSES


def test_announcement_has_only_the_node_id_the_addresses_and_the_swarms_tag() -> None:
    session = MdnsSession(ANN, PUBLIC.discovery_tag, LAN, Mock(), DiscoveryLimits())  # It is never run.
    with session._runner:
        info = session._info()
    assert (info.name, info.server) == (instance_name(ANN), instance_name(ANN))
    assert info.text == ServiceInfo(SERVICE, info.name, properties=txt_record(PUBLIC.discovery_tag)).text
