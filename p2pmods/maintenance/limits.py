"""Limits for background work on the store. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class UpkeepLimits:
    """Work on the disk beside the builds. More often notices sooner, and costs them processor and disk."""

    share: float = 0.1  # of the time for go's module cache: work of t seconds is followed by a rest of t / share - t
    unrested: float = 0.5  # at the start without rests: `up` waits so long for the number of modules
    rescan: float = 300.0  # between two scans of the module cache
    first_scrub: float = 60.0  # until the store is first read through: the build that started the node goes first
    rescrub: float = 3600.0  # until the next time
    first_look: float = 10.0  # at the store's size: soon, as many nodes live for one build only
    look: float = 60.0  # between two looks at its size, and at whether the disk takes writes
    look_unwritable: float = 10.0  # the same while it takes none
    look_stuck: float = 600.0  # the same when the store stayed too large, as all of it is in use
    located: int = 512  # zips that the directory is asked about at once
    locating: float = 30.0  # for all its answers; a zip not located by then counts as the last copy
    evicted: int = 16  # zips, before a build gets its turn
    for_peers: int = 512 << 20  # bytes of zips that only other nodes wanted, or …
    for_peers_part: int = 20  # … the disk limit / this, if that is less
