"""The report of `p2pmods status`.

To add a field, declare it here, fill it in, and print it in `cli/report/status_summary.py`. A field that describes
the running node is filled in by `node/status.py`. One that can be read from the data directory, even when no
node is running, is filled in by `node/control/store_reports.py`.
"""

from typing import Literal, NotRequired, TypedDict

from p2pmods.base.reports.alarms import AlarmSummary
from p2pmods.base.reports.build_cache import BuildCacheReport, BuildCacheTraffic
from p2pmods.base.reports.cli_json_output import SettingReport
from p2pmods.base.reports.common import TrafficReport
from p2pmods.base.reports.mesh import MeshReport, NearbyReport, PeerSummary, SwarmReport
from p2pmods.base.reports.modules import RulesReport
from p2pmods.base.reports.projects import ProjectsSummary
from p2pmods.base.reports.refusals import RefusedVersion
from p2pmods.base.reports.sessions import CommandReport, OldAnswerReport


class UsageReport(TypedDict):
    """The contents of a cache."""

    modules: int  # includes versions with only a go.mod file
    zips: NotRequired[int | None]  # None until counted
    files: int
    bytes: int


class CacheReport(UsageReport):
    """The contents and the limit of the node's cache."""

    unproven: int | None  # unverified files; None until counted
    private: NotRequired[int | None]  # versions of private modules with a zip; None until counted
    linked: NotRequired[int]  # the part of `bytes` in hard links into Go's module cache, which the limit ignores
    limit: int | None
    over: bool  # whether the cache is full enough for eviction
    module_cache: NotRequired[UsageReport | None]  # what only Go's module cache has; None until counted


class UpstreamReport(TypedDict):
    """Whether the upstream is reachable. A stopped node reports only `state`."""

    state: str  # "online", "offline" or "off"
    asked: NotRequired[bool]  # False until the first request, when "online" is only an assumption
    steps: NotRequired[list[str]]  # the GOPROXY entries
    last_success: NotRequired[float | None]
    unreachable: NotRequired[list[str]]  # the names of the hosts that have stopped responding
    has_worked: NotRequired[bool]  # whether these GOPROXY entries are known to have responded, in any run


class SumdbReport(TypedDict):
    """The state of the checksum database client."""

    name: str
    state: str  # "ok", "unreached" (no tree head yet), "frozen" (after conflicting tree heads) or "off"
    tree: int | None  # the size of the latest verified tree
    records: int
    problem: str | None
    failure: NotRequired[str | None]  # why it is "unreached", or None if no request has failed


class BucketUploadsReport(TypedDict):
    """The uploads to the bucket. The totals are since the node started."""

    queued: int | None  # module versions; None until counted
    files: int
    bytes: int
    errors: int
    problem: str | None  # why uploads are failing


class BucketReport(TypedDict):
    """The node's bucket."""

    url: str
    private: bool  # whether it also has private modules
    problem: str | None  # why reads are failing
    uploads: BucketUploadsReport | None  # None if the node only reads


class HttpsReport(TypedDict):
    """The HTTPS listener of a team server."""

    url: str | None  # at which this machine reaches it
    expires: float  # the Unix time at which its certificate expires


class DockerReport(TypedDict):
    """The listener on Docker's bridge."""

    url: str | None  # GOPROXY for containers, or None if the node is not listening
    problem: str | None  # why it is not
    hint: str  # how to build with it, or what to do about the problem
    is_waiting: bool  # whether the problem is only that the bridge does not exist yet


class PrivacyReport(TypedDict):
    """The private patterns."""

    patterns: str  # those in effect
    shells: list[str]  # those known only from a command's environment or a former team
    problems: list[str]  # entries in the Go settings that have no effect
    unlisted: NotRequired[str]  # the patterns in GOPRIVATE that the `private` setting omits


class UninspectedReport(TypedDict):
    """The latest `go` command of the node's user that the node could not inspect."""

    at: float
    cause: str  # completes "because it …"
    hint: str


