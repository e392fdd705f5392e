"""The swarms that a node is a member of, their file DATA/swarms.json, and the format of invites.

An invite is `NAME:CODE`. CODE is lowercase base32, so that neither a shell nor a chat program alters it. It encodes:

    4 bytes   checksum: a prefix of the SHA-256 of the name, a zero byte, and the fields below
    1 byte    format: 1, or 2 if the team has private path patterns, or 3 if it has an administrator
    32 bytes  the secret, or in format 3 a ticket instead (see `tickets.py`)
    2 bytes   not in format 1: the length of the patterns, followed by the patterns in GOPRIVATE syntax
    1 byte    for each address: its length (6 or 18), followed by the IP address and a 2-byte port; in format 3, the
              length of a host name and its port plus 128 is possible too
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import ipaddress
import re
import secrets
import unicodedata
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final, Protocol

from p2pmods.base.errors import UserError
from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.config.state.data_directory import make_data_directory
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.nearby import Nearby
from p2pmods.config.state.secret_files import write_private_json
from p2pmods.config.values.team_patterns import NO_PATTERNS, check_patterns, overbroad_pattern_error
from p2pmods.config.values.tickets import Ticket
from p2pmods.config.values.values import (
    PUBLIC_SWARM,
    SWARM_NAME,
    Address,
    SwarmSetting,
    parse_hosts,
    parse_peers,
    parse_swarm,
    parse_text,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping
    from pathlib import Path

    from p2pmods.go.gomod.patterns import Patterns

FILE_NAME: Final = DeclaredFile.SWARMS.file_name
TEAM_DIRECTORY: Final = DeclaredFile.ROSTER.top_name  # It has the files of each team, as KIND-NAME.json.
MAX_SWARMS: Final = 16  # Each team has its own port, sockets and tasks.
MAX_ADDRESSES: Final = 4  # peer addresses in an invite
MAX_TICKET_ADDRESSES: Final = 8  # Any member redeems a ticket, so it lists several.
MAX_HOST_LENGTH: Final = 125  # characters of a host name in a ticket
MAX_FILE_SIZE: Final = DeclaredFile.SWARMS.limit
MAX_INVITE_LENGTH: Final = 6000  # characters; an invite has up to 500, plus 3 for every 2 characters of patterns
MAX_REPLACED_SECRETS: Final = 64  # former secrets of the team in the `swarm` setting that the node recognizes
_FORMAT: Final = 1
_FORMAT_WITH_PATTERNS: Final = 2
_FORMAT_WITH_TICKET: Final = 3
_HOST_NAME: Final = 0x80  # added to the length of an address that is a host name
_SECRET_SIZE: Final = 32  # bytes
_RANDOM_SIZE: Final = 24  # random bytes in a rotated secret; the remaining bytes link it to the previous one
_CHECKSUM_SIZE: Final = 4  # bytes
_ADDRESS_SIZES: Final = (6, 18)  # bytes in an IPv4 and an IPv6 address, including the port
# People often copy the whole command.
_COMMAND_PREFIX: Final = re.compile(r".*\b(?:swarm|p2pmods(?:\.exe)?)\s+join\s+", re.DOTALL)
# Characters that pasting adds: spaces, quotes, email quoting, emphasis and final punctuation.
_PASTE_NOISE: Final = re.compile(r"""[\s"'`<>*_]|[.,;!?]+$""")
# A team's name, and the words after its colon. The last of them may be the name in the next invite.
_POSSIBLE_INVITE: Final = re.compile(r"""([a-z0-9][a-z0-9-]{0,62}):(?=([a-z0-9\s"'`<>*_]+))""")
_HEX_SECRET: Final = re.compile(r"[0-9a-f]{64}(?![a-z0-9])")
_DIGEST_NAMES: Final = ("sha256", "sha-256")  # A digest has the same form as `NAME:SECRET`.
_INSIDE_WORD: Final = re.compile(r"(?<=[^\W_])|(?<=[^\W_][._-])")
_WRAPPED_HYPHEN: Final = re.compile(r"(?<=[a-z0-9])-\r?\n[> ]*")  # A line may break at a hyphen in a team's name.
_MAX_INVITE_PIECES: Final = 128  # lines that an invite within a message may be split into
# Unicode categories of zero-width characters, quotation marks and brackets.
_IGNORED_CATEGORIES: Final = ("Cf", "Pi", "Pf", "Ps", "Pe")
INVALID_INVITE_MESSAGE: Final = (
    "invalid invite: it is incomplete or mistyped\nhint: copy it again, from the team name to the end"
)


