"""Declare every setting, once, as a field of `Config`.

A setting's key in config.toml, its environment variable, its flag and its entry in the reference manual are all
derived from that field. Run `python -m tests.reference_pages` to regenerate the entries.
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING, Any, Final, Literal

from p2pmods.base.errors import MalformedData, P2pmodsError
from p2pmods.config.policy.rules import format_rules, parse_rules
from p2pmods.config.state.joined_swarms import parse_swarm_setting
from p2pmods.config.values import values
from p2pmods.config.values.bucket_url import parse_bucket_url
from p2pmods.config.values.machine_labels import MAX_NAME_LENGTH
from p2pmods.config.values.pattern_normalization import parse_user_patterns
from p2pmods.go.gomod.goproxy import parse_goproxy
from p2pmods.go.gomod.gosumdb import parse_gosumdb

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from p2pmods.base.reports.cli_json_output import SettingReport
    from p2pmods.config.policy.rules import Rule
    from p2pmods.config.values.values import Address, DiskLimit, SwarmSetting, UploadLimit
    from p2pmods.go.gomod.goproxy import ProxyStep
    from p2pmods.go.gomod.gosumdb import SumdbSetting
    from p2pmods.go.gomod.patterns import Patterns

DERIVED: Final = object()  # marks a default that comes from Go's settings or from other settings
PREFIX: Final = "P2PMODS_"
LOG_VARIABLE: Final = "P2PMODS_LOG"  # not a setting; `debug` makes `p2pmods up` log verbosely


@dataclass(frozen=True, slots=True)
class Flag:
    """A setting's command-line flag. A flag without a `metavar` takes no value and has a `--no-` form.

    `default` is the short description of the default that `--help` shows.
    """

    name: str
    metavar: str
    help: str
    default: str
    is_repeated: bool = False


@dataclass(frozen=True, slots=True)
class Setting:
    """The declaration of one setting.

    `allowed` completes the "use ..." hint of an error message. `unset` (the default) and `meaning` are Markdown for
    the reference manual. `default` is parsed as if the user had given it, except that None and () are used as they
    are and DERIVED is resolved by `load.py`. If `may_be_empty` is true, an empty string is a value instead of meaning
    "unset".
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
        """The name of the flag, or "" if the setting has none."""
        return self.option.name if self.option else ""

    @property
    def is_path(self) -> bool:
        return self.parse in (values.parse_path, values.parse_path_or_off, values.parse_path_or_stdout)

    @property
    def variable(self) -> str:
        """The name of the environment variable."""
        return PREFIX + self.key.upper()


def setting(parse: Callable[[Any], object], allowed: str, **options: Any) -> Any:
    """Declare a field of Config. The arguments are those of Setting."""
    return field(metadata={"parse": parse, "allowed": allowed, **options})


def _parse_goproxy(raw: object) -> object:
    return _parse_or_value_error(parse_goproxy, values.parse_text(raw))


def _parse_gosumdb(raw: object) -> object:
    return _parse_or_value_error(parse_gosumdb, values.parse_text(raw))


def _parse_patterns(raw: object) -> object:
    return parse_user_patterns(values.parse_patterns_text(raw))


def _parse_or_value_error(parse: Callable[[str], object], text: str) -> object:
    try:
        return parse(text)
    except MalformedData as error:
        raise ValueError(error.reason) from error
    except P2pmodsError as error:
        raise ValueError(str(error)) from error


_BOOL: Final = "true or false (or on/off, 1/0, yes/no)"
_LIST_OF_PATTERNS: Final = "a comma-separated list of module path patterns, as in GOPRIVATE"
_LIST_OF_RULES: Final = (
    'one [[{}]] table per rule, with module = "example.com/m" and optionally versions = ">=v1.2.0 <v1.2.5" and reason'
)


