"""The reports on what a command has downloaded: sessions, recent `go` commands, and `p2pmods get`."""

from typing import NotRequired, TypedDict

from p2pmods.base.reports.build_cache import CommandPackages
from p2pmods.base.reports.common import TrafficReport


class OpenedSession(TypedDict):
    """The response to `POST sessions`."""

    token: str
    url: str  # the value for GOPROXY
    offline: NotRequired[bool]
    patterns: NotRequired[str]  # private paths that the node's teams share, or that were published on it


class ProgressReport(TypedDict):
    """The response to `GET progress/TOKEN`."""

    awaited: list[str]  # pending requests, oldest first
    modules: int
    zip_count: NotRequired[int]
    bytes: int  # without those that delta downloads saved
    outage: NotRequired[str]  # describes an upstream outage, or is empty


class ServedReport(TypedDict):
    """The response to `GET served/TOKEN`."""

    files: list[tuple[str, str, str, int]]  # path, version, kind and size
    private: list[str]  # the private ones among the paths


class PrivateModulesReport(TypedDict):
    """The response to `GET private`."""

    patterns: list[str]  # those whose paths the node sends to no proxy, even for a command that it cannot inspect
    paths: list[str]  # private module paths in the store
    projects: list[tuple[str, str]]  # a private module path, and the directory of a known project that may have it


class FailedDownload(TypedDict):
    """A request of one command that failed. A failure that the command itself detects has no optional keys."""

    name: str
    verdict: NotRequired[str]
    reason: str
    tried: NotRequired[list[list[str]]]  # pairs of a source and its response
    advice: NotRequired[str]


class OldAnswerReport(TypedDict):
    """A version list or query that was answered from the cache, because the upstream failed."""

    at: float
    name: str
    version: str  # the result of the query, or the newest version in the list
    reason: str


class SourceCounts(TypedDict):
    """What came from one kind of source."""

    modules: int
    files: int
    bytes: int


class FileCounts(TypedDict):
    """Counts of a command's zips, or of the go.mod files that it needed without their zips."""

    count: int
    sources: dict[str, int]
    peers: NotRequired[int]  # how many peers sent them
    private: NotRequired[int]
    unproven: NotRequired[int]


class ProviderCounts(TypedDict):
    """How many peers sent files to a command."""

    colleagues: int  # teammates, and peers in this machine's subnet
    strangers: int  # all others
    teammates: NotRequired[int]  # a subset of `colleagues`


class DownloadTotals(TypedDict):
    """What one command has downloaded."""

    modules: int  # every version of which any file was served
    bytes: int
    sources: dict[str, SourceCounts]
    zips: NotRequired[FileCounts]  # the versions that `go` reports as downloads
    go_mods: NotRequired[FileCounts]  # the versions of which it needed only go.mod
    deltas: NotRequired[TrafficReport]  # the zips that came by delta download, and how many of `bytes` that saved


class DownloadSummary(DownloadTotals):
    """What one command has downloaded, from whom, and which of its requests failed."""

    private: NotRequired[int]  # versions that the checksum database cannot verify
    missing: list[FailedDownload]  # the requests that failed
    waited_s: NotRequired[float]  # time during which at least one request was pending
    givers: NotRequired[ProviderCounts | None]  # the peers that sent files


class PrefetchReport(TypedDict):
    """The files that were prefetched for a command."""

    files: int
    bytes: int
    vain_files: int  # prefetched files that the command never requested
    vain_bytes: int


class SessionCounts(DownloadSummary):
    """The full statistics of one command."""

    requests: int
    unproven: int  # unverified public files
    held_back: NotRequired[list[str]]  # versions that the cooldown withheld
    old_answers: NotRequired[list[OldAnswerReport]]
    ahead: NotRequired[PrefetchReport]  # what was prefetched
    trouble: NotRequired[str | None]  # why files could not be cached; only for a session that uses the disk reserve
    mismatched: NotRequired[list[str]]  # files that were served before the checksum database contradicted them


class SessionReport(SessionCounts):
    """The response to `GET sessions/TOKEN` and `DELETE sessions/TOKEN`."""

    elapsed_s: float


class CommandReport(DownloadSummary):
    """A recent `go` command, as `status` lists it."""

    command: str
    directory: str
    count: int  # an editor's commands in one directory are merged
    at: float
    running: bool
    compiled: NotRequired[CommandPackages]  # only if any were downloaded


class CompiledCounts(TypedDict):
    """The response to `POST compiled`."""

    taken: int  # compiled packages downloaded from teammates
    bytes: int


class CompiledSection(TypedDict):
    """The part of `get --json` that only `--build` adds."""

    compiled: NotRequired[CompiledCounts]


class CoveredReport(TypedDict):
    """The module directories in the working tree, and the other branches and tags, that `get` has covered."""

    directories: list[str]
    refs: list[str]


class GetReport(DownloadTotals, CompiledSection):
    """`get --json`."""

    unproven: int  # unverified public files
    failed: list[FailedDownload]
    covered: CoveredReport
    not_covered: list[FailedDownload]
