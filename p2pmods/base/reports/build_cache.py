"""The reports on the shared build cache: its part of `status`, and `p2pmods build-cache status`."""

from typing import NotRequired, TypedDict


class PackageCounts(TypedDict):
    """A number of compiled packages and their total size."""

    packages: int
    bytes: int


class BuildCacheReport(TypedDict):
    """The contents of the shared build cache."""

    own: PackageCounts  # compiled on this machine, and offered to teammates
    taken: PackageCounts  # downloaded from teammates
    today: NotRequired[PackageCounts]  # the part of `taken` that was downloaded since midnight


class PackageTraffic(TypedDict):
    """Compiled packages exchanged since the node started. The sizes are compressed, as they were transferred."""

    given: PackageCounts  # uploaded
    received: PackageCounts


class BuildCacheTraffic(PackageTraffic):
    """Compiled packages exchanged with all teammates since the node started."""

    peers: dict[str, PackageTraffic]  # by node ID; only teammates with any traffic


class CommandPackages(TypedDict):
    """The compiled packages that the node downloaded for one `go` command."""

    packages: int
    peers: int  # how many teammates sent them


class CommandPackagesSection(TypedDict):
    """The part of a recent command's report that is present only if it received compiled packages."""

    compiled: NotRequired[CommandPackages]


class BuildCacheStatus(BuildCacheReport):
    """`build-cache status --json`."""

    enabled: bool
    trimpath: bool  # whether `go` builds with -trimpath, without which only the standard library is shared
    running: bool  # whether the node is running
    teams: dict[str, int]  # the number of teammates online, by team
    traffic: BuildCacheTraffic | None  # None unless the node is running
    problems: list[str]  # why packages are not being shared although the cache is enabled
