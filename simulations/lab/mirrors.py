"""Where the upstream of a room is. That decides whether a zip may be read along while it arrives."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import trustme

from simulations.lab.machines import PORT, UPSTREAM_URL
from simulations.lab.netns import INSIDE, UPSTREAM

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

LOGIN: Final = "me:secret"


@dataclass(frozen=True, slots=True)
class Mirror:
    """An upstream at `url`. With a `certificate` it speaks https, and demands LOGIN; `environ` makes programs trust
    it."""

    name: str
    url: str
    certificate: Path | None = None
    environ: Mapping[str, str] = field(default_factory=dict)
    has_ranges: bool = True  # False: it answers a range request with the whole file


OUTSIDE: Final = Mirror("outside", UPSTREAM_URL)
MIRRORS: Final = ("outside", "inside", "no-ranges", "password")


def mirror_named(name: str, directory: Path) -> Mirror:
    """One of MIRRORS; the certificate of the one with a password goes to the directory."""
    if name == "outside":
        return OUTSIDE
    if name in ("inside", "no-ranges"):
        return Mirror(name, f"http://{INSIDE}:{PORT}", has_ranges=name == "inside")
    directory.mkdir(parents=True, exist_ok=True)
    authority, trusted, certificate = trustme.CA(), directory / "ca.pem", directory / "mirror.pem"
    authority.cert_pem.write_to_path(str(trusted))
    authority.issue_cert(UPSTREAM).private_key_and_cert_chain_pem.write_to_path(str(certificate))
    return Mirror(name, f"https://{LOGIN}@{UPSTREAM}:{PORT}", certificate, {"SSL_CERT_FILE": str(trusted)})
