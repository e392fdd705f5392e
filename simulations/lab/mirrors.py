"""The kinds of upstream in the lab. The kind determines whether a zip may be streamed to peers as it arrives."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import trustme

from simulations.lab.machines import PORT, UPSTREAM_URL
from simulations.lab.netns import INTERNAL_UPSTREAM, UPSTREAM

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

LOGIN: Final = "me:secret"


@dataclass(frozen=True, slots=True)
class Mirror:
    """An upstream at `url`.

    With a `certificate`, it uses HTTPS and requires LOGIN, and `environ` makes programs trust it.
    """

    name: str
    url: str
    certificate: Path | None = None
    environ: Mapping[str, str] = field(default_factory=dict)
    has_ranges: bool = True  # If false, it responds to a range request with the whole file.


PUBLIC_MIRROR: Final = Mirror("outside", UPSTREAM_URL)
MIRRORS: Final = ("outside", "inside", "no-ranges", "password")


def mirror_named(name: str, directory: Path) -> Mirror:
    """Return one of MIRRORS. The certificate of the one with a password is written to `directory`."""
    if name == "outside":
        return PUBLIC_MIRROR
    if name in ("inside", "no-ranges"):
        return Mirror(name, f"http://{INTERNAL_UPSTREAM}:{PORT}", has_ranges=name == "inside")
    directory.mkdir(parents=True, exist_ok=True)
    authority, trusted, certificate = trustme.CA(), directory / "ca.pem", directory / "mirror.pem"
    authority.cert_pem.write_to_path(str(trusted))
    authority.issue_cert(UPSTREAM).private_key_and_cert_chain_pem.write_to_path(str(certificate))
    return Mirror(name, f"https://{LOGIN}@{UPSTREAM}:{PORT}", certificate, {"SSL_CERT_FILE": str(trusted)})