@dataclass(frozen=True, slots=True)
class PrivateSwarm:
    """A team that this node has created or joined.

    `peers` has up to MAX_ADDRESSES addresses of teammates. `patterns` match the private module paths that the
    teammates share with each other. If the user has declined to share them, they are in `withheld` instead: they are
    still private and still part of an invite, but this machine neither serves nor requests them. A release that does
    not know `withheld` therefore shares nothing either. `replicates` means that the user has agreed to keep the
    team's projects. The constructor raises ValueError for invalid values.

    A team with an administrator has a `team_id`, the public half of its root key. Except on the machine that created
    it, it also has the `ticket` with which this node joined. Its `patterns` are those that the user has accepted, and
    are shared only while the team's policy lists them too.
    """

    name: str
    secret: bytes = field(repr=False)
    peers: tuple[Address, ...] = ()
    patterns: Patterns = NO_PATTERNS
    withheld: Patterns = NO_PATTERNS
    replicates: bool = False
    team_id: bytes = b""
    ticket: Ticket | None = None

    def __post_init__(self) -> None:
        check_patterns(str(self.all_patterns))
        if self.patterns and self.withheld:
            raise ValueError("patterns are either shared or withheld")
        if parse_swarm(f"{self.name}:{self.secret.hex()}").secret is None or len(self.peers) > self.max_peers:
            raise ValueError("not a private swarm, or too many addresses")
        if len(self.team_id) not in (0, _SECRET_SIZE) or (self.ticket and self.ticket.team_id != self.team_id):
            raise ValueError("invalid team ID")

    @property
    def max_peers(self) -> int:
        return MAX_TICKET_ADDRESSES if self.team_id else MAX_ADDRESSES

    @property
    def is_ci_job(self) -> bool:
        """Whether this node uses the team with a CI value, and so is not a member."""
        return self.ticket is not None and bool(self.ticket.label)

    def may_become(self, other: PrivateSwarm) -> bool:
        """Return whether `other` is this team, with the same secret or with one that may replace it."""
        if self.team_id or other.team_id:
            return self.team_id == other.team_id
        return self.secret == other.secret or is_successor(self.secret, other.secret)

    @property
    def setting(self) -> SwarmSetting:
        """This team as a value of the `swarm` setting."""
        return SwarmSetting(self.name, self.secret, team_id=self.team_id)

    @property
    def all_patterns(self) -> Patterns:
        """The team's private patterns, whether or not this machine shares them."""
        return self.patterns or self.withheld

    def with_patterns(self, patterns: Patterns, *, is_shared: bool) -> PrivateSwarm:
        """Return the team with these private patterns, which this machine shares or withholds."""
        shared, withheld = (patterns, NO_PATTERNS) if is_shared else (NO_PATTERNS, patterns)
        return replace(self, patterns=shared, withheld=withheld)

    def to_json(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "secret": self.secret.hex(),
            "peers": list(map(str, self.peers)),
            "patterns": str(self.patterns),
            **({"withheld": str(self.withheld)} if self.withheld else {}),
            **({"replicates": True} if self.replicates else {}),
            **({"id": self.team_id.hex()} if self.team_id else {}),
            **({"ticket": self.ticket.pack().hex()} if self.ticket else {}),
        }

    @classmethod
    def from_json(cls, table: Any) -> PrivateSwarm:
        """Decode the output of `to_json`. Raises ValueError."""
        match table:
            case {"name": str(name), "secret": str(secret), "peers": list(peers)}:
                # Earlier releases did not write these keys.
                patterns, withheld = (check_patterns(table.get(key, "")) for key in ("patterns", "withheld"))
                team_id, packed = (bytes.fromhex(str(table.get(key, ""))) for key in ("id", "ticket"))
                later = table.get("replicates") is True, team_id, Ticket.unpack(packed)[0] if packed else None
                return cls(name, bytes.fromhex(secret), parse_peers(peers), patterns, withheld, *later)
        raise ValueError("a team needs a name, a secret and peers")


def no_administrator_error(name: str) -> UserError:
    return UserError(
        f"team {name} has no administrator, because it was not made by `p2pmods team create`",
        hint=f"run `{suggest('team create NEW_NAME')}`, let everyone join that team, and then leave this one",
    )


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


def is_successor(old: bytes, new: bytes) -> bool:
    """Return whether `new` came from `new_secret(old)`."""
    return hmac.compare_digest(new, _successor_secret(old, new[:_RANDOM_SIZE]))


