"""Send fabricated reports of conflicting manifests to a real node."""

from __future__ import annotations

import base64
import math
from contextlib import suppress
from typing import TYPE_CHECKING

from p2pmods.base.errors import PeerRefused
from p2pmods.protocol.identity.key import format_key, parse_key
from p2pmods.protocol.transfer.messages import ZIP, GetFile, ManifestConflict
from p2pmods.store.trust.manifest import Manifest, sign_manifest
from tests.polling import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.go.gomod.module import ModuleVersion
    from tests.world import Client


def signed(module: ModuleVersion, seed: int) -> bytes:
    """Return a manifest with fabricated hashes, signed by a fabricated key."""
    h1 = f"h1:{base64.b64encode(bytes([seed]) * 32).decode()}"
    return sign_manifest(Manifest(module, h1, h1), parse_key(format_key(bytes([seed]) * 32))).note


async def report_conflicts(eve: Client, ann: Client, modules: Iterable[ModuleVersion]) -> None:
    """Make Eve report to Ann that each of `modules` has been signed with two different contents."""
    mesh = eve.node.swarms.meshes()[-1]
    reports = [
        ManifestConflict(module.path, module.version, signed(module, 1), signed(module, 2)) for module in modules
    ]
    while True:
        link = mesh.links.table.find(ann.node_id)
        for report in reports:
            await mesh.links.notify(ann.node_id, report)
        with suppress(PeerRefused):  # The response to a later request on the same link shows that they arrived.
            await mesh.links.request(ann.node_id, GetFile("a.example/b", "v1.0.0", ZIP, 0), deadline=math.inf)
        # Notifications are not acknowledged. If both nodes dialed at once, those on the duplicate link may be lost.
        if mesh.links.table.find(ann.node_id) is link:
            return


async def wait_alarms(client: Client, count: int) -> list[str]:
    """Wait until the node has at least `count` alarms, and return their IDs."""

    async def alarm_ids() -> list[str]:
        alarms = (await client.status())["alarms"]
        return [alarm["id"] for alarm in alarms] if len(alarms) >= count else []

    return await wait_until(alarm_ids, interval=0.02)
