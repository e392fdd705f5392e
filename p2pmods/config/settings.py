"""Each setting is declared here, once: a field of `Config`.

Its key in config.toml, its variable, its flag and its row of the reference follow from that. `python -m
tests.settings_table` writes the rows.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING, Any, Final

from p2pmods.config import values
from p2pmods.config.machine_names import MAX_NAME
from p2pmods.config.pattern_text import parse_typed
from p2pmods.errors import MalformedData, P2pmodsError
from p2pmods.gomod.goproxy import parse_goproxy
from p2pmods.gomod.gosumdb import parse_gosumdb

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from p2pmods.config.values import Address, DiskLimit, SwarmSetting, UploadLimit
    from p2pmods.gomod.goproxy import ProxyStep
    from p2pmods.gomod.gosumdb import SumdbSetting
    from p2pmods.gomod.patterns import Patterns

DERIVED: Final = object()  # from go's settings, or from others
PREFIX: Final = "P2PMODS_"
LOG_VARIABLE: Final = "P2PMODS_LOG"  # not a setting: `debug` makes the log of `up` verbose


@dataclass(frozen=True, slots=True)
class Flag:
    """Without a `metavar` it takes no value, and has a twin `--no-…`."""

    name: str
    metavar: str
    help: str
    is_repeated: bool = False


@dataclass(frozen=True, slots=True)
class Setting:
    """`allowed` is for errors; `unset` and `meaning` are for the reference.

    `default` is parsed as if it were given; None and () stand as they are; `load.py` finds one that is DERIVED.
    `may_be_empty`: an empty text is a value and does not mean unset.
    """

    key: str
    parse: Callable[[Any], object]
    allowed: str
    unset: str
    meaning: str
    default: object = DERIVED
    option: Flag | None = None
    may_be_empty: bool = False
    secret: bool = False

    @property
    def flag(self) -> str:
        """Its name; "" without one."""
        return self.option.name if self.option else ""

    @property
    def is_path(self) -> bool:
        return self.parse in (values.parse_path, values.parse_path_or_off)

    @property
    def variable(self) -> str:
        """The environment variable's name."""
        return PREFIX + self.key.upper()


def setting(parse: Callable[[Any], object], allowed: str, **more: Any) -> Any:
    """A field of Config; the arguments are those of Setting."""
    return field(metadata={"parse": parse, "allowed": allowed, **more})


def _parse_goproxy(raw: object) -> object:
    return _reworded(parse_goproxy, values.parse_text(raw))


def _parse_gosumdb(raw: object) -> object:
    return _reworded(parse_gosumdb, values.parse_text(raw))


def _parse_patterns(raw: object) -> object:
    return parse_typed(values.parse_patterns_text(raw))


def _reworded(parse: Callable[[str], object], text: str) -> object:
    try:
        return parse(text)
    except MalformedData as error:
        raise ValueError(error.reason) from error
    except P2pmodsError as error:
        raise ValueError(str(error)) from error


_BOOL: Final = "true or false (also on/off, 1/0, yes/no)"
_LIST_OF_PATTERNS: Final = "module path patterns with commas between them, as in GOPRIVATE"