def _successor_secret(old: bytes, random: bytes) -> bytes:
    return random + hmac.digest(old, b"p2pmods new secret" + random, hashlib.sha256)[: _SECRET_SIZE - _RANDOM_SIZE]


def format_invite(swarm: PrivateSwarm) -> str:
    """Return the invite `NAME:CODE` for a team. Unless it has a ticket, its `peers` must be IP addresses."""
    text = str(swarm.all_patterns).encode()
    patterns = len(text).to_bytes(2, "big") + text
    if swarm.team_id:
        assert swarm.ticket is not None, "the secret of a team with an administrator is never printed"
        body = bytes([_FORMAT_WITH_TICKET]) + swarm.ticket.pack() + patterns
    else:
        body = bytes([_FORMAT_WITH_PATTERNS]) + swarm.secret + patterns if text else bytes([_FORMAT]) + swarm.secret
    for peer in swarm.peers:
        try:
            host, kind = ipaddress.ip_address(peer.host).packed, 0
        except ValueError:
            host, kind = peer.host.encode(), _HOST_NAME
        body += bytes([kind + len(host) + 2]) + host + peer.port.to_bytes(2, "big")
    code = base64.b32encode(_checksum(swarm.name, body) + body)
    return f"{swarm.name}:{code.decode().rstrip('=').lower()}"


def parse_invite(pasted: str) -> PrivateSwarm:
    """Parse the one invite in a pasted message. `NAME:SECRET` is also accepted. Raises UserError."""
    _check_length(pasted)
    invites = list(dict.fromkeys(_invites_in(pasted)))
    if len(invites) > 1:
        raise UserError(
            f"cannot join: the text has {len(invites)} different invites",
            hint="paste only the invite that you want to use",
        )
    return _parse_lone_invite(invites[0] if invites else pasted)


def _invites_in(message: str) -> Iterator[str]:
    """Yield each complete invite. One may be split over lines, so only its checksum shows where it ends."""
    visible = "".join(c for c in message if unicodedata.category(c) != "Cf")
    spaced = "".join(" " if unicodedata.category(c) in _IGNORED_CATEGORIES else c for c in visible)
    text = _WRAPPED_HYPHEN.sub("-", spaced.lower())
    for found in _POSSIBLE_INVITE.finditer(text):
        name, rest = found.groups()
        words = _PASTE_NOISE.sub(" ", rest).split()[:_MAX_INVITE_PIECES]
        is_whole_name = not _INSIDE_WORD.match(text, found.start())  # No checksum covers the name in `NAME:SECRET`.
        if is_whole_name and name not in _DIGEST_NAMES and (secret := _HEX_SECRET.match(rest)):
            yield f"{name}:{secret[0]}"
        elif code := next((code for code in accumulate(words) if _checked_body(name, code)), None):
            yield f"{name}:{code}"


def _check_length(pasted: str) -> None:
    if len(pasted) > MAX_INVITE_LENGTH:
        raise UserError(INVALID_INVITE_MESSAGE)


def _parse_lone_invite(pasted: str) -> PrivateSwarm:
    """Parse an invite that may be in quotes or brackets, split over lines, or part of the whole command."""
    _check_length(pasted)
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


def parse_swarm_setting(raw: object) -> SwarmSetting:
    """Parse the `swarm` setting: `public`, `NAME:SECRET` or an invite. Raises ValueError."""
    text = parse_text(" ".join(raw.split()) if isinstance(raw, str) else raw)
    # A mistyped NAME:SECRET is not reported as a damaged invite.
    if re.fullmatch(r"[^:]*(:[0-9a-fA-F]*)?", text):
        return parse_swarm(text)
    try:
        team = _parse_lone_invite(text)
    except UserError as error:
        raise ValueError(str(error)) from error
    return SwarmSetting(team.name, team.secret, team.peers, team.patterns, team.team_id, team.ticket)


def _checked_body(name: str, code: str) -> bytes:
    """Return what follows the checksum in `code`, or nothing if the invite is damaged."""
    try:
        data = base64.b32decode(code.upper() + "=" * (-len(code) % 8))
        body = data[_CHECKSUM_SIZE:]
        return body if data[:_CHECKSUM_SIZE] == _checksum(name, body) else b""
    except ValueError:
        return b""


