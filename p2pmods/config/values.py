"""Value types of settings, and parsers for what a person writes in a flag, a variable or config.toml.

Each parser takes a raw value (TOML has booleans, integers and lists too) and raises ValueError; the caller adds the
key and the allowed values to the error.
"""

from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from p2pmods.config.machine_names import is_machine_name
from p2pmods.hints import hint

MAX_VALUE: Final = 64 << 10  # characters; a GOPROXY list or a pattern list is some hundred
MAX_LIST: Final = 1000
DEFAULT_HOST: Final = "127.0.0.1"
DEFAULT_PORT: Final = 3070
PEER_PORT: Final = 3071  # where nodes listen for each other; the Go API has 3070
MIN_RATE: Final = 64e3  # bytes a second: below this floor a transfer counts as broken
MIN_SIZE: Final = 10**9  # bytes: two of the largest zips

# Only control characters: the name of a directory may have other unprintable ones, or not be UTF-8.
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_TRUE: Final = frozenset({"true", "on", "1", "yes"})
_FALSE: Final = frozenset({"false", "off", "0", "no"})
_HOST: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,251}[A-Za-z0-9])?")
_TOKEN: Final = re.compile(r"[A-Za-z0-9_-]{8,128}")
_RATE: Final = re.compile(r"([0-9]{1,6}(?:\.[0-9]{1,3})?) ?([kmg])(b|bit)(/s|ps)?", re.IGNORECASE | re.ASCII)
_SCALES: Final = {"k": 1e3, "m": 1e6, "g": 1e9}
_SIZE: Final = re.compile(r"([0-9]{1,6}(?:\.[0-9]{1,3})?) ?([mgt])b")
_SIZES: Final = {"m": 1e6, "g": 1e9, "t": 1e12}
_SHARE: Final = re.compile(r"([0-9]{1,3}(?:\.[0-9]{1,3})?) ?%")
MIN_PERCENT: Final = 1
_DAYS: Final = re.compile(r"([0-9]{1,3}) ?(?:(d)(?:ays?)?|w(?:eeks?)?)")
MAX_COOLDOWN: Final = 365  # days
_NODE_ID: Final = re.compile(r"[a-z2-7]{52}")
_SWARM_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_SWARM_SECRET: Final = re.compile(r"[0-9a-fA-F]{64}")


@dataclass(frozen=True, slots=True)
class Address:
    """A host (name or IP address, no brackets; empty for all interfaces) and a port, 0 for a free one."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """Whether only this machine can reach it; a name counts only when it is `localhost`."""
        return is_loopback_host(self.host)


@dataclass(frozen=True, slots=True)
class UploadLimit:
    """The upload limit in bytes a second; None without one. `is_automatic`: adapted to the network."""

    rate: float | None
    is_automatic: bool


@dataclass(frozen=True, slots=True)
class DiskLimit:
    """The store's largest size: `size` bytes, and at most `share` (0 to 1) of its file system. None: no limit."""

    size: int | None
    share: float | None

    def __post_init__(self) -> None:
        if self.size is not None and self.size <= 0:
            raise ValueError(f"invalid disk limit of {self.size} bytes")
        if self.share is not None and not 0 < self.share <= 1:
            raise ValueError(f"invalid share of the disk: {self.share}")

    def of(self, total: int | None) -> int | None:
        """The limit in bytes on a file system of `total` bytes (None if unknown); None without a limit."""
        share = None if self.share is None or total is None else int(total * self.share)
        return min((limit for limit in (self.size, share) if limit is not None), default=None)


AUTO_LIMIT: Final = DiskLimit(10 * 10**9, 0.1)
AUTO_SEED_LIMIT: Final = DiskLimit(100 * 10**9, 0.5)  # for a seed
NO_LIMIT: Final = DiskLimit(None, None)


@dataclass(frozen=True, slots=True)
class SwarmSetting:
    """Which swarm to join: `public` (no secret), or a private one by name and 32-byte secret."""

    name: str
    secret: bytes | None

    def __repr__(self) -> str:
        return f"SwarmSetting({self.name!r}, {'no secret' if self.secret is None else 'a secret'})"


def is_loopback_host(host: str) -> bool:
    """`localhost`, 127.0.0.0/8 and ::1."""
    if host.lower() == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def parse_text(raw: object) -> str:
    """A string without control characters."""
    if not isinstance(raw, str):
        raise ValueError("not a string")  # noqa: TRY004 - every parser here says ValueError
    if len(raw) > MAX_VALUE:
        raise ValueError("too long")
    if _CONTROL.search(raw):
        raise ValueError("contains a control character")
    return raw


