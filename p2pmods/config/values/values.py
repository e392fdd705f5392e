"""The value types of settings, and parsers for values from flags, environment variables and config.toml.

Each parser takes a raw value, which in TOML can also be a boolean, an integer or a list, and raises ValueError if it
is invalid. The caller adds the key and the allowed values to the message.
"""

from __future__ import annotations

import ipaddress
import os
import re
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

from p2pmods.base.suggested_commands import suggest
from p2pmods.base.util.addresses import join_host_port, parse_ip
from p2pmods.config.values.machine_labels import is_machine_name
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.config.values.tickets import Ticket

MAX_VALUE_LENGTH: Final = 64 << 10  # characters; a GOPROXY or pattern list typically has a few hundred
MAX_LIST_ITEMS: Final = 1000
DEFAULT_HOST: Final = "127.0.0.1"
DEFAULT_PORT: Final = 3070
PEER_PORT: Final = 3071  # default port for peer connections
TEAM_PORT: Final = 3072  # the port of the first team that a node has created or joined by command
MIN_UPLOAD_RATE: Final = 64e3  # bytes per second; a slower transfer counts as stalled
MIN_DISK_LIMIT: Final = 10**9  # bytes; fits two zips of the maximum size

# Reject only control characters. A directory name may have other unprintable characters, or not be UTF-8.
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_TRUE: Final = frozenset({"true", "on", "1", "yes"})
_FALSE: Final = frozenset({"false", "off", "0", "no"})
_WITH_PORT: Final = re.compile(r"(?:[^:]*|\[.*\]):[^:]*")  # HOST:PORT or [IPV6]:PORT
_HOST: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,251}[A-Za-z0-9])?")
_TOKEN: Final = re.compile(r"[A-Za-z0-9_-]{8,128}")
_RATE: Final = re.compile(
    r"([0-9]{1,6}(?:\.[0-9]{1,3})?) ?([kmgt]i?)(b|bit|(?<=i))(/s|ps)?", re.IGNORECASE | re.ASCII
)
_SIZE: Final = re.compile(r"([0-9]{1,10}(?:\.[0-9]{1,3})?) ?([kmgt]i?)(?:b|(?<=i))")
_SCALES: Final = {"k": 1e3, "m": 1e6, "g": 1e9, "t": 1e12, "ki": 2**10, "mi": 2**20, "gi": 2**30, "ti": 2**40}
_SHARE: Final = re.compile(r"([0-9]{1,3}(?:\.[0-9]{1,3})?) ?%")
MIN_PERCENT: Final = 1
_DAYS: Final = re.compile(r"([0-9]{1,3}) ?(?:(d)(?:ays?)?|w(?:eeks?)?)")
MAX_COOLDOWN_DAYS: Final = 365  # days
_NODE_ID: Final = re.compile(r"[a-z2-7]{52}")
SWARM_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_SWARM_SECRET: Final = re.compile(r"[0-9a-fA-F]{64}")


@dataclass(frozen=True, slots=True)
class Address:
    """A host and port.

    `host` is a name or an IP address without brackets, or empty for all interfaces. Port 0 means any free port.
    """

    host: str
    port: int

    def __str__(self) -> str:
        return join_host_port(self.host, self.port)

    @property
    def is_loopback(self) -> bool:
        """Whether only this machine can reach the address. The only host name that counts is `localhost`."""
        return is_loopback_host(self.host)


@dataclass(frozen=True, slots=True)
class UploadLimit:
    """The upload limit. `rate` is in bytes per second, or None; `is_automatic` adapts it to the network."""

    rate: float | None
    is_automatic: bool


@dataclass(frozen=True, slots=True)
class DiskLimit:
    """The store's maximum size: `size` bytes, and at most the fraction `share` of its file system.

    Either may be None for no limit.
    """

    size: int | None
    share: float | None

    def __post_init__(self) -> None:
        if self.size is not None and self.size <= 0:
            raise ValueError(f"invalid disk limit of {self.size} bytes")
        if self.share is not None and not 0 < self.share <= 1:
            raise ValueError(f"invalid share of the disk: {self.share}")

    def in_bytes(self, total: int | None) -> int | None:
        """Return the limit in bytes on a file system of `total` bytes (None if unknown), or None if unlimited."""
        share = None if self.share is None or total is None else int(total * self.share)
        return min((limit for limit in (self.size, share) if limit is not None), default=None)