@dataclass(frozen=True, slots=True)
class Config:
    """A node's effective settings. The field names are the keys in config.toml.

    `origins` says where each value came from, and `texts` has its display form. `notices` are warnings for the user.
    """

    origins: Mapping[str, str]
    texts: Mapping[str, str]
    notices: tuple[str, ...]

    listen: Address = setting(
        values.parse_address,
        "HOST:PORT, such as 127.0.0.1:3070 (port 0 picks a free port)",
        default=f"{values.DEFAULT_HOST}:{values.DEFAULT_PORT}",
        option=Flag("--listen", "HOST:PORT", "Serve the module proxy on this address.", "127.0.0.1:3070"),
        unset="`127.0.0.1:3070`. If that port is in use, or the machine has [other "
        "users](../node.md#several-users-on-one-machine), the node picks a free port and saves it in "
        "`DATA/listen.port`. A temporary node that `run` or `get` starts uses any free port",
        meaning="The node serves the module proxy and the dashboard on this `HOST:PORT`. Port 0 picks a free port. "
        "An address other than loopback requires `allow_remote`, and clients then need a token unless "
        "`allow_anonymous` is set.",
    )
    data: Path = setting(
        values.parse_path,
        "a directory path",
        option=Flag("--data", "DIR", "", ""),  # Most commands get this flag from `data_option`.
        unset="`~/.local/share/p2pmods` on Linux, `~/Library/Application Support/p2pmods` on macOS, "
        "`%LOCALAPPDATA%\\p2pmods` on Windows",
        meaning="The node keeps its cache, keys and other [files](interfaces.md#files) in this directory. Commands "
        "use it to find the running node.",
    )
    upstream: tuple[ProxyStep, ...] = setting(
        _parse_goproxy,
        "GOPROXY syntax (a list of http, https or file URLs, direct or off)",
        option=Flag("--upstream", "LIST", "Download from these proxies, in GOPROXY syntax.", "your GOPROXY"),
        unset="your [current](#private-paths) GOPROXY without the node; `off` if Go is not installed",
        meaning="The node downloads from these proxies when neither its cache nor a peer has a module. The syntax is "
        "that of GOPROXY: `http`, `https` or `file` URLs, `direct` and `off`, separated by commas or pipes.",
    )
    sumdb: SumdbSetting | None = setting(  # None means off.
        _parse_gosumdb,
        "GOSUMDB syntax (NAME or NAME+HASH+KEY, optionally followed by a URL) or off",
        option=Flag("--sumdb", "DB", "Use this checksum database, in GOSUMDB syntax.", "your GOSUMDB"),
        unset="`go env GOSUMDB`, otherwise `sum.golang.org`",
        meaning="The node verifies public modules against this checksum database. The syntax is that of GOSUMDB: a "
        "name or `name+hash+key`, optionally followed by a space and a URL. With `off`, the node does not use peers.",
    )
    private: Patterns = setting(
        _parse_patterns,
        _LIST_OF_PATTERNS,
        option=Flag(
            "--private",
            "LIST",
            "Never send module paths that match these patterns to a peer.",
            "your GOPRIVATE, GONOPROXY and GONOSUMDB",
        ),
        may_be_empty=True,
        unset="GOPRIVATE, GONOPROXY and GONOSUMDB from `go env` combined, [including later changes](#private-paths)",
        meaning="Module paths that match these patterns, or those of `no_proxy` or `no_sumdb`, are private and are "
        "not sent to peers. If you set `private` explicitly, its paths are hidden even from a team that shares them. "
        "Private modules may come from version control hosts on your internal network.",
    )
    no_proxy: Patterns = setting(
        _parse_patterns,
        _LIST_OF_PATTERNS,
        may_be_empty=True,
        unset="`private` if that is set, otherwise `go env GONOPROXY`",
        meaning="The node downloads modules that match these patterns from version control, never from an upstream "
        "proxy.",
    )
    no_sumdb: Patterns = setting(
        _parse_patterns,
        _LIST_OF_PATTERNS,
        may_be_empty=True,
        unset="`private` if that is set, otherwise `go env GONOSUMDB`",
        meaning="The node never looks up modules that match these patterns in the checksum database.",
    )
    offline: bool = setting(
        values.parse_bool,
        _BOOL,
        default=False,
        option=Flag("--offline", "", "Use only the cache and peers.", "detect outages automatically"),
        unset="`false` (the node detects outages automatically)",
        meaning="If true, the node uses only its cache, its peers and its `bucket`, and never contacts an upstream "
        "proxy, version control or the checksum database. With `p2pmods run`, it also keeps that command's `go` from "
        "using version control. See [working offline](../offline.md).",
    )
    vcs_credentials: bool = setting(
        values.parse_bool,
        _BOOL,
        default=False,
        unset="`false`",
        meaning="If true, the node may use your SSH agent, Git credential helpers, netrc file and GOAUTH when it "
        "downloads from version control, and passes its environment variables on to Git. See "
        "[private modules](#private-paths).",
    )
    save_env: tuple[str, ...] = setting(
        values.parse_variable_names,
        "a comma-separated list of variable names, without values",
        default=(),
        option=Flag(
            "--save-env", "NAME", "Save this variable for the service; repeatable.", "none", is_repeated=True
        ),
        may_be_empty=True,
        unset="none",
        meaning="`p2pmods on`, `team create` and `join` also [save these environment variables]"
        "(../node.md#environment-variables) for the service.",
    )
    module_cache: Path | None = setting(  # None means off or unknown.
        values.parse_path_or_off,
        "a directory path or off",
        option=Flag("--module-cache", "DIR", "Read Go's module cache from DIR, or 'off'.", "your GOMODCACHE"),
        unset="`go env GOMODCACHE`",
        meaning="The node also serves modules from Go's module cache in this directory, and adds the "
        "[private modules of your projects](projects.md#gos-module-cache) to it. With "
        "`off`, the node ignores Go's module cache.",
    )
    gopath: Path | None = setting(  # None means unknown.
        values.parse_path,
        "a directory path",
        unset="the first directory in `go env GOPATH`",
        meaning="The node reads the `go` command's checksum database state from `pkg/sumdb` in this directory.",
    )
    allow_remote: bool = setting(
        values.parse_bool,
        _BOOL,
        default=False,
        unset="`false`",
        meaning="If true, `listen` may be an address other than loopback, provided that there are named tokens, "
        "`api_token` or `allow_anonymous`. The traffic is not encrypted. See [Run a server](../server.md).",
    )
    api_token: str | None = setting(
        values.parse_token,
        "8 to 128 letters, digits, hyphens or underscores",
        default=None,
        secret=True,
        unset="none",
        meaning="If set, clients need this token or a named one for every [path](interfaces.md#http) except `/`, "
        "`/-/healthz`, `/-/readyz` and `/-/metrics`. They send it in the path, as a Bearer token or as a Basic "
        "password. It consists of 8 to 128 letters, digits, hyphens or underscores.",
    )
    allowed_hosts: tuple[str, ...] = setting(
        values.parse_hosts,
        "a comma-separated list of host names",
        default=(),
        may_be_empty=True,
        unset="none",
        meaning="The node accepts these names or addresses on any port in a request's `Host` header, in addition to "
        "`127.0.0.1`, `[::1]` and `localhost`.",
    )
    docker: bool = setting(
        values.parse_bool,
        _BOOL,
        default=False,
        option=Flag("--docker", "", "Serve public modules to Docker containers on Linux.", "off"),
        unset="`false`",
        meaning="If true, the node also [serves containers](../ci.md#on-linux) on Docker's bridge networks on Linux.",
    )
    tls_cert: Path | None = setting(
        values.parse_path_or_off,
        "the path of a PEM file",
        default=None,
        unset="none",
        meaning="If set, the node also serves HTTPS on `tls_listen`, with the certificate chain in this PEM file. It "
        "reloads the certificate and the key when they change.",
    )
    tls_key: Path | None = setting(
        values.parse_path_or_off,
        "the path of a PEM file",
        default=None,
        unset="the key is in `tls_cert`",
        meaning="This PEM file has the unencrypted private key of `tls_cert`.",
    )
    tls_listen: Address = setting(
        values.parse_any_address,
        "HOST:PORT, or :PORT for all interfaces",
        default=":3443",
        unset="`:3443` (all interfaces)",
        meaning="If `tls_cert` is set, the node serves the module proxy over HTTPS on this address. Clients need a "
        "token unless `allow_anonymous` is set.",
    )
    tokens_file: Path | None = setting(  # None means DATA/tokens.json.
        values.parse_path,
        "a file path",
        default=None,
        unset="`DATA/tokens.json`",
        meaning="This file has the hashes of the tokens from `p2pmods token create`. Several nodes can share it, and "
        "each reloads it when it changes.",
    )
    allow_anonymous: bool = setting(
        values.parse_bool,
        _BOOL,
        default=False,
        unset="`false`",
        meaning="If true, clients without a token may download public modules that the checksum database has "
        "verified.",
    )
    access_log: Path | Literal["-"] | None = setting(
        values.parse_path_or_stdout,
        "a file path, - for standard output, or off",
        default="off",
        unset="`off`",
        meaning="The node appends one line of JSON for each HTTP request to this file, or to standard output if the "
        "value is `-`.",
    )
    bucket: str | None = setting(
        parse_bucket_url,
        "s3://NAME/PREFIX, gs://NAME/PREFIX, az://NAME/PREFIX, file:///DIRECTORY or off",
        default="off",
        option=Flag("--bucket", "URL", "Read modules from this bucket; a seed also writes to it.", "off"),
        unset="`off`",
        meaning="The node looks for modules in this [bucket](../server.md#keep-modules-in-a-bucket), such as "
        "`s3://NAME` or `s3://NAME/PREFIX`, after its peers and before the upstream.",
    )
    bucket_write: bool | None = setting(  # None means the same as `seed`.
        values.parse_bool_or_auto,
        f"auto, {_BOOL}",
        default="auto",
        unset="`auto`: true for a seed, otherwise false",
        meaning="If true, the node uploads the modules that it has verified to `bucket`, in the background.",
    )
    bucket_private: bool = setting(
        values.parse_bool,
        _BOOL,
        default=False,
        unset="`false`",
        meaning="If true, the node also keeps private modules in `bucket`, with their signed manifests. Anyone who "
        "can read the bucket can then read their source code.",
    )
    mesh: bool = setting(
        values.parse_bool,
        _BOOL,
        default=True,
        option=Flag("--mesh", "", "Share modules with peers.", "on"),
        unset="`true`",
        meaning="If false, the node does not connect to peers or open a port for them. It then works as a caching "
        "proxy for this machine only.",
    )
    peer_listen: Address | None = setting(  # None means the default.
        values.parse_any_address,
        "HOST:PORT, or :PORT for all interfaces",
        default=None,
        option=Flag(
            "--peer-listen",
            "HOST:PORT",
            "Listen for peers on this TCP and UDP address; :PORT means all interfaces.",
            ":3071, or a free port",
        ),
        unset="all interfaces, on the port saved in `DATA/peer.port`, otherwise 3071, otherwise a free port",
        meaning="The node listens for peers on this `HOST:PORT`, over TCP and UDP. `:PORT` means all interfaces, and "
        "port 0 picks a free port. Bridge and container interfaces, and VPNs outside a team, are used only if this "
        "setting or `peers` has an address on them.",
    )
    peers: tuple[Address, ...] = setting(
        values.parse_peers,
        "HOST or HOST:PORT, with commas between peers (`p2pmods peers` on a peer shows its address)",
        default=(),
        option=Flag(
            "--peer", "HOST", "Connect to this peer (HOST or HOST:PORT); repeatable.", "none", is_repeated=True
        ),
        may_be_empty=True,
        unset="none",
        meaning="The node connects to these peers at startup and learns about other peers from them. Each entry is "
        "`HOST` or `HOST:PORT`, and the default port is 3071; a team then tries 3072 too. Use this [where mDNS does "
        "not reach](../teams.md#work-from-home).",
    )
    mdns: bool = setting(
        values.parse_bool,
        _BOOL,
        default=True,
        option=Flag("--mdns", "", "Discover peers on the LAN.", "on, unless CI is set"),
        unset="`true`, or `false` if the environment variable `CI` is set",
        meaning="If true, the node discovers peers through mDNS and the network's DNS SRV record. If false, it uses "
        "neither and does not announce itself.",
    )
    upload_limit: UploadLimit = setting(
        values.parse_upload_limit,
        "auto, off, or a rate per second such as 50Mbit or 6MB",
        default="auto",
        option=Flag(
            "--upload-limit", "RATE", "Limit uploads to peers, per second: 50Mbit, 6MB, 'auto' or 'off'.", "auto"
        ),
        unset="`auto`: unlimited on a wired connection, 50 Mbit/s on Wi-Fi, and 10 Mbit/s to teammates over a VPN "
        "whose address is not in `peer_listen`; no uploads on a metered connection or to the public swarm over "
        "such a VPN; on a battery below 50%, only to teammates that have no other source",
        meaning="This is the maximum rate of uploads to peers, per second. The lowest allowed value is 64 kB, and "
        "`off` removes the limit. Write bits as `50Mbit`, `50Mb` or `50Mbps` and bytes as `6MB` (the ambiguous `6mb` "
        "is read as bytes, with a warning). With an explicit rate, the node also uploads on a low battery, on a "
        "metered connection and to the public swarm over VPNs.",
    )
    metered: bool | None = setting(  # None means that the system decides.
        values.parse_bool_or_auto,
        f"auto, {_BOOL}",
        default="auto",
        option=Flag(
            "--metered", "YES|NO|AUTO", "Treat the connection as metered: do not upload or prefetch.", "auto"
        ),
        unset="`auto`: as NetworkManager reports through `busctl` on Linux, and `false` on other systems",
        meaning="If true, the node treats the connection as metered. It postpones downloads and checks that no "
        "command needs, and uploads only to peers and only if `upload_limit` is set.",
    )
    delta_downloads: bool = setting(
        values.parse_bool,
        _BOOL,
        default=True,
        unset="`true`",
        meaning="If true, the node builds a zip from a cached version of the same module where that is faster, and "
        "[downloads only the files that changed](../internals/downloads.md#delta-downloads). "
        "The upstream must support range requests.",
    )
    seed: bool = setting(
        values.parse_bool,
        _BOOL,
        default=False,
        option=Flag("--seed", "", "Run as a seed: keep copies of the modules that peers download.", "off"),
        unset="`false`",
        meaning="If true, the node is a [seed](../server.md). It copies the verified modules that its peers "
        "download, so that they stay available when those peers are offline.",
    )
    replicate: values.Replicate | None = setting(  # None means that each team's saved answer decides.
        values.parse_replicate,
        "team, own, off or auto",
        default="auto",
        option=Flag(
            "--replicate",
            "WHOSE",
            "Keep the modules that projects need: 'team', 'own' or 'off'.",
            "team after `team create` or `join`, otherwise own",
        ),
        unset="`auto`: `team` in the teams that were set up with `team create`, `init TEAM` or `join`, otherwise "
        "`own`; `off` if the environment variable `CI` is set",
        meaning="With `own`, the node [keeps the modules that this machine's projects need](../offline.md#projects). "
        "With `team`, it also announces those modules to its teams and keeps copies for teammates. With `off`, it "
        "does neither.",
    )
    disk_limit: DiskLimit = setting(
        values.parse_disk_limit,
        "auto, off, a size of at least 1GB such as 20GB, or a percentage of the disk such as 10%",
        default="auto",
        option=Flag(
            "--disk-limit",
            "SIZE",
            "Limit the size of the cache: 20GB, 10%, 'auto' or 'off'.",
            "auto, at most 10GB (100GB for a seed)",
        ),
        unset="`auto`: 10 GB or 10% of the file system, whichever is smaller; for a seed, 100 GB or 50%",
        meaning="The node [evicts modules](../costs.md#disk-space) to keep its cache within this limit. The value "
        "is a size of at least `1GB`, such as `20GB`, `15GiB` or `15Gi`, a share of the file system from `1%` to "
        "`100%`, or `off` for no limit.",
    )
    cooldown: int = setting(  # in days; 0 means off
        values.parse_cooldown,
        "off, or a duration of up to 365 days such as 7d or 2w",
        default="off",
        unset="`off`",
        meaning="The node [hides versions that are newer than this](../policy.md#cooldown) from version lists and "
        "`@latest`. The value is a number of days or weeks, such as `7d` or `2w`, up to 365 days.",
    )
    deny: tuple[Rule, ...] = setting(
        parse_rules,
        _LIST_OF_RULES.format("deny"),
        default=(),
        unset="none",
        meaning="The node refuses the zips of the versions that these [rules](#rules) match, and hides them from "
        "version lists and `@latest`. The environment variable takes patterns, or a TOML list of inline tables.",
    )
    allow: tuple[Rule, ...] = setting(
        parse_rules,
        _LIST_OF_RULES.format("allow"),
        default=(),
        unset="none (everything is allowed)",
        meaning="If there are any `[[allow]]` [rules](#rules), the node denies every version that none of them "
        "matches, including Go toolchains. A `deny` rule takes precedence.",
    )
    swarm: SwarmSetting = setting(
        parse_swarm_setting,
        "public, an invite, or NAME:SECRET with a secret of 64 hex digits",
        default="public",
        option=Flag(
            "--swarm",
            "INVITE",
            "Join this team instead of the public swarm. Prefer P2PMODS_SWARM, because other users can see flags in "
            "the process list.",
            "public",
        ),
        secret=True,
        unset="`public`, but no swarm if the data directory has been used for a team through this setting",
        meaning="With an invite, the node joins that [team](../teams.md) instead of the public swarm. "
        "`NAME:SECRET` works too, but has no addresses and shares no private modules: the name consists of lowercase "
        "letters, digits and hyphens, and the secret of 64 hex digits. Prefer the environment variable or "
        "`config.toml`, because other users can see flags in the process list.",
    )
    name: str | None = setting(  # None means the host name, and "" means no name.
        values.parse_name,
        f'auto, off, or one line of up to {MAX_NAME_LENGTH} characters without < > & " or \\',
        default="auto",
        option=Flag("--name", "NAME", "Show this name to teammates and peers on your subnet, or 'off'.", "host name"),
        unset="`auto`: the host name without its domain",
        meaning="Teammates and peers on your subnet [see this machine under this "
        "name](../SECURITY.md#what-others-on-your-network-can-see). It is one "
        "line of up to 63 characters. With `auto`, only teammates get a name. With `off`, the node sends no name.",
    )
    signers: tuple[str, ...] = setting(  # Empty means all teammates.
        values.parse_signers,
        "a comma-separated list of full node IDs, as `p2pmods status --verbose` shows on each machine",
        default=(),
        may_be_empty=True,
        unset="all teammates",
        meaning="The node trusts [signatures](../SECURITY.md#private-modules) on private modules and compiled "
        "packages only from these teammates. Each entry is a full node ID.",
    )
    need: int = setting(
        values.parse_need,
        "a whole number from 1 to 9999",
        default=1,
        unset="`1`",
        meaning="This many of the `signers` must have signed the same private module version, or the same compiled "
        "package, before the node trusts it. A value above 1 requires at least that many `signers`.",
    )

    @property
    def is_server(self) -> bool:
        return self.seed or self.tls_cert is not None or not self.listen.is_loopback

    @property
    def needs_token(self) -> bool:
        """Whether clients of the module proxy at `listen` must authenticate."""
        return self.api_token is not None or not self.listen.is_loopback

    @property
    def writes_to_bucket(self) -> bool:
        return self.bucket is not None and (self.seed if self.bucket_write is None else self.bucket_write)

    def to_json(self) -> dict[str, SettingReport]:
        """Return each setting's value, without secrets, and its origin, for `p2pmods config --json`."""
        hidden = {"api_token": "(secret)"} if self.api_token else {}
        shown = {**self.texts, **hidden, "deny": format_rules(self.deny), "allow": format_rules(self.allow)}
        return {item.key: {"value": shown[item.key], "origin": self.origins[item.key]} for item in SETTINGS}


SETTINGS: Final = tuple(Setting(item.name, **item.metadata) for item in fields(Config) if item.metadata)
BY_KEY: Final = {setting.key: setting for setting in SETTINGS}
