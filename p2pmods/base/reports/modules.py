"""The reports on modules in the cache: `why`, `verify`, `rm`, `clean`, `publish` and `import`."""

from typing import Any, NotRequired, Required, TypedDict

from p2pmods.base.reports.alarms import AlarmSummary
from p2pmods.base.reports.common import SourceReport, TrafficReport
from p2pmods.base.reports.projects import ProtectionReport, TeamUseReport, VanishedVersion


class EvidenceReport(TypedDict, total=False):
    """One reason to trust a file. The comment on each optional key names the `kind` that has it."""

    kind: Required[str]
    database: str  # "sumdb"
    record: int  # "sumdb"
    tree: int  # "sumdb"
    origin: str  # "pin"
    signers: list[str]  # "signed"
    upstream: str  # "upstream"
    directory: str  # "module-cache"
    peer: str  # "peer"
    publisher: str  # "published"


class FileFacts(TypedDict):
    """What the store knows about a file. The audit log has the same keys."""

    size: int
    sha256: str
    h1: str | None
    source: SourceReport
    evidence: list[EvidenceReport]


class FileReport(FileFacts):
    """A cached file."""

    name: str  # "info", "mod" or "zip"
    proven: bool


class PinnedFileReport(TypedDict):
    """A file that is served only to commands whose go.sum lists its hash."""

    name: str
    size: int
    h1: str | None
    source: SourceReport


class RefusalReport(TypedDict):
    """A download that was rejected."""

    name: str
    source: SourceReport
    reason: str


class MarkReport(TypedDict):
    """Why a version is blocked."""

    state: str  # "removed", "poisoned", "malware", "blocked" or "denied"
    name: str | None  # the kind of file that caused it, if any
    reason: str
    at: float  # 0 for "denied"


class RulesReport(TypedDict):
    """The number of rules that are in effect."""

    deny: int
    allow: int
    problem: str | None  # why the latest change to config.toml was not applied


class DeniedVersion(TypedDict):
    """A version that the node refuses. `state` is that of its mark, which an older node omits."""

    module: str
    version: str
    state: NotRequired[str]
    reason: str


class UploadReport(TypedDict):
    """A node that received all or part of a private file from this one."""

    to: str
    at: float


class CooldownReport(TypedDict):
    """The cooldown of a version that is still hidden."""

    days: int
    until: str  # UTC date
    since: str  # UTC date
    record: int | None  # the checksum record first seen on `since`; None if the date comes from the `.info` file


class CompiledPackage(TypedDict):
    """A package in the shared build cache."""

    package: str
    module: str
    sha256: str
    size: int
    by: list[str]  # node IDs; empty if this machine compiled it
    at: float


class WhyReport(TypedDict):
    """`why MODULE@VERSION --json`."""

    module: str
    version: str
    files: list[FileReport]
    pinned: NotRequired[list[PinnedFileReport]]
    refused: NotRequired[list[RefusalReport]]
    marks: NotRequired[list[MarkReport]]  # why the version is blocked
    alarms: list[AlarmSummary]
    cooldown: NotRequired[CooldownReport | None]
    given: NotRequired[list[UploadReport]]  # uploads to teammates
    private: NotRequired[bool]  # whether the path is exempt from the checksum database
    withheld: NotRequired[str | None]  # why background work does not send the path
    compiled: NotRequired[list[CompiledPackage]]
    projects: NotRequired[list[str]]  # the directories of this machine's projects that use it
    resting: NotRequired[list[str]]  # those of the resting projects that last used it
    used_by: NotRequired[list[str]]  # both, as a text for each repository
    protected: NotRequired[list[ProtectionReport]]
    team: NotRequired[TeamUseReport | None]
    vanished: NotRequired[VanishedVersion | None]


class CachedVersion(TypedDict):
    """A module version that matches a search."""

    module: str
    version: str
    bytes: int  # the size of its largest file
    proven: bool
    zip: NotRequired[bool]  # False if only its go.mod is cached
    private: NotRequired[bool]


class SearchReport(TypedDict):
    """`why MODULE --json`, the response to `GET held`."""

    count: int  # all matches, of which `modules` has the first
    modules: list[CachedVersion]
    compiled: NotRequired[list[CompiledPackage]]


class DamagedFile(TypedDict):
    """A stored file that no longer matches its hash."""

    module: str
    file: str
    reason: str


class VerifyReport(TypedDict):
    """`verify --json`."""

    checked: int
    bad: list[DamagedFile]


class RemovalReport(TypedDict):
    """`rm --json`."""

    removed: list[str]
    missing: list[str]  # not cached
    blocked: NotRequired[list[str]]  # the versions of both lists; an older node blocks only those that it has removed
    bucket: NotRequired[str]  # the URL of the node's bucket, which keeps its copies


class PublishReport(TypedDict):
    """`publish --json`, the response to an upload."""

    module: str
    version: str
    h1: str
    new: bool  # False if the same content already existed
    public: bool  # whether the checksum database lists it
    swarms: list[str]  # the teams that share the path


class ImportReport(TypedDict):
    """The response to `POST import`."""

    files: list[tuple[str, str, int, str]]  # name, outcome, size, and the reason for a refusal


class ImportPlanReport(TypedDict):
    """The response to `POST import-plan`: what the directory must contain before `POST import`."""

    files: list[str]  # the names of the files that the node lacks
    private: list[str]  # those among them that only a signed manifest can verify
    names: list[str]  # the paths of the checksum database's files that the node needs but did not find


class ProveReport(TypedDict):
    """The response to `POST prove`."""

    unproven: int | None  # files that are still unverified; None if that cannot be determined


class LocationsReport(TypedDict):
    """The response to `POST check`. It repeats the request's `[path, version, kind]` items, even invalid ones."""

    here: list[Any]
    peer: list[Any]  # each item has the IDs of the peers appended
    nowhere: list[Any]
    denied: NotRequired[list[DeniedVersion]]  # the versions of the requested files that the node refuses
    toolchain: str | None


class CleanReport(TypedDict):
    """`clean --json`: the zips that were evicted, and those that were kept. Published zips are always kept."""

    freed: TrafficReport
    projects: TrafficReport  # needed by this machine's projects
    team: TrafficReport  # needed by teammates' projects
    irreplaceable: TrafficReport  # needed by no project, but perhaps not available again
    linked: NotRequired[TrafficReport]  # shared with Go's module cache, so deleting them would free nothing
    offline: bool  # whether the upstream is off or known to be unreachable
