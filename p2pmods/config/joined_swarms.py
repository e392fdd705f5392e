"""The teams created or joined with `p2pmods swarm`: their file DATA/swarms.json, and the format of invites.

An invite is `NAME:CODE`. CODE is lowercase base32, so that neither a shell nor a chat program alters it. It encodes:

    4 bytes   checksum: a prefix of the SHA-256 of the name, a zero byte, and the fields below
    1 byte    format: 1, or 2 if the team has private path patterns
    32 bytes  the secret
    2 bytes   format 2 only: the length of the patterns, followed by the patterns in GOPRIVATE syntax
    1 byte    for each address: its length (6 or 18), followed by the IP address and a 2-byte port
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import ipaddress
import json
import re
import secrets
import unicodedata
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final

from p2pmods.config.data_directory import make_data_directory
from p2pmods.config.secret_files import write_private_json
from p2pmods.config.team_patterns import NO_PATTERNS, check_patterns, overbroad_pattern_error
from p2pmods.config.values import Address, SwarmSetting, parse_peers, parse_swarm
from p2pmods.errors import UserError
from p2pmods.suggested_commands import suggest
from p2pmods.system.files import open_for_reading

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from p2pmods.gomod.patterns import Patterns

FILE_NAME: Final = "swarms.json"
MAX_SWARMS: Final = 16  # Each team has its own port, sockets and tasks.
MAX_ADDRESSES: Final = 4  # peer addresses in an invite
MAX_FILE_SIZE: Final = 64 << 10  # bytes
MAX_INVITE_LENGTH: Final = 4096  # characters; an invite has about 250, plus 3 for every 2 characters of patterns
_FORMAT: Final = 1
_FORMAT_WITH_PATTERNS: Final = 2
_SECRET_SIZE: Final = 32  # bytes
_RANDOM_SIZE: Final = 24  # random bytes in a rotated secret; the remaining bytes link it to the previous one
_CHECKSUM_SIZE: Final = 4  # bytes
_ADDRESS_SIZES: Final = (6, 18)  # bytes in an IPv4 and an IPv6 address, including the port
_COMMAND_PREFIX: Final = re.compile(r".*\bswarm\s+join\s+", re.DOTALL)  # People often copy the whole command.
# Characters that pasting adds: spaces, quotes, email quoting, emphasis and final punctuation.
_PASTE_NOISE: Final = re.compile(r"""[\s"'`<>*_]|[.,;!?]+$""")
# Unicode categories of quotation marks and zero-width characters.
_IGNORED_CATEGORIES: Final = ("Cf", "Pi", "Pf", "Ps")
INVALID_INVITE_MESSAGE: Final = (
    "invalid invite: it is incomplete or mistyped\nhint: copy it again, from the team name to the end"
)


@dataclass(frozen=True, slots=True)
class PrivateSwarm:
    """A team that this node has created or joined.

    `peers` has up to MAX_ADDRESSES addresses of teammates. `patterns` match the private module paths that the
    teammates share with each other. The constructor raises ValueError for invalid values.
    """

    name: str
    secret: bytes = field(repr=False)
    peers: tuple[Address, ...] = ()
    patterns: Patterns = NO_PATTERNS

    def __post_init__(self) -> None:
        check_patterns(str(self.patterns))
        if parse_swarm(f"{self.name}:{self.secret.hex()}").secret is None or len(self.peers) > MAX_ADDRESSES:
            raise ValueError("not a private swarm, or too many addresses")

    @property
    def setting(self) -> SwarmSetting:
        """This team as a value of the `swarm` setting."""
        return SwarmSetting(self.name, self.secret)

    def to_json(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "secret": self.secret.hex(),
            "peers": list(map(str, self.peers)),
            "patterns": str(self.patterns),
        }

    @classmethod
    def from_json(cls, table: Any) -> PrivateSwarm:
        """Decode the output of `to_json`. Raises ValueError."""
        match table:
            case {"name": str(name), "secret": str(secret), "peers": list(peers)}:
                patterns = table.get("patterns", "")  # Earlier releases did not write this key.
                return cls(name, bytes.fromhex(secret), parse_peers(peers), check_patterns(patterns))
        raise ValueError("a team needs a name, a secret and peers")


def new_secret(old: bytes | None = None) -> bytes:
    """Return a random secret.

    If `old` is given, anyone who knows it can verify that the new secret is its successor. Nobody else learns
    anything from that link.
    """
    return (
        secrets.token_bytes(_SECRET_SIZE)
        if old is None
        else _successor_secret(old, secrets.token_bytes(_RANDOM_SIZE))
    )


def _successor_secret(old: bytes, random: bytes) -> bytes:
    return random + hmac.digest(old, b"p2pmods new secret" + random, hashlib.sha256)[: _SECRET_SIZE - _RANDOM_SIZE]


def format_invite(swarm: PrivateSwarm) -> str:
    """Return the invite `NAME:CODE` for a team. Its `peers` must be IP addresses."""
    body = bytes([_FORMAT]) + swarm.secret
    if swarm.patterns:
        text = str(swarm.patterns).encode()
        body = bytes([_FORMAT_WITH_PATTERNS]) + swarm.secret + len(text).to_bytes(2, "big") + text
    for peer in swarm.peers:
        packed = ipaddress.ip_address(peer.host).packed + peer.port.to_bytes(2, "big")
        body += bytes([len(packed)]) + packed
    code = base64.b32encode(_checksum(swarm.name, body) + body)
    return f"{swarm.name}:{code.decode().rstrip('=').lower()}"