@dataclass(frozen=True, slots=True)
class Config:
    """One node's settings. `origins` says where each came from, `texts` shows it; `notices` are for the user."""

    origins: Mapping[str, str]
    texts: Mapping[str, str]
    notices: tuple[str, ...]

    listen: Address = setting(
        values.parse_address,
        "HOST:PORT, such as 127.0.0.1:3070; port 0 takes a free one",
        default=f"{values.DEFAULT_HOST}:{values.DEFAULT_PORT}",
        option=Flag("--listen", "HOST:PORT", "Where the Go API listens."),
        unset="`127.0.0.1:3070`. If that port is in use, `up` and `setup` pick a free one and keep it in "
        "`DATA/listen.port`. A node that `run` or `get` starts takes any free port",
        meaning="`HOST:PORT` for go; port 0 takes a free one",
    )
    data: Path = setting(
        values.parse_path,
        "a directory",
        option=Flag("--data", "DIR", ""),  # most commands have it: `data_option`
        unset="Linux `~/.local/share/p2pmods`, macOS and Windows as above",
        meaning="the data directory",
    )
    upstream: tuple[ProxyStep, ...] = setting(
        _parse_goproxy,
        "GOPROXY syntax: http, https or file URLs, direct, off",
        option=Flag("--upstream", "LIST", "Proxies to ask, GOPROXY syntax."),
        unset="what `setup` recorded, else `go env GOPROXY`; `off` without a go command",
        meaning="GOPROXY syntax: `http`, `https`, `file` URLs, `direct`, `off`, with `,` or `\\|`",
    )
    sumdb: SumdbSetting | None = setting(  # None: off
        _parse_gosumdb,
        "GOSUMDB syntax: a name, name+hash+key, either with a URL, or off",
        option=Flag("--sumdb", "DB", "Checksum database, GOSUMDB syntax."),
        unset="`go env GOSUMDB`, else `sum.golang.org`",
        meaning="GOSUMDB syntax: a name or `name+hash+key`, either with a URL after a space, or `off`",
    )
    private: Patterns = setting(
        _parse_patterns,
        _LIST_OF_PATTERNS,
        option=Flag("--private", "LIST", "Patterns never named to a peer."),
        may_be_empty=True,
        unset="GOPRIVATE, GONOPROXY and GONOSUMDB of `go env` together, [as they are now](#private-paths)",
        meaning="patterns: never named to peers, as are those of the next two. Their hosts may be inside your "
        "network",
    )
    no_proxy: Patterns = setting(
        _parse_patterns,
        _LIST_OF_PATTERNS,
        may_be_empty=True,
        unset="`private` if set, else `go env GONOPROXY`",
        meaning="patterns: version control only, never an upstream proxy",
    )
    no_sumdb: Patterns = setting(
        _parse_patterns,
        _LIST_OF_PATTERNS,
        may_be_empty=True,
        unset="`private` if set, else `go env GONOSUMDB`",
        meaning="patterns: never asked of the checksum database",
    )
    offline: bool = setting(
        values.parse_bool,
        _BOOL,
        default=False,
        option=Flag("--offline", "", "Ask nothing outside: no upstream, no database."),
        unset="false: detected",
        meaning="true: no upstream, version control or database is asked; held files and peers serve. For one "
        "`run`, its go asks no version control either",
    )
    vcs_credentials: bool = setting(
        values.parse_bool,
        _BOOL,
        default=False,
        unset="false",
        meaning="true: version control may use your ssh agent, credential helpers, netrc and GOAUTH",
    )
    module_cache: Path | None = setting(  # None: off, or unknown
        values.parse_path_or_off,
        "a directory, or off",
        option=Flag("--module-cache", "DIR", "GOMODCACHE to use, or off."),
        unset="`go env GOMODCACHE`",
        meaning="a directory that is read, never written, or `off`",
    )
    gopath: Path | None = setting(  # None: unknown
        values.parse_path,
        "a directory",
        unset="`go env GOPATH`",
        meaning="where go keeps `pkg/sumdb`",
    )
    allow_remote: bool = setting(
        values.parse_bool,
        _BOOL,
        default=False,
        unset="false",
        meaning="true, with `api_token`: `listen` may be no loopback address",
    )
    api_token: str | None = setting(
        values.parse_token,
        "8 to 128 letters, digits, - and _",
        default=None,
        secret=True,
        unset="none",
        meaning="8 to 128 letters, digits, `-`, `_`. Once set, every path needs it but `/`, `/-/healthz` and "
        "`/-/metrics`",
    )
    allowed_hosts: tuple[str, ...] = setting(
        values.parse_hosts,
        "host names with commas between them",
        default=(),
        may_be_empty=True,
        unset="none",
        meaning="names or addresses that a request's Host may have, beside `127.0.0.1`, `[::1]`, `localhost`",
    )
    mesh: bool = setting(
        values.parse_bool,
        _BOOL,
        default=True,
        option=Flag("--mesh", "", "Share with other nodes, or serve this machine alone."),
        unset="true",
        meaning="false: this machine alone",
    )
    peer_listen: Address | None = setting(  # None: the default
        values.parse_any_address,
        "HOST:PORT; :PORT for all interfaces",
        default=None,
        option=Flag("--peer-listen", "HOST:PORT", "Where peers connect, TCP and UDP; :PORT for all."),
        unset="all interfaces; the port in `DATA/peer.port`, else 3071, else a free one",
        meaning="`HOST:PORT` or `:PORT`, TCP and UDP; port 0 takes a free one. VPNs, bridges and container "
        "interfaces are used only when named here",
    )
    peers: tuple[Address, ...] = setting(
        values.parse_peers,
        "HOST or HOST:PORT, with commas between them",
        default=(),
        option=Flag("--peer", "HOST", "A node to try, or HOST:PORT (may be given many times).", is_repeated=True),
        may_be_empty=True,
        unset="none",
        meaning="`HOST` or `HOST:PORT` (else 3071) of nodes to try first",
    )
    mdns: bool = setting(
        values.parse_bool,
        _BOOL,
        default=True,
        option=Flag("--mdns", "", "Find nodes on the local network."),
        unset="true; false where `CI` is set",
        meaning="false: neither mDNS nor the network's SRV record is used",
    )
    upload_limit: UploadLimit = setting(
        values.parse_upload_limit,
        "auto, off, or a rate such as 50Mbit or 6MB a second",
        default="auto",
        option=Flag("--upload-limit", "RATE", "Most that goes to peers a second: 50Mbit, 6MB, off."),
        unset="`auto`: none on a cable, 50 Mbit/s on Wi-Fi; nothing from a battery below 50 %, on a metered "
        "connection, or over a VPN that `peer_listen` does not name",
        meaning="`off` (no limit), or a rate a second from 64 kB: bits as `50Mbit`, `50Mb` or `50Mbps`, bytes as "
        "`6MB`. An ambiguous `6mb` is read as bytes, with a warning. A set rate also applies on battery, on a "
        "metered connection and over VPNs",
    )
    metered: bool | None = setting(  # None: the system decides
        values.parse_bool_or_auto,
        f"auto, or {_BOOL}",
        default="auto",
        option=Flag("--metered", "YES|NO|AUTO", "Whether the connection is paid by the byte."),
        unset="`auto`: asks NetworkManager by `busctl` on Linux, false elsewhere",
        meaning="true: nothing is given unless `upload_limit` is set, and nothing fetched for others, or before "
        "go asks for it",
    )
    seed: bool = setting(
        values.parse_bool,
        _BOOL,
        default=False,
        option=Flag("--seed", "", "Keep copies of what others fetch, for when they are gone."),
        unset="false",
        meaning="true: [copies what others fetch](how-to.md#keep-a-seed-in-the-office)",
    )
    disk_limit: DiskLimit = setting(
        values.parse_disk_limit,
        "auto, off, a size such as 20GB (1GB at least), or a share of the disk such as 10%",
        default="auto",
        option=Flag("--disk-limit", "SIZE", "Most that the store may hold: 20GB, 10%, off."),
        unset="`auto`: 10 GB, a tenth of the file system at most; of a seed 100 GB, half at most",
        meaning="`off`, a size from `1GB`, or `1%` to `100%` of the file system. [What "
        "leaves](how-to.md#how-much-disk-may-it-take)",
    )
    cooldown: int = setting(  # days; 0: off
        values.parse_cooldown,
        "off, or days such as 7d, 365d at most",
        default="off",
        unset="off",
        meaning="days, such as `7d` or `2w`, 365 at most: [lists leave out what is "
        "younger](how-to.md#let-new-versions-age)",
    )
    swarm: SwarmSetting = setting(
        values.parse_swarm,
        "public, or NAME:SECRET with 64 hex digits",
        default="public",
        option=Flag(
            "--swarm",
            "NAME:SECRET",
            "Another swarm than public. Other users see a flag in the list of processes: use P2PMODS_SWARM.",
        ),
        secret=True,
        unset="`public`",
        meaning="`NAME:SECRET`: small letters, digits, `-`; 64 hex digits. Other users can see a flag in the "
        "process list, not the variable",
    )
    name: str | None = setting(  # None: the host name; "": no name
        values.parse_name,
        f'auto, off, or up to {MAX_NAME} characters in one line, without < > & " and \\',
        default="auto",
        option=Flag("--name", "NAME", "What colleagues and this network call this machine; off."),
        unset="`auto`: the host name without its domain",
        meaning="what [colleagues and this network](trust.md#peers) call this machine: one "
        "line, 63 characters at most; `off`: no name",
    )
    signers: tuple[str, ...] = setting(  # none: all
        values.parse_signers,
        "whole node ids with commas between them",
        default=(),
        may_be_empty=True,
        unset="all members",
        meaning="the node ids whose [signatures](trust.md#private-modules) count, also on compiled packages",
    )
    need: int = setting(
        values.parse_need,
        "a number from 1 on",
        default=1,
        unset="1",
        meaning="how many of them must have signed a version, or compiled a package alike",
    )

    def to_json(self) -> dict[str, dict[str, str]]:
        """`config --json`: each setting's value, without secrets, and its origin."""
        hidden = {"api_token": "(secret)"} if self.api_token else {}
        shown = {**self.texts, **hidden}
        return {one.key: {"value": shown[one.key], "origin": self.origins[one.key]} for one in SETTINGS}


SETTINGS: Final = tuple(Setting(one.name, **one.metadata) for one in fields(Config) if one.metadata)
BY_KEY: Final = {setting.key: setting for setting in SETTINGS}