def _decode_invite(name: str, code: str) -> PrivateSwarm:
    try:
        body = _checked_body(name, code)
        if not body:
            raise UserError(INVALID_INVITE_MESSAGE)
        if body[0] not in (_FORMAT, _FORMAT_WITH_PATTERNS, _FORMAT_WITH_TICKET):
            raise UserError("cannot read the invite: it is from a newer version of p2pmods\nhint: upgrade p2pmods")
        secret, rest, ticket, patterns = body[1 : 1 + _SECRET_SIZE], body[1 + _SECRET_SIZE :], None, ""
        if body[0] == _FORMAT_WITH_TICKET:
            ticket, rest = Ticket.unpack(body[1:])
            secret = ticket.placeholder
        if body[0] != _FORMAT:
            end = 2 + int.from_bytes(rest[:2], "big")
            if len(rest) < end:
                raise ValueError("truncated patterns")
            patterns, rest = rest[2:end].decode("ascii"), rest[end:]
        peers, team_id = tuple(_decode_addresses(rest, has_names=ticket is not None)), ticket and ticket.team_id
        swarm = PrivateSwarm(name, secret, peers, check_patterns(patterns), team_id=team_id or b"", ticket=ticket)
    except ValueError as error:
        raise UserError(INVALID_INVITE_MESSAGE) from error
    for pattern in str(swarm.patterns).split(","):
        if (problem := overbroad_pattern_error(pattern)) is not None:
            cause = Problem.parse(problem).text  # Its hint is for the person who chose the pattern.
            raise UserError(
                f"cannot join the team: its private pattern {cause}\n"
                "hint: ask a teammate for an invite with narrower patterns"
            )
    return swarm


def _checksum(name: str, body: bytes) -> bytes:
    return hashlib.sha256(name.encode() + b"\0" + body).digest()[:_CHECKSUM_SIZE]


def _decode_addresses(data: bytes, *, has_names: bool) -> Iterable[Address]:
    """Yield the addresses at the end of an invite. Raises ValueError."""
    while data:
        is_name, size = divmod(data[0], _HOST_NAME)
        packed, data = data[1 : 1 + size], data[1 + size :]
        port = int.from_bytes(packed[-2:], "big")
        if not (has_names if is_name else size in _ADDRESS_SIZES) or len(packed) != size or port == 0:
            raise ValueError("invalid address")
        host = parse_hosts([packed[:-2].decode()]) if is_name else [str(ipaddress.ip_address(packed[:-2]))]
        if not host:
            raise ValueError("empty host name")
        yield Address(host[0], port)