AUTO_LIMIT: Final = DiskLimit(10 * 10**9, 0.1)
AUTO_SEED_LIMIT: Final = DiskLimit(100 * 10**9, 0.5)
NO_LIMIT: Final = DiskLimit(None, None)


@dataclass(frozen=True, slots=True)
class SwarmSetting:
    """The swarm to join: `public`, which has no secret, or a team with a name and a 32-byte secret.

    The other fields come from an invite, and are described in `PrivateSwarm`. They are not part of the swarm's
    identity, so `==` ignores them.
    """

    name: str
    secret: bytes | None
    peers: tuple[Address, ...] = field(default=(), compare=False)
    patterns: Patterns = field(default_factory=Patterns, compare=False)
    team_id: bytes = field(default=b"", compare=False)
    ticket: Ticket | None = field(default=None, compare=False)

    def __repr__(self) -> str:
        return f"SwarmSetting({self.name!r}, {'no secret' if self.secret is None else 'a secret'})"


PUBLIC_SWARM: Final = SwarmSetting("public", None)


def is_loopback_host(host: str) -> bool:
    """Return whether `host` is `localhost`, ::1 or in 127.0.0.0/8."""
    if host.lower() == "localhost":
        return True
    address = parse_ip(host)
    return address is not None and address.is_loopback


def parse_text(raw: object) -> str:
    """Parse a string that has no control characters."""
    if not isinstance(raw, str):
        raise ValueError("not a string")  # noqa: TRY004  # All parsers raise ValueError.
    if len(raw) > MAX_VALUE_LENGTH:
        raise ValueError("too long")
    if _CONTROL.search(raw):
        raise ValueError("contains a control character")
    return raw


def parse_bool(raw: object) -> bool:
    """Parse true/false, on/off, 1/0 or yes/no in any case, or a TOML boolean or integer."""
    if isinstance(raw, bool):
        return raw
    text = str(raw).lower() if isinstance(raw, (int, str)) else ""
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise ValueError("not a boolean")


def parse_bool_or_auto(raw: object) -> bool | None:
    """Parse a boolean, or return None for `auto`."""
    return None if isinstance(raw, str) and raw.lower() == "auto" else parse_bool(raw)


class Replicate(StrEnum):
    """Whose projects a node keeps."""

    TEAM = "team"
    OWN = "own"
    OFF = "off"


def parse_replicate(raw: object) -> Replicate | None:
    """Parse the `replicate` setting, or return None for `auto`."""
    text = parse_text(raw).lower()
    if text not in ("auto", *Replicate):
        raise ValueError("unknown value")
    return None if text == "auto" else Replicate(text)


def parse_list(raw: object) -> tuple[str, ...]:
    """Parse a TOML array of strings or a comma-separated string. Empty elements are dropped."""
    if isinstance(raw, str):
        raw = raw.split(",")
    if not isinstance(raw, (list, tuple)):
        raise ValueError("not a list")  # noqa: TRY004
    if len(raw) > MAX_LIST_ITEMS:
        raise ValueError(f"more than {MAX_LIST_ITEMS} elements")
    return tuple(item for item in (parse_text(element).strip() for element in raw) if item)


def parse_patterns_text(raw: object) -> str:
    """Return the text of a pattern list, with newlines replaced by spaces. A TOML array is joined with commas."""
    if isinstance(raw, (list, tuple)):
        return ",".join(map(parse_patterns_text, raw))
    return parse_text(" ".join(raw.split()) if isinstance(raw, str) else raw)


def parse_port(text: str) -> int:
    """Parse a port from 0 to 65535, written in ASCII digits."""
    if not (text.isascii() and text.isdigit() and int(text[:6]) <= 65535 and len(text) <= 5):
        raise ValueError(f"invalid port {text!r}")
    return int(text)


def parse_address(raw: object, *, any_host: bool = False) -> Address:
    """Parse `HOST:PORT` or `[IPV6]:PORT`. The host may be empty only if `any_host` is true."""
    text = parse_text(raw)
    host, colon, port = text.rpartition(":")
    if not colon:
        raise ValueError("missing port")
    if host.startswith("[") and host.endswith("]"):
        host = str(ipaddress.IPv6Address(host[1:-1]))
    elif not (host == "" and any_host) and not _HOST.fullmatch(host):
        raise ValueError(f"invalid host {host!r}")
    return Address(host, parse_port(port))


def parse_any_address(raw: object) -> Address:
    """Parse an address to listen on, where `:PORT` means all interfaces."""
    return parse_address(raw, any_host=True)