def parse_bool(raw: object) -> bool:
    """true/false, on/off, 1/0, yes/no in any case, and TOML's own booleans and 1/0."""
    if isinstance(raw, bool):
        return raw
    text = str(raw).lower() if isinstance(raw, (int, str)) else ""
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise ValueError("not a boolean")


def parse_bool_or_auto(raw: object) -> bool | None:
    """None for `auto`."""
    return None if isinstance(raw, str) and raw.lower() == "auto" else parse_bool(raw)


def parse_list(raw: object) -> tuple[str, ...]:
    """A TOML array of strings, or one string with commas; empty elements are dropped."""
    if isinstance(raw, str):
        raw = raw.split(",")
    if not isinstance(raw, (list, tuple)):
        raise ValueError("not a list")  # noqa: TRY004
    if len(raw) > MAX_LIST:
        raise ValueError(f"more than {MAX_LIST} elements")
    return tuple(item for item in (parse_text(one).strip() for one in raw) if item)


def parse_patterns_text(raw: object) -> str:
    """The text of a pattern list, with newlines replaced by spaces; a TOML array is joined."""
    if isinstance(raw, (list, tuple)):
        return ",".join(map(parse_patterns_text, raw))
    return parse_text(" ".join(raw.split()) if isinstance(raw, str) else raw)


def parse_port(text: str) -> int:
    """0 to 65535, plain ASCII digits."""
    if not (text.isascii() and text.isdigit() and int(text[:6]) <= 65535 and len(text) <= 5):
        raise ValueError(f"invalid port {text!r}")
    return int(text)


def parse_address(raw: object, *, any_host: bool = False) -> Address:
    """`HOST:PORT` or `[IPV6]:PORT`; an empty host only where `any_host` gives it a meaning."""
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
    """An address to listen on; `:PORT` means all interfaces."""
    return parse_address(raw, any_host=True)


def parse_peer(text: str) -> Address:
    """`HOST:PORT`, or a host alone for the default port of nodes."""
    if "//" in text:
        raise ValueError("expected a peer address, not a URL")
    if ":" not in text or text.endswith("]"):
        return parse_address(f"{text}:{PEER_PORT}")
    try:
        return Address(str(ipaddress.IPv6Address(text)), PEER_PORT)
    except ValueError:
        return parse_address(text)


def parse_peers(raw: object) -> tuple[Address, ...]:
    """Addresses of other nodes; port 0 is none."""
    peers = tuple(parse_peer(item) for item in parse_list(raw))
    for peer in peers:
        if peer.port == 0:
            raise ValueError(f"{peer}: the port must not be 0")
    return peers


def parse_hosts(raw: object) -> tuple[str, ...]:
    """Host names without ports, lower-cased."""
    hosts = parse_list(raw)
    for host in hosts:
        if not _HOST.fullmatch(host):
            raise ValueError(f"invalid host name {host!r}")
    return tuple(host.lower() for host in hosts)


def parse_token(raw: object) -> str:
    """A token of letters, digits, `-` and `_`, which is safe and unambiguous in a URL path."""
    text = parse_text(raw)
    if not _TOKEN.fullmatch(text) or text == "cached-only":
        raise ValueError("unrecognized format")
    return text


def parse_swarm(raw: object) -> SwarmSetting:
    """`public`, or `NAME:SECRET`."""
    text = parse_text(raw)
    name, colon, secret = text.partition(":")
    if text == "public":
        return SwarmSetting("public", None)
    if not colon or name == "public" or not _SWARM_SECRET.fullmatch(secret):
        raise ValueError("unrecognized format")
    if not _SWARM_NAME.fullmatch(name):
        raise ValueError("a team name must be at most 63 lowercase letters, digits or hyphens")
    return SwarmSetting(name, bytes.fromhex(secret))


def parse_signers(raw: object) -> tuple[str, ...]:
    """Node ids, each once."""
    nodes = tuple(dict.fromkeys(node.lower() for node in parse_list(raw)))
    for node in nodes:
        if not _NODE_ID.fullmatch(node):
            raise ValueError(f"{node!r} is not a full node ID")
    return nodes


def parse_need(raw: object) -> int:
    """A number of nodes."""
    text = str(raw).strip()
    if isinstance(raw, bool) or not re.fullmatch(r"[1-9][0-9]{0,3}", text):
        raise ValueError("not a number in the allowed range")
    return int(text)


def parse_name(raw: object) -> str | None:
    """A machine's name; None for `auto`, the host name, and "" for `off` (TOML: also `false`), none."""
    text = "off" if raw is False else parse_text(raw).strip()
    if text.lower() in ("auto", "off"):
        return None if text.lower() == "auto" else ""
    if not is_machine_name(text):
        raise ValueError("unrecognized format")
    return text


