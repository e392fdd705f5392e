"""Tests for how the network, the battery and the settings limit uploads."""

from __future__ import annotations

import hashlib
import sys
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.system.battery import battery_charge
from p2pmods.config.values.values import UploadLimit
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.discovery.interfaces import InterfaceKind, select_addresses
from p2pmods.mesh.upload_rate import WIFI_RATE, upload_rate
from p2pmods.protocol.directory.messages import (
    PIECE_THRESHOLD,
    UPLOADS,
    Advert,
    Location,
    Lookup,
    LookupReply,
    Release,
)
from p2pmods.protocol.transfer.messages import (
    BUSY,
    FETCH_YOURSELF,
    MOD,
    NOT_HELD,
    READY,
    ZIP,
    Follow,
    GetFile,
    GetMetadata,
    GetPieces,
    GetVersions,
    MetadataHead,
    Versions,
    ZipName,
)
from p2pmods.protocol.wire.sumdb_messages import AskHead, AskRecord, AskTile, HeadBundle, NotHeld
from tests.config.conditions import set_conditions
from tests.mesh.file_requests import body, cache_module, refused
from tests.mesh.hostile_peer import digest
from tests.mesh.samples import interface
from tests.world import noise, wait_offered

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.mesh.discovery.interfaces import Interface
    from tests.mesh.hostile_pair import HostilePair

AUTO, OFF, FIXED = UploadLimit(None, True), UploadLimit(None, False), UploadLimit(1e6, False)
ETHERNET, WIFI = (
    interface("eth0", InterfaceKind.WIRED, "10.0.0.1/24"),
    interface("wlan0", InterfaceKind.WIFI, "10.0.1.1/24"),
)
UNUSED_WIFI = interface("wlan1", InterfaceKind.WIFI, "10.0.2.1/24", is_used=False)


@pytest.mark.parametrize(
    ("limit", "interfaces", "rate"),
    [
        (AUTO, [ETHERNET], None),
        (AUTO, [WIFI], WIFI_RATE),
        (AUTO, [ETHERNET, WIFI], None),
        (AUTO, [UNUSED_WIFI], None),
        (AUTO, [], None),
        (OFF, [WIFI], None),
        (FIXED, [ETHERNET], 1e6),
        (FIXED, [WIFI], 1e6),
    ],
)
def test_wifi_is_capped_and_ethernet_is_not(
    limit: UploadLimit, interfaces: list[Interface], rate: float | None
) -> None:
    assert upload_rate(limit, select_addresses(interfaces, "", 1).kinds) == rate


def supply(directory: Path, **attributes: str) -> None:
    directory.mkdir(parents=True)
    for name, text in attributes.items():
        (directory / name).write_text(f"{text}\n")


@pytest.mark.skipif(sys.platform != "linux", reason="/sys is Linux's")
def test_battery_charge(tmp_path: Path) -> None:
    assert battery_charge(tmp_path / "none") is None
    supply(tmp_path / "mouse", type="Battery", status="Discharging", capacity="3", scope="Device")
    supply(tmp_path / "AC", type="Mains", online="0")
    assert battery_charge(tmp_path) is None
    supply(tmp_path / "BAT0", type="Battery", status="Discharging", capacity="31")
    assert battery_charge(tmp_path) == 31
    supply(tmp_path / "BAT1", type="Battery", status="Discharging", capacity="nonsense")
    assert battery_charge(tmp_path) == 31
    (tmp_path / "BAT0" / "status").write_text("Charging\n")
    assert battery_charge(tmp_path) is None


def can_upload(pair: HostilePair) -> bool:
    """Return whether Ann's claims advertise that she can upload."""
    return bool(pair.mesh.context.capabilities().flags & UPLOADS)


@pytest.mark.slow
async def test_nothing_is_shared_over_a_vpn(pair: HostilePair) -> None:
    module = pair.next_version()
    await cache_module(pair, module)
    data = pair.world.zips[module]
    requests = [
        GetFile(module.path, module.version, ZIP, 0),
        Follow(ZipName(module.path, module.version, digest(data), None), 0, pair.eve.record),
    ]
    metadata_request = GetMetadata(module.path, module.version, MOD, False, 0, 8)
    pair.mesh.policy.vpn_addresses = frozenset({"127.0.0.1"})
    for request in requests:
        assert await refused(pair.eve, pair.ann, request) == NOT_HELD
    assert (await body(pair.eve, pair.ann, metadata_request))[0] == MetadataHead(FETCH_YOURSELF)
    pair.mesh.policy.vpn_addresses = frozenset({"10.8.0.5"})
    assert (await body(pair.eve, pair.ann, requests[0]))[1] == data
    assert (await body(pair.eve, pair.ann, metadata_request))[0] == MetadataHead(READY)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["over a VPN", "paused", "on a weak battery"])