def parse_peer(text: str) -> Address:
    """Parse `HOST:PORT`, or just a host, which implies the default peer port."""
    if "//" in text:
        raise ValueError("expected a peer address, not a URL")
    if ":" not in text or text.endswith("]"):
        return parse_address(f"{text}:{PEER_PORT}")
    try:
        return Address(str(ipaddress.IPv6Address(text)), PEER_PORT)
    except ValueError:
        return parse_address(text)


def parse_teammates(texts: Sequence[str], own_port: int) -> list[Address]:
    """Parse addresses of team members. A host without a port may be a server, another member or this machine."""
    with_port = [text for text in texts if _WITH_PORT.fullmatch(text.strip())]
    hosts = [peer.host for peer in parse_peers([text for text in texts if text not in with_port])]
    ports = dict.fromkeys((PEER_PORT, TEAM_PORT, own_port))
    return [*parse_peers(with_port), *(Address(host, port) for port in ports for host in hosts)]


def parse_peers(raw: object) -> tuple[Address, ...]:
    """Parse a list of peer addresses. Port 0 is not allowed."""
    peers = tuple(parse_peer(item) for item in parse_list(raw))
    for peer in peers:
        if peer.port == 0:
            raise ValueError(f"{peer}: the port must not be 0")
    return peers


def parse_hosts(raw: object) -> tuple[str, ...]:
    """Parse a list of host names without ports, and convert them to lowercase."""
    hosts = parse_list(raw)
    for host in hosts:
        if not _HOST.fullmatch(host):
            raise ValueError(f"invalid host name {host!r}")
    return tuple(host.lower() for host in hosts)


def parse_variable_names(raw: object) -> tuple[str, ...]:
    """Parse a list of names of environment variables. Windows ignores their case, and reports them in upper case."""
    names = parse_list(raw)
    if not all(name.isascii() and name.isidentifier() for name in names):
        raise ValueError("not the name of a variable")
    return tuple(name.upper() if os.name == "nt" else name for name in names)


def parse_token(raw: object) -> str:
    """Parse a token of letters, digits, `-` and `_`, which is safe and unambiguous in a URL path."""
    text = parse_text(raw).strip()
    if not _TOKEN.fullmatch(text) or text == "cached-only":
        raise ValueError("unrecognized format")
    return text


def parse_swarm(raw: object) -> SwarmSetting:
    """Parse `public` or `NAME:SECRET`."""
    text = parse_text(raw)
    name, colon, secret = text.partition(":")
    if text == "public":
        return PUBLIC_SWARM
    if not colon or name == "public" or not _SWARM_SECRET.fullmatch(secret):
        raise ValueError("unrecognized format")
    if not SWARM_NAME.fullmatch(name):
        raise ValueError("a team name must be at most 63 lowercase letters, digits or hyphens")
    return SwarmSetting(name, bytes.fromhex(secret))


def parse_signers(raw: object) -> tuple[str, ...]:
    """Parse a list of node IDs, dropping duplicates."""
    nodes = tuple(dict.fromkeys(node.lower() for node in parse_list(raw)))
    for node in nodes:
        if not _NODE_ID.fullmatch(node):
            raise ValueError(f"{node!r} is not a full node ID")
    return nodes


def parse_need(raw: object) -> int:
    """Parse the number of required signatures."""
    text = str(raw).strip()
    if isinstance(raw, bool) or not re.fullmatch(r"[1-9][0-9]{0,3}", text):
        raise ValueError("not a number in the allowed range")
    return int(text)


def parse_name(raw: object) -> str | None:
    """Parse a machine name. Return None for `auto` (the host name), and "" for `off` or TOML's `false`."""
    text = "off" if raw is False else parse_text(raw).strip()
    if text.lower() in ("auto", "off"):
        return None if text.lower() == "auto" else ""
    if not is_machine_name(text):
        raise ValueError("unrecognized format")
    return text