class FailureReport(TypedDict):
    """A recent request that no source could serve."""

    at: float
    name: str
    verdict: str  # a value of `FailureVerdict`
    hint: str  # the likely cause
    tried: list[list[str]]  # pairs of a source and its response
    advice: NotRequired[str]
    policy: NotRequired[str]  # "cooldown" or a `MarkState` if the request was refused on purpose, and otherwise empty


class FailingHost(TypedDict):
    """An upstream host whose last request failed."""

    host: str
    reason: str
    code: NotRequired[str]  # a `problems.Code`, or empty


class RejectedLogin(TypedDict):
    """A login that background work has stopped sending."""

    host: str
    source: str  # "goauth" (which includes netrc), "goproxy" or "web_proxy"


class HealthReport(TypedDict):
    """Problems in the node's environment. The optional keys need a mesh."""

    clock_error: float | None  # seconds by which the local clock is ahead of the upstream's
    failing: list[FailingHost]
    rejected_logins: NotRequired[list[RejectedLogin]]
    captive: bool  # whether a captive portal responds instead of the upstream
    mdns: NotRequired[str | None]  # why mDNS is not working although it is enabled
    silent: NotRequired[int]  # nodes that mDNS discovered but that do not respond
    # "alone" if a VPN is the only network, "beside" if there is another, None without a VPN
    vpn: NotRequired[str | None]
    outdated: NotRequired[list[str]]  # the IDs of peers that did not support a request


class GuestReport(TypedDict):
    """What one guest of `p2pmods share` has downloaded."""

    address: str
    modules: list[str]
    files: int
    bytes: int


class ShareReport(TypedDict):
    """An open `p2pmods share`."""

    urls: list[str]
    line: str  # the shell command that guests run
    clients: list[GuestReport]  # the most recent one last
    # Older nodes omit the remaining keys.
    downloaded: NotRequired[int]  # bytes from the upstream for guests
    missing: NotRequired[list[str]]  # the targets of `p2pmods get` that guests lacked
    cached_only: NotRequired[str | None]  # why the node does not download for guests


class SavedReport(TypedDict):
    """The downloads that this machine has avoided. `build_cache` counts the compilations."""

    peers: TrafficReport  # files that came from peers instead of the upstream
    cache: TrafficReport  # files that a build got from the cache
    deltas: NotRequired[TrafficReport]  # zips that came by delta download, and the bytes that this saved


class BackgroundReport(TypedDict):
    """The files that the node has downloaded for later builds and for teammates, whether or not they were used."""

    peers: TrafficReport
    upstream: TrafficReport  # includes the bucket


class BenefitReport(TypedDict):
    """What the node has done for this machine, and at what cost."""

    outage_commands: int  # `go` commands that got their modules while the source was known to be down
    saved: SavedReport
    background: BackgroundReport


class GoReport(TypedDict):
    """Whether the `go` command uses the node without `p2pmods run`."""

    set_up: bool  # whether `p2pmods setup` has been run and not undone
    uses_node: bool  # whether GOPROXY leads to the node
    after_proxy: NotRequired[bool]  # whether `go` tries another proxy before the node
    strict: bool  # whether the node is the only entry
    exposes_private: NotRequired[bool]  # whether GONOPROXY routes private paths to the node, but GOPROXY does not
    via_git: NotRequired[str]  # the teams' private paths that `go` downloads from Git by itself, as patterns
    off: NotRequired[bool]  # present after `p2pmods off`, until `p2pmods on`


class ReachReport(TypedDict):
    """The destinations that a process has just tried."""

    reached: list[str]
    unreachable: dict[str, str]  # the cause for each


class SettingsReport(TypedDict, total=False):
    """What the health checks need to know about the node's settings."""

    sumdb: bool  # whether there is a checksum database
    cooldown: bool
    signers: bool
    module_cache: bool  # whether the node may use Go's module cache
    detects_metered: bool  # whether `metered` is left to detection
    invite_addresses: list[str]  # the peer addresses that only invites list
    allows_nearby: NotRequired[bool]
    unset_team: str  # why the node stays out of the public swarm although no team is set, with a hint; or empty


class AttentionItem(TypedDict):
    """A problem that the user should look into."""

    text: str
    hint: str  # may be empty