@dataclass(frozen=True)
class Memberships:
    """The swarms that a node is a member of, according to its `swarm` setting and DATA/swarms.json.

    `joined` has the teams that were created or joined by command, in that order. `public_choice` is None unless a
    command has overridden what the setting says about the public swarm.

    The node cannot edit its settings when the team in `setting` rotates its secret. It saves the current secret as
    `successor` instead, which overrides any setting whose secret has its fingerprint in `replaced`.

    `setting_team` names the team that the setting had when a node last ran with one. It keeps a node that starts
    without the setting out of the public swarm. It is "" once the user has rejoined that, and None if there was no
    such team.

    `nearby` is a limited membership of the public swarm. It has no effect while `public` is true.
    """

    setting: SwarmSetting = PUBLIC_SWARM
    joined: Mapping[str, PrivateSwarm] = field(default_factory=dict)
    public_choice: bool | None = None
    successor: bytes | None = field(default=None, repr=False)
    replaced: tuple[str, ...] = ()
    setting_team: str | None = None
    nearby: Nearby | None = None
    is_public_set: bool = field(default=False, compare=False)  # whether the setting is `public` explicitly

    @property
    def public(self) -> bool:
        """Whether the user wants the node to be in the public swarm."""
        if self.public_choice is not None:
            return self.public_choice
        return self.setting.secret is None and (self.is_public_set or not self.setting_team)

    @property
    def unset_team(self) -> Problem | None:
        """Why the node is neither in `setting_team` nor in the public swarm, unless the user has chosen that."""
        name = self.setting_team
        if self.public or self.public_choice is False or self.configured or not name or name in self.joined:
            return None
        return Problem(
            f"this data directory was used for team {name}, but P2PMODS_SWARM is not set, so the node stays out of "
            "the public swarm",
            f"set P2PMODS_SWARM to the team's invite, or join the public swarm with `{suggest('swarm join public')}`",
        )

    @cached_property
    def configured(self) -> PrivateSwarm | None:
        """The team that the `swarm` setting names, with its current secret, or None."""
        setting = self.setting
        if setting.secret is None:
            return None
        secret = self.successor if self.successor and _fingerprint(setting) in self.replaced else setting.secret
        team = PrivateSwarm(
            setting.name, secret, setting.peers, setting.patterns, team_id=setting.team_id, ticket=setting.ticket
        )
        joined = self._joined_as(team)
        if joined is None:
            return team
        return replace(
            joined,
            secret=joined.secret if team.may_become(joined) else secret,
            peers=tuple(dict.fromkeys((*joined.peers, *team.peers)))[: team.max_peers],
            patterns=joined.patterns if joined.all_patterns else team.patterns,
            ticket=team.ticket,
        )

    def _joined_as(self, team: PrivateSwarm) -> PrivateSwarm | None:
        """Return the joined team that is the same as `team`, even if one of the two is a rotation behind."""
        joined = self.joined.get(team.name)
        return joined if joined is not None and (joined.may_become(team) or team.may_become(joined)) else None

    @property
    def teams(self) -> dict[str, PrivateSwarm]:
        """All teams by name. If the setting names a different team than a joined one of that name, it is omitted."""
        team = self.configured
        if team is None or (team.name in self.joined and self._joined_as(team) is None):
            return dict(self.joined)
        return {**self.joined, team.name: team}

    @property
    def all_teams(self) -> list[PrivateSwarm]:
        """All teams, including one that `teams` omits. An earlier team has priority for a private path."""
        teams, configured = list(self.teams.values()), self.configured
        return teams if configured is None or configured in teams else [*teams, configured]

    def with_public(self, *, is_member: bool) -> Memberships:
        """Return the memberships after joining or leaving the public swarm.

        Rejoining only cancels the earlier choice, so that a team that is put in the setting later still replaces
        the public swarm. Either choice ends `nearby`.
        """
        if is_member and self.setting.secret is None:
            return replace(self, public_choice=None, setting_team=self.setting_team and "", nearby=None)
        return replace(self, public_choice=is_member, nearby=None)

    def with_team(self, new: PrivateSwarm) -> Memberships:
        """Return the memberships after joining `new`.

        `new` replaces a team of the same name if it has the same secret or that secret's successor. If the secret is
        the same and `new` has no addresses, the old addresses are kept. A team with an administrator keeps its
        secret, because only its document changes that.

        Raises UserError if another team has that name, or if the node has already joined MAX_SWARMS teams.
        """
        old = self.teams.get(new.name)
        if old is not None and not old.may_become(new):
            cause = "a different team with that name, or the invite is from before its secret was changed"
            if new.name not in self.joined:
                raise UserError(
                    f"cannot join team {new.name}: the `swarm` setting has {cause}\n"
                    "hint: change that setting, or use another team name"
                )
            raise UserError(
                f"cannot join team {new.name}: this node is in {cause}\n"
                f"hint: to switch teams, first run `{suggest(f'team leave --team {new.name}')}`"
            )
        if new.name not in self.joined and len(self.joined) >= MAX_SWARMS:
            raise UserError(
                f"cannot join team {new.name}: a node can be in at most {MAX_SWARMS} teams\n"
                f"hint: leave one first with `{suggest('team leave --team NAME')}`"
            )
        if old is not None and old.team_id:
            new = replace(new, secret=old.secret)
        if old is not None and old.secret == new.secret and not new.peers:
            new = replace(new, peers=old.peers)
        current = self if old is None or old.secret == new.secret else self.with_secret(old, new)
        return replace(current, joined={**self.joined, new.name: new})

    def with_secret(self, old: PrivateSwarm, new: PrivateSwarm) -> Memberships:
        """Return the memberships after the team `old` has become `new`, which has a later secret."""
        current = replace(self, joined={**self.joined, new.name: new}) if new.name in self.joined else self
        if (team := self.configured) is None or team.setting != old.setting:
            return current
        own = _fingerprint(self.setting)
        earlier = [other for other in self.replaced if other != own] if own in self.replaced else []
        replaced = dict.fromkeys((own, _fingerprint(old.setting), *earlier))
        return replace(current, successor=new.secret, replaced=tuple(replaced)[:MAX_REPLACED_SECRETS])

    def without_team(self, name: str) -> Memberships:
        """Return the memberships after leaving a joined team. The node stays in it if the setting names it too."""
        current = replace(self, joined={other: team for other, team in self.joined.items() if other != name})
        before, after = self.configured, current.configured
        if before is not None and after is not None and before.secret != after.secret:
            return current.with_secret(after, before)  # never fall back to a secret that was rotated
        if before is None and name in self.joined and self.joined[name].secret == self.successor:
            return replace(current, successor=None, replaced=())
        return current

    def write(self, data: Path) -> None:
        """Replace DATA/swarms.json, readable only by its owner, and back up a broken one. Raises UserError."""
        table: dict[str, Any] = {"swarms": [swarm.to_json() for swarm in self.joined.values()]}
        if self.public_choice is not None:
            table["public"] = self.public_choice
        if self.setting_team is not None:
            table["setting_team"] = self.setting_team
        if self.nearby is not None:
            table["nearby"] = self.nearby.to_json()
        if self.successor is not None:
            table["rotated"] = {"secret": self.successor.hex(), "replaces": self.replaced}
        try:
            make_data_directory(data)
            try:
                self.read(data)
            except BrokenFile as broken:
                broken.back_up()
            write_private_json(data / FILE_NAME, table)
        except OSError as error:
            raise UserError(f"cannot write {data / FILE_NAME}: {error.strerror or error}") from error

    @classmethod
    def read(cls, data: Path, setting: SwarmSetting = PUBLIC_SWARM) -> Memberships:
        """Read DATA/swarms.json, which may be missing. Raises BrokenFile."""

        def parse(table: Any) -> Memberships:
            teams, public = [PrivateSwarm.from_json(team) for team in table["swarms"]], table.get("public")
            if len(teams) > MAX_SWARMS or not isinstance(public, bool | None):
                raise ValueError("too many teams, or an invalid choice")
            if (name := table.get("setting_team")) not in (None, "") and not _is_team_name(name):
                raise ValueError("invalid team name")
            rotated = _parse_rotated(table.get("rotated"))
            nearby = Nearby.from_json(table.get("nearby"))
            return cls(setting, {team.name: team for team in teams}, public, *rotated, name, nearby)

        hint = "delete it, then join your teams again"
        saved = read_json(data / FILE_NAME, MAX_FILE_SIZE, parse, hint=hint) or cls(setting)
        if saved.setting_team is not None or setting.secret is not None:
            return saved
        # Earlier releases did not save the name. Leaving a team deletes its files, so any others are the setting's.
        names = sorted(path.stem.partition("-")[2] for path in _team_files(data))
        others = (name for name in names if name not in saved.joined and _is_team_name(name))
        return replace(saved, setting_team=next(others, None))