def parse_upload_limit(raw: object) -> UploadLimit:
    """Parse `auto`, `off` (or TOML's `false`), or a rate per second in bits (`50Mb`) or bytes (`6MB`, `6Mi`)."""
    text = "off" if raw is False else parse_text(raw).strip()
    if text.lower() in ("auto", "off"):
        return UploadLimit(None, is_automatic=text.lower() == "auto")
    match = _RATE.fullmatch(text)
    if match is None:
        raise ValueError("unrecognized format")
    amount = float(match[1]) * _SCALES[match[2].lower()]
    rate = amount / 8 if _means_bits(match) else amount
    # Earlier releases read every `b` as bytes. A value that they accepted is raised to the minimum, not rejected.
    if (amount if len(match[3]) <= 1 else rate) < MIN_UPLOAD_RATE:
        raise ValueError(
            f"below the minimum of 64 kB/s\nhint: use a higher rate, or stop uploads with `{suggest('pause')}`"
        )
    return UploadLimit(max(rate, MIN_UPLOAD_RATE), is_automatic=False)


def _means_bits(rate: re.Match[str]) -> bool:
    """Return whether a rate is in bits, as `Mbit`, `Mb` and `mbps` are. `MB` and the ambiguous `mb` are bytes."""
    _, prefix, unit, per_second = rate.groups()
    return unit.lower() == "bit" or (unit == "b" and (prefix[0].isupper() or per_second == "ps"))


def unit_warning(text: str, *, is_rate: bool) -> str | None:
    """Return a warning if a valid rate or size may not mean what its author intended, and None otherwise."""
    if not is_rate:
        size = re.fullmatch(r"([0-9.]+) ?([KMGT]i?)b", text)
        return size and f"is read as bytes, not bits\nhint: write {size[1]}{size[2]}B to confirm this"
    match = _RATE.fullmatch(text)
    if match is None:
        return None
    number, prefix, unit, per_second = match.groups()
    if _means_bits(match):
        is_raised = float(number) * _SCALES[prefix.lower()] / 8 < MIN_UPLOAD_RATE
        return "is below the minimum, so 512kbit applies\nhint: write 512kbit or more" if is_raised else None
    if unit == "b" or per_second == "PS":
        scaled = number + prefix.capitalize()
        return (
            f"is ambiguous and is read as bytes per second\nhint: write {scaled}B for bytes or {scaled}bit for bits"
        )
    return None


def parse_size(raw: object) -> int:
    """Parse a size such as `500GB`, `1.5TB`, `15GiB` or `15Gi`, and return it in bytes."""
    match = _SIZE.fullmatch(parse_text(raw).strip().lower())
    if match is None:
        raise ValueError("unrecognized format")
    size = int(float(match[1]) * _SCALES[match[2]])
    if size < MIN_DISK_LIMIT:
        raise ValueError("below the minimum of 1GB")
    return size


def parse_disk_limit(raw: object) -> DiskLimit:
    """Parse `auto`, `off` (or TOML's `false`), a size (`20GB`) or a share of the file system (`10%`)."""
    text = "off" if raw is False else parse_text(raw).strip().lower()
    if text == "auto":
        return AUTO_LIMIT
    if text == "off":
        return NO_LIMIT
    match = _SHARE.fullmatch(text)
    if match is None:
        return DiskLimit(parse_size(text), None)
    percent = float(match[1])
    if not MIN_PERCENT <= percent <= 100:
        raise ValueError(f"the percentage must be between {MIN_PERCENT} and 100")
    return DiskLimit(None, percent / 100)


def parse_cooldown(raw: object) -> int:
    """Parse a duration such as `7d`, `7 days` or `2w` into days. `off`, `0` and TOML's `false` give 0."""
    text = "off" if raw == 0 else parse_text(raw).strip().lower()
    if text in ("off", "0"):
        return 0
    match = _DAYS.fullmatch(text)
    if match is None:
        raise ValueError("not a number of days or weeks")
    days = int(match[1]) * (1 if match[2] else 7)
    if days > MAX_COOLDOWN_DAYS:
        raise ValueError(f"longer than {MAX_COOLDOWN_DAYS} days")
    return days


def parse_path(raw: object) -> Path:
    """Parse a path and make it absolute, expanding `~` and resolving it against the current directory."""
    text = parse_text(raw)
    if not text:
        raise ValueError("empty path")
    try:
        return Path(text).expanduser().absolute()
    except RuntimeError as error:
        raise ValueError(str(error)) from error


def parse_path_or_off(raw: object) -> Path | None:
    """Parse a path, or return None for `off` or TOML's `false`."""
    if raw is False or raw == "off":
        return None
    return parse_path(raw)


def parse_path_or_stdout(raw: object) -> Path | Literal["-"] | None:
    """Parse a path or `off`, or return `-`, which means standard output."""
    return "-" if raw == "-" else parse_path_or_off(raw)