class GitHostReport(TypedDict):
    """The result of trying one module on a Git host. A host whose state is "rejected" has refused the login."""

    host: str
    state: Literal["up", "down", "rejected", "unknown"]
    reason: str  # empty if it is up


class GitHostsReport(TypedDict):
    """The response to `GET git-hosts`."""

    hosts: list[GitHostReport]
    summary: list[str]  # a text for each host
    attention: list[AttentionItem]  # a problem for each host that is down


class VerdictReport(TypedDict):
    """The summary with which `status` and the dashboard begin."""

    ok: bool  # whether the node is running, `go` uses it (or it is a server) and nothing needs attention
    text: str
    attention: list[AttentionItem]  # the most important first
    outage: NotRequired[list[str]]  # lines that say what is down and which projects still build


class ConfigReport(TypedDict):
    """How the settings of a running node differ from those in its files."""

    restart_needed: list[str]  # the keys of the settings that have changed since the start
    problem: str | None  # an invalid value, which would keep the node from starting again
    overrides: dict[str, SettingReport]  # the settings from its flags and environment


class StatusReport(TypedDict):
    """`status --json`. `api` is None if no node is running."""

    node_id: str | None
    name: NotRequired[str | None]
    version: str | None
    api: str | None  # the URL of the module proxy
    peer: str | None  # the address on which the node listens for peers
    uptime_s: float | None
    held: CacheReport  # the contents of the cache
    quarantined: int
    traffic: dict[str, TrafficReport]  # files served to clients, by source kind, over all runs
    given: TrafficReport  # files uploaded to peers, over all runs
    deltas: NotRequired[TrafficReport]  # delta downloads over all runs, and the bytes of `traffic` that they saved
    today: NotRequired[dict[str, TrafficReport]]  # `traffic` since midnight
    saved_today: NotRequired[SavedReport]
    last_30_days: NotRequired[BenefitReport]
    commands: NotRequired[list[CommandReport]]  # newest first
    upstream: UpstreamReport
    peers: list[PeerSummary]
    mesh: MeshReport
    swarms: NotRequired[list[SwarmReport]]
    all_peers: NotRequired[list[PeerSummary]]  # of all swarms, each machine once
    failures: list[FailureReport]
    alarms: list[AlarmSummary]
    trouble: str | None  # why new files are not being cached
    build_cache: NotRequired[BuildCacheReport]  # only while the shared build cache is on
    projects: NotRequired[ProjectsSummary]
    settings: NotRequired[SettingsReport]
    nearby: NotRequired[NearbyReport]  # only until it ends
    open_to: NotRequired[list[str]]  # describes the clients other than peers and this machine's own commands
    go: NotRequired[GoReport]  # as the node sees it; `status --json` also considers the variables of its own shell
    verdict: NotRequired[VerdictReport]  # likewise
    notices: NotRequired[list[AttentionItem]]  # likewise; they do not affect the verdict
    starts_on_demand: NotRequired[bool]  # only in `status --json`: stopped, but the next request starts the node

    # Only a running node reports these.
    private: NotRequired[PrivacyReport]
    old_answers: NotRequired[list[OldAnswerReport]]  # newest last
    uninspected: NotRequired[UninspectedReport | None]
    share: NotRequired[ShareReport | None]
    health: NotRequired[HealthReport]
    sumdb: NotRequired[SumdbReport]
    compiled: NotRequired[BuildCacheTraffic]
    https: NotRequired[HttpsReport]  # only if `tls_cert` is set
    docker: NotRequired[DockerReport]  # only if `docker` is set
    unsupported_go: NotRequired[list[str]]  # the Go versions in use whose compiled packages cannot be shared
    gonoproxy_withdrawn: NotRequired[bool]  # present once the node has removed its GONOPROXY from Go's settings
    serves_remote: NotRequired[bool]  # whether `listen` is an address other than loopback
    rules: NotRequired[RulesReport]
    config: NotRequired[ConfigReport]
    denied_private: NotRequired[list[str]]  # the denied private versions that are still in the data directory
    refused_in_use: NotRequired[list[RefusedVersion]]  # only in `status --json`: taken from Go's module cache
    bucket: NotRequired[BucketReport]  # only if a bucket is configured
