"""The reports on this machine's projects and their replication."""

from typing import NotRequired, TypedDict


class CopiesReport(TypedDict):
    """The machines that have all announced files of a project, including this one."""

    online: int
    total: int
    partial: bool  # whether a build also needs files that are not announced
    single: int  # announced files that no other machine has


class ProjectPlace(TypedDict):
    """Where a project is. Older nodes omit the optional keys."""

    directory: str
    repository: NotRequired[str]  # a real path that all its worktrees share, or the project's own outside Git
    path: NotRequired[str]  # the project's real path, relative to `repository` if it is in or beside that


class GapReport(TypedDict):
    """The missing module versions of a project that are in one state."""

    state: str  # a `Progress`
    modules: int
    example: str  # PATH@VERSION
    text: str  # all of the above, for people


class WithheldReport(TypedDict):
    """Why background work withholds paths of the project in `directory`."""

    directory: str
    paths: int  # those that the same command releases
    example: str
    reason: str  # a `Reason`, "goproxy" if the node cannot follow the project's list, or "unknown" if it is stopped
    patterns: list[str]  # what GOPRIVATE lacks, if only a pattern ends the reason


class ProjectReport(ProjectPlace):
    """Whether a project can build offline. Older nodes omit the optional keys."""

    at: float
    modules: int
    missing: int  # files; at least 1 if there is a `problem`, so that 0 always means ready
    names: list[str]  # the first missing files
    gaps: NotRequired[list[GapReport]]  # the missing versions, except refused ones
    refused: NotRequired[int]  # how many of the missing files may not be used, such as a denied version's zip
    refusal: NotRequired[str]  # what happened to the first of those versions, or empty
    direct: NotRequired[int]  # how many of the missing files `go` does not request from the node
    withheld: NotRequired[int]  # module paths that background work does not send, because they may be private
    withholding: NotRequired[WithheldReport | None]  # the first reason for that
    problem: NotRequired[str]  # why the project's needs are not fully known, or empty
    added: NotRequired[bool]
    local: NotRequired[bool]
    exists: NotRequired[bool]
    copies: CopiesReport | None  # None unless it is announced to a team


class RestingProject(ProjectPlace):
    """A project that has not been used for a long time. The node no longer reads it, so its readiness is unknown."""

    at: float
    local: bool


class RepositoryReport(TypedDict):
    """All projects of one repository, which people see as one row."""

    directory: str
    repository: str
    state: str  # the first key of `paths`
    worst: str  # the directory of a project in that state
    gaps: NotRequired[list[GapReport]]  # those of that project
    withholding: NotRequired[WithheldReport | None]  # that of one project
    paths: dict[str, list[str]]  # the `path` of each project by its state, the worst first
    get: list[str]  # the first directories to pass to `p2pmods get`
    at: float
    added: bool
    local: bool
    copies: CopiesReport | None  # the fewest of any project


class ProtectionReport(TypedDict):
    """One reason why the node does not delete the last copies of some `versions`, each a PATH@VERSION."""

    reason: str  # a `Cause`
    directory: str  # that of this machine's project, or empty
    text: str  # for people
    versions: list[str]


class MissingProject(TypedDict):
    """A project whose directory is gone, and the irreplaceable `versions` that only such projects protect."""

    directory: str
    until: float  # the Unix time at which its protection ends
    versions: list[str]


class MissingProjectsReport(TypedDict):
    """The missing projects that alone protect an irreplaceable version."""

    count: int
    projects: list[MissingProject]  # those whose protection ends first


class VanishedVersion(TypedDict):
    """A public version that the upstream no longer serves."""

    module: str
    version: str
    projects: list[str]  # the directories of this machine's active projects that need it
    resting: list[str]  # those of its resting projects
    used_by: NotRequired[list[str]]  # both, as a text for each repository
    copies: int  # machines that keep the zip, including this one; Go's module cache does not count
    protected: NotRequired[list[ProtectionReport]]
    here: bool  # whether this machine keeps it
    reason: NotRequired[str]  # the proxy's response, or "" if it is unknown


class VanishedReport(TypedDict):
    """The vanished versions that projects need, and the response to `POST vanished`."""

    count: int
    versions: list[VanishedVersion]  # the fewest copies first; `status` has only the first of them


class ReplicationReport(TypedDict):
    """The background work of a running node."""

    mode: str  # the `replicate` setting as it is in effect: `team` or `own`
    unasked: list[str]  # the teams whose projects this machine would keep if the user agreed
    kept: int  # teammates' projects that are complete on this machine
    skipped: int  # teammates' projects for which `disk_limit` has no room
    problem: str | None  # why files that are missing are not being fetched
    code: str  # that of the problem
    last_copy_bytes: NotRequired[int]  # the size of the protected last copies if they have filled the cache, else 0


class ProjectsReport(TypedDict):
    """`projects --json`, and the response to `GET projects`."""

    projects: list[ProjectReport]
    resting: NotRequired[list[RestingProject]]
    protected: NotRequired[list[ProtectionReport]]  # for the cached versions that those projects do not need
    repositories: NotRequired[list[RepositoryReport]]
    removed: NotRequired[list[str]]  # the real paths of the directories and repositories that the user has removed
    replication: NotRequired[ReplicationReport | None]
    unconfirmed: NotRequired[list[str] | None]  # see `Projects.unconfirmed`


class ProjectCounts(TypedDict):
    """The numbers of projects, or of repositories."""

    count: int
    ready: int
    announced: int
    partial: int
    single: int  # those that need a file that no other machine has
    min_copies: int | None  # of any announced project
    min_online: int | None
    resting: NotRequired[int]  # those that no other key counts


class ProjectsSummary(ProjectCounts):
    """`projects` of `status --json`."""

    by_repository: NotRequired[ProjectCounts]
    repositories: NotRequired[list[RepositoryReport]]
    removed: NotRequired[list[str]]
    withheld: NotRequired[int]  # repositories that have a project with `withheld` paths
    ready_directories: NotRequired[list[str]]  # most recently used first
    unready_directories: NotRequired[list[str]]  # includes the projects whose needs are unknown
    vanished: NotRequired[VanishedReport]
    missing: NotRequired[MissingProjectsReport]
    replication: ReplicationReport | None
    unconfirmed: NotRequired[list[str] | None]  # see `Projects.unconfirmed`


class TeamUseReport(TypedDict):
    """The IDs of the teammates that have a version's zip, and of those whose projects need it."""

    have: list[str]
    need: list[str]