def parse_invite(pasted: str) -> PrivateSwarm:
    """Parse a pasted invite, which may be quoted, split over several lines, or part of the whole command.

    `NAME:SECRET`, as in the `swarm` setting, is also accepted. Raises UserError.
    """
    if len(pasted) > MAX_INVITE_LENGTH:
        raise UserError(INVALID_INVITE_MESSAGE)
    visible = "".join(c for c in pasted if unicodedata.category(c) not in _IGNORED_CATEGORIES)
    text = _PASTE_NOISE.sub("", _COMMAND_PREFIX.sub("", visible).strip()).lower()
    name, _, code = text.partition(":")
    try:
        setting = parse_swarm(text)
    except ValueError:
        return _decode_invite(name, code)
    if setting.secret is None:
        raise UserError("the public swarm needs no invite: nodes join it by default")
    return PrivateSwarm(setting.name, setting.secret)


def _decode_invite(name: str, code: str) -> PrivateSwarm:
    try:
        data = base64.b32decode(code.upper() + "=" * (-len(code) % 8))
        body = data[_CHECKSUM_SIZE:]
        if not body or data[:_CHECKSUM_SIZE] != _checksum(name, body):
            raise UserError(INVALID_INVITE_MESSAGE)
        if body[0] not in (_FORMAT, _FORMAT_WITH_PATTERNS):
            raise UserError("cannot read the invite: it is from a newer version of p2pmods\nhint: upgrade p2pmods")
        secret, rest = body[1 : 1 + _SECRET_SIZE], body[1 + _SECRET_SIZE :]
        patterns = ""
        if body[0] == _FORMAT_WITH_PATTERNS:
            end = 2 + int.from_bytes(rest[:2], "big")
            if len(rest) < end:
                raise ValueError("truncated patterns")
            patterns, rest = rest[2:end].decode("ascii"), rest[end:]
        swarm = PrivateSwarm(name, secret, tuple(_decode_addresses(rest)), check_patterns(patterns))
    except ValueError as error:
        raise UserError(INVALID_INVITE_MESSAGE) from error
    for pattern in str(swarm.patterns).split(","):
        if (problem := overbroad_pattern_error(pattern)) is not None:
            cause = problem.partition("\nhint: ")[0]  # That hint is for the person who chose the pattern.
            raise UserError(
                f"cannot join the team: its private pattern {cause}\n"
                "hint: ask a teammate for an invite with narrower patterns"
            )
    return swarm


def _checksum(name: str, body: bytes) -> bytes:
    return hashlib.sha256(name.encode() + b"\0" + body).digest()[:_CHECKSUM_SIZE]


def _decode_addresses(data: bytes) -> Iterable[Address]:
    """Yield the addresses at the end of an invite. Raises ValueError."""
    while data:
        size, packed, data = data[0], data[1 : 1 + data[0]], data[1 + data[0] :]
        port = int.from_bytes(packed[-2:], "big")
        if size not in _ADDRESS_SIZES or len(packed) != size or port == 0:
            raise ValueError("invalid address")
        yield Address(str(ipaddress.ip_address(packed[:-2])), port)


def read_joined_swarms(data: Path) -> dict[str, PrivateSwarm]:
    """Return the teams in DATA/swarms.json by name, or none if it is missing. Raises UserError if it is corrupt."""
    path = data / FILE_NAME
    try:
        with open_for_reading(path) as file:
            raw = file.read(MAX_FILE_SIZE + 1)
    except (FileNotFoundError, NotADirectoryError):
        return {}
    except OSError as error:
        raise UserError(f"cannot read {path}: {error.strerror}") from error
    try:
        swarms = [PrivateSwarm.from_json(table) for table in json.loads(raw)["swarms"]]
        if len(swarms) > MAX_SWARMS:
            raise ValueError("too many teams")
        return {swarm.name: swarm for swarm in swarms}
    except (ValueError, KeyError, TypeError, RecursionError) as error:
        raise UserError(f"{path} is damaged\nhint: delete it, then join your teams again") from error


def write_joined_swarms(data: Path, swarms: Iterable[PrivateSwarm]) -> None:
    """Replace DATA/swarms.json, readable only by its owner. Raises UserError if that fails."""
    try:
        make_data_directory(data)
        write_private_json(data / FILE_NAME, {"swarms": [swarm.to_json() for swarm in swarms]})
    except OSError as error:
        raise UserError(f"cannot write {data / FILE_NAME}: {error.strerror or error}") from error


def with_joined_swarm(
    swarms: dict[str, PrivateSwarm], new: PrivateSwarm, setting: SwarmSetting
) -> dict[str, PrivateSwarm]:
    """Return `swarms` with `new` added.

    `new` replaces a team of the same name if it has the same secret or that secret's successor. If the secret is the
    same and `new` has no addresses, the old addresses are kept. `setting` is the node's `swarm` setting.

    Raises UserError if another team has that name, or if the node is already in MAX_SWARMS teams.
    """
    old = swarms.get(new.name)
    if old is None and new.name == setting.name:
        if new.secret == setting.secret:
            raise UserError(f"this node is already in team {new.name} through the `swarm` setting")
        raise UserError(
            f"cannot join team {new.name}: the `swarm` setting has a different team with that name\n"
            "hint: change that setting, or use another team name"
        )
    if old is not None and new.secret not in (old.secret, _successor_secret(old.secret, new.secret[:_RANDOM_SIZE])):
        raise UserError(
            f"cannot join team {new.name}: this node is in a different team with that name\n"
            f"hint: leave it first with `{suggest(f'swarm leave {new.name}')}`"
        )
    if old is None and len(swarms) >= MAX_SWARMS:
        raise UserError(
            f"cannot join team {new.name}: a node can be in at most {MAX_SWARMS} teams\n"
            f"hint: leave one first with `{suggest('swarm leave NAME')}`"
        )
    if old is not None and old.secret == new.secret and not new.peers:
        new = replace(new, peers=old.peers)
    return {**swarms, new.name: new}
