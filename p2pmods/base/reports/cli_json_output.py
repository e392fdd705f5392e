"""The `--json` output that commands assemble themselves: `check`, `config`, `doctor`, `hash`, `service`, `setup`."""

from typing import NotRequired, TypedDict

from p2pmods.base.reports.modules import DeniedVersion
from p2pmods.base.reports.projects import VanishedVersion


class ToolchainReport(TypedDict):
    """The Go toolchain that a project needs."""

    name: str
    file: str


class CheckReport(TypedDict):
    """`check --json`."""

    root: str  # the project's directory
    needed: int  # the number of files that it needs
    here: list[str]  # the files that are cached on this machine
    peer: list[str]  # the files that only a peer has
    nowhere: list[str]  # the files that nobody has
    denied: list[DeniedVersion]  # the versions that it needs and that the node refuses to serve
    vanished: list[VanishedVersion] | None  # those that the upstream no longer serves; None if that is unknown
    holders: dict[str, list[str]] | None  # the peers that have each file in `peer`; None if no node is running
    toolchain: ToolchainReport | None
    builds: bool  # whether the project can build offline
    complaints: list[str]  # errors from `go` that are not caused by a missing file
    decided_by: str  # "go" or "go.sum"


class SettingReport(TypedDict):
    """One setting in `config --json`."""

    value: str
    origin: str


class DoctorCheck(TypedDict):
    """The result of one check."""

    name: str
    ok: bool  # False if the check failed
    severity: str  # "passed", "skipped", "notice" or "failed"
    checked: bool  # False if there was nothing to check, or no way to check it
    text: str
    cure: str | None  # the suggested fix


class DoctorReport(TypedDict):
    """`doctor --json`."""

    checks: list[DoctorCheck]
    set_up: bool  # False until a node has run, `go` has been pointed at it, or a team has been joined


class HashReport(TypedDict):
    """`hash --json`."""

    file: str
    h1: str
    sha256: str
    files: int
    unpacked: int  # the total size of the files in the zip


class ServiceReport(TypedDict):
    """`service status --json`."""

    installed: str | None  # the service's file
    running: bool
    since: float | None
    data: str
    socket: NotRequired[str | None]  # the address at which the service manager listens for the node
    background: NotRequired[bool]  # whether the node runs in the background, without a service manager


class SetupReport(TypedDict):
    """`setup --print --json`."""

    goproxy: str  # the effective value
    in_go_env_file: str | None  # the value set with `go env -w`
    set_up: bool
    would_be: str  # the value of GOPROXY after `p2pmods setup`
    command: list[str]
    undo: list[str]
