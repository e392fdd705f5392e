"""The limits of sharing compiled packages. Times are in seconds, sizes in bytes."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class CompiledLimits:
    look: float = 0.2  # between two checks of a running build
    look_off: float = 1.0  # between two checks of whether build-cache is on
    scan_interval: float = 3.0  # between two searches for builds that use an unwatched temporary directory
    max_scan_gap: float = 1.0  # after a longer pause between two checks, a whole build may have been missed
    cleanup_delay: float = 2.0  # before evicting packages after a build, and between attempts to delete their files
    go: float = 120.0  # for `go env` and `go list`, which compile nothing and take a second
    compile_timeout: float = 1800.0  # for compiling packages again in order to check them
    listed: int = 64 << 20  # of their output: 20,000 packages
    fresh: float = 600.0  # for which teammates are not asked again about a build that lacked nothing
    words: int = 8 << 20  # of one member's answer: 30,000 packages
    asking: float = 3.0  # for the first answers that are enough, …
    others: float = 0.25  # … and for the others after that: what a silent member costs
    size: int = 128 << 20  # of one package, which is in memory twice; a larger one is compiled here
    under_way: int = 4  # packages; fewer leave the line idle between two, more take the processors from go
    package: float = 300.0  # for one, if it does not come too slowly: the largest, packed, at 1 Mbit/s
    taken: int = 5 << 30  # of all that was taken, beyond which the oldest goes: ten builds like Caddy's
    free: int = 1 << 30  # that stay free on the disk of go's cache
    own: int = 200_000  # packages in the index that were compiled here; the oldest goes first
    quiet: float = 3600.0  # without a go command, after which …
    again: int = 5  # … so many packages that were taken are compiled again
    evidence: float = 10.0  # for the two files of an alarm
    notices: tuple[float, int] = (1 / 600, 20)  # alarms a second, and at once, that one member can raise here …
    all_notices: tuple[float, int] = (1 / 60, 100)  # … and all together