def _team_files(data: Path) -> list[Path]:
    try:
        return list((data / TEAM_DIRECTORY).glob("*-*.json"))
    except OSError:
        return []


def _is_team_name(name: object) -> bool:
    return isinstance(name, str) and SWARM_NAME.fullmatch(name) is not None


def _parse_rotated(table: object) -> tuple[bytes | None, tuple[str, ...]]:
    """Return `successor` and `replaced` of Memberships. Raises ValueError."""
    match table:
        case None:
            return None, ()
        case {"secret": str(text), "replaces": list(replaced)} if len(secret := bytes.fromhex(text)) == _SECRET_SIZE:
            return secret, tuple(map(str, replaced))
    raise ValueError("a rotation needs a secret and the secrets that it replaces")


def _fingerprint(swarm: SwarmSetting) -> str:
    """Return a string that identifies a team's name and secret, and does not reveal the secret."""
    return hmac.digest(swarm.secret or b"", b"p2pmods replaced secret " + swarm.name.encode(), "sha256")[:16].hex()


class _Settings(Protocol):
    """The part of `Config` that memberships depend on. That class imports this module to parse invites."""

    @property
    def data(self) -> Path: ...
    @property
    def swarm(self) -> SwarmSetting: ...
    @property
    def origins(self) -> Mapping[str, str]: ...


def read_memberships(config: _Settings) -> Memberships:
    """Return the swarms that the node with these settings is a member of. Raises UserError."""
    saved = Memberships.read(config.data, config.swarm)
    is_chosen = config.swarm.secret is None and config.origins["swarm"] != "default"
    return replace(saved, is_public_set=is_chosen)


def is_team_member(data: Path, setting: SwarmSetting) -> bool:
    """Return whether a team may know the node of `data` by its key, with which only one node can be online."""
    try:
        memberships = Memberships.read(data, setting)
    except UserError:
        return True
    team = memberships.configured
    is_invited = team is not None and bool(team.team_id) and not team.is_ci_job
    return is_invited or bool(memberships.joined)


def read_joined_swarms(data: Path) -> dict[str, PrivateSwarm]:
    """Return the teams that were created or joined by command, by name. Raises UserError."""
    return dict(Memberships.read(data).joined)