def parse_upload_limit(raw: object) -> UploadLimit:
    """`auto`, `off` (TOML: also `false`), or a number with a unit: bits (`50Mb`) or bytes (`6MB`) a second."""
    text = "off" if raw is False else parse_text(raw).strip()
    if text.lower() in ("auto", "off"):
        return UploadLimit(None, is_automatic=text.lower() == "auto")
    found = _RATE.fullmatch(text)
    if found is None:
        raise ValueError("unrecognized format")
    amount = float(found[1]) * _SCALES[found[2].lower()]
    rate = amount / 8 if _means_bits(found) else amount
    # Earlier versions read every `b` as bytes. A value that they accepted is raised to the minimum, not refused.
    if (amount if len(found[3]) == 1 else rate) < MIN_RATE:
        raise ValueError(
            f"below the minimum of 64 kB/s\nhint: use a higher rate, or stop uploads with `{hint('pause')}`"
        )
    return UploadLimit(max(rate, MIN_RATE), is_automatic=False)


def _means_bits(rate: re.Match[str]) -> bool:
    """`Mbit`, `Mb` and `mbps` are bits. `MB` is bytes, and so is `mb`, whose case says nothing."""
    _, prefix, unit, per_second = rate.groups()
    return unit.lower() == "bit" or (unit == "b" and (prefix.isupper() or per_second == "ps"))


def unit_warning(text: str, *, is_rate: bool) -> str | None:
    """Return a warning if a valid rate or size may not mean what its author intended, and None otherwise."""
    if not is_rate:
        size = re.fullmatch(r"([0-9.]+) ?([MGT])b", text)
        return size and f"is read as bytes, not bits\nhint: write {size[1]}{size[2]}B to confirm this"
    found = _RATE.fullmatch(text)
    if found is None:
        return None
    number, prefix, unit, per_second = found.groups()
    if _means_bits(found):
        is_raised = float(number) * _SCALES[prefix.lower()] / 8 < MIN_RATE
        return "is below the minimum, so 512kbit applies\nhint: write 512kbit or more" if is_raised else None
    if unit == "b" or per_second == "PS":
        scaled = number + prefix.upper()
        return (
            f"is ambiguous and is read as bytes per second\nhint: write {scaled}B for bytes or {scaled}bit for bits"
        )
    return None


def parse_size(raw: object) -> int:
    """Bytes, of a number with a unit: `500GB`, `1.5TB`."""
    found = _SIZE.fullmatch(parse_text(raw).strip().lower())
    if found is None:
        raise ValueError("unrecognized format")
    size = int(float(found[1]) * _SIZES[found[2]])
    if size < MIN_SIZE:
        raise ValueError("below the minimum of 1GB")
    return size


def parse_disk_limit(raw: object) -> DiskLimit:
    """`auto`, `off` (TOML: also `false`), a size (`20GB`), or a share of the file system (`10%`)."""
    text = "off" if raw is False else parse_text(raw).strip().lower()
    if text == "auto":
        return AUTO_LIMIT
    if text == "off":
        return NO_LIMIT
    found = _SHARE.fullmatch(text)
    if found is None:
        return DiskLimit(parse_size(text), None)
    percent = float(found[1])
    if not MIN_PERCENT <= percent <= 100:
        raise ValueError(f"the percentage must be between {MIN_PERCENT} and 100")
    return DiskLimit(None, percent / 100)


def parse_cooldown(raw: object) -> int:
    """Days: `7d`, `7 days`, `2w`; 0 for `off` (TOML: also `false`) and `0`."""
    text = "off" if raw == 0 else parse_text(raw).strip().lower()
    if text in ("off", "0"):
        return 0
    found = _DAYS.fullmatch(text)
    if found is None:
        raise ValueError("not a number of days or weeks")
    days = int(found[1]) * (1 if found[2] else 7)
    if days > MAX_COOLDOWN:
        raise ValueError(f"longer than {MAX_COOLDOWN} days")
    return days


def parse_path(raw: object) -> Path:
    """An absolute path; `~` is the home directory, and relative paths start at the current directory."""
    text = parse_text(raw)
    if not text:
        raise ValueError("empty path")
    try:
        return Path(text).expanduser().absolute()
    except RuntimeError as error:
        raise ValueError(str(error)) from error


def parse_path_or_off(raw: object) -> Path | None:
    """A path, or None for `off` (TOML: also `false`)."""
    if raw is False or raw == "off":
        return None
    return parse_path(raw)
