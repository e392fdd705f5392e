"""Recover the codes of problems from a node that is too old to send them.

This is the only place that recognizes a problem by its wording. The phrases are those of released versions, so they
must not follow changes to the messages.
"""

from __future__ import annotations

from typing import Any, Final

from p2pmods.base.problems import Code

_MESH: Final = {
    "`mesh = false` is set": Code.TURNED_OFF,
    "has left the public swarm": Code.TURNED_OFF,
    "the checksum database is off": Code.TURNED_OFF,
    "the connection is metered": Code.METERED,
}
_UNREACHED: Final = {"different swarm": Code.OTHER_SECRET, "not in this swarm": Code.OTHER_SECRET}
_FAILING: Final = {
    "certificate has expired": Code.CERTIFICATE_DATES,
    "certificate is not yet valid": Code.CERTIFICATE_DATES,
    "certificate": Code.CERTIFICATE_UNTRUSTED,
}


def add_codes(response: Any) -> Any:
    """Fill in the missing `code` keys of a report on the node or its swarms, and return it."""
    if not isinstance(response, dict) or not isinstance(swarms := response.get("swarms", []), list):
        return response
    if isinstance(mesh := response.get("mesh"), dict) and "state" in mesh:
        _add_code(mesh, mesh["problem"] or mesh.get("reluctance") or "", _MESH)
    for swarm in (mesh, *swarms):
        for peer in swarm.get("unreached", []) if isinstance(swarm, dict) else ():
            _add_code(peer, peer["reason"], _UNREACHED)
    for host in response.get("health", {}).get("failing", []):
        _add_code(host, host["reason"], _FAILING)
    return response


def _add_code(item: dict[str, Any], text: str, phrases: dict[str, Code]) -> None:
    item.setdefault("code", next((code for phrase, code in phrases.items() if phrase in text), ""))