async def test_paused_node_does_not_reveal_its_files(pair: HostilePair, how: str) -> None:
    module = pair.next_version()
    await cache_module(pair, module)
    await wait_offered(pair.ann, module)
    name = pair.world.log.name
    requests = [
        AskRecord(name, module.path, module.version, 0, 8),
        AskTile(name, 0, 0, pair.world.log.size),
        GetVersions(module.path),
        Lookup((str(module),)),
    ]
    empty_responses = [NotHeld(), NotHeld(), Versions(()), LookupReply((Location((), None),), ())]

    async def responses() -> list[object]:
        return [(await pair.eve.ask(pair.ann, request)).message for request in requests]

    assert not set(map(str, await responses())) & set(map(str, empty_responses))
    match how:
        case "over a VPN":
            pair.mesh.policy.vpn_addresses = frozenset({"127.0.0.1"})
        case "paused":
            await pair.ann.control("POST", "pause", {"paused": True})
        case _:
            pair.mesh.policy.is_public = True
            await set_conditions(pair.mesh.policy.network, charge=20)
    actual = await responses()
    assert actual[:3] == empty_responses[:3]
    assert actual[3].locations == empty_responses[3].locations
    head = (await pair.eve.ask(pair.ann, AskHead(name, 0))).message
    assert head == HeadBundle(pair.world.log.head(), ())  # The head is the same everywhere, so it reveals nothing.


@pytest.mark.slow
async def test_stored_files_are_not_revealed_over_a_vpn(pair: HostilePair) -> None:
    """Eve is the home of some of the files."""
    pair.mesh.policy.vpn_addresses = frozenset({"127.0.0.1"})
    module = pair.next_version()
    await cache_module(pair, module)
    await wait_offered(pair.ann, module)  # Ann is its home too, so she finds her own offer.
    messages = [message for message in pair.eve.received if isinstance(message, Advert | Release)]
    assert not any(isinstance(message, Advert) or message.holding for message in messages)


async def test_teams_and_an_explicit_limit_allow_vpns(pair: HostilePair, monkeypatch: pytest.MonkeyPatch) -> None:
    addresses = select_addresses([ETHERNET, interface("tun0", InterfaceKind.VPN, "10.8.0.5/24")], "", 1)
    monkeypatch.setattr("p2pmods.mesh.mesh.read_local_addresses", lambda *_: (addresses, 0))
    mesh = pair.mesh
    mesh._publish_addresses(mesh._read_local_addresses())
    assert mesh.policy.vpn_addresses == frozenset()
    mesh.policy.is_public = True
    mesh._publish_addresses(mesh._read_local_addresses())
    assert mesh.policy.vpn_addresses == {"10.8.0.5"}
    mesh._settings = replace(mesh._settings, upload_limit=OFF)
    mesh._publish_addresses(mesh._read_local_addresses())
    assert mesh.policy.vpn_addresses == frozenset()


@pytest.mark.slow
async def test_node_reports_why_it_does_not_share(pair: HostilePair) -> None:
    module = pair.next_version()
    await cache_module(pair, module)
    mesh = pair.mesh
    await set_conditions(mesh.policy.network, charge=20)
    assert await refused(pair.eve, pair.ann, GetFile(module.path, module.version, ZIP, 0)) == BUSY
    report = (await pair.ann.status())["mesh"]
    assert report["reluctance"] == "the battery is at 20%"
    assert not can_upload(pair)
    await set_conditions(mesh.policy.network)
    assert (await pair.ann.status())["mesh"]["reluctance"] is None
    assert can_upload(pair)
    assert (await pair.ann.get(FileKey(module, FileKind.ZIP))).status_code == 200


@pytest.mark.slow
async def test_node_that_does_not_share_sends_no_pieces(pair: HostilePair) -> None:
    """Pieces go neither to new followers nor to existing ones."""
    module = pair.world.publish(pair.versions(), text=noise(8 * PIECE_THRESHOLD))
    await cache_module(pair, module)
    name = ZipName(module.path, module.version, hashlib.sha256(pair.world.zips[module]).digest(), None)
    response = await pair.eve.ask(pair.ann, Follow(name, 0, pair.eve.record))
    await anext(response)
    await set_conditions(pair.mesh.policy.network, charge=20)
    assert await refused(pair.eve, pair.ann, GetPieces(name, 0, 1)) == BUSY
    await response.discard()
    assert await refused(pair.eve, pair.ann, Follow(name, 0, pair.eve.record)) == BUSY
