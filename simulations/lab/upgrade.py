"""All machines upgrade a project at once. The LAN should download no more than one machine's deltas."""

from __future__ import annotations

import shutil
import subprocess
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.lab.flash_crowd import common_flags
from simulations.lab.machines import Project, control, wait_until
from simulations.lab.projects import VERIFICATION_TIMEOUT

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.bench.upgrade_mirrors import Upgrade
    from simulations.lab.flash_crowd import StormResult
    from simulations.lab.machines import Machine

MAX_RATIO: Final = 1.1  # The target for the LAN's upstream bytes, divided by those of one machine alone.


def new_release(upgrade: Upgrade) -> Project:
    """Return the project that the machines upgrade to."""
    mirror = upgrade.mirror
    return Project(upgrade.name, mirror.graph.directory, mirror.modules, mirror.proxy.gosumdb, is_upgrade=True)


def install_old_release(upgrade: Upgrade, machines: Sequence[Machine]) -> None:
    """Fill the machines' module caches with the old release's modules, as if their nodes had run for a while.

    A new node verifies the whole module cache, which is traffic that the upgrade does not cause. The first machine
    does that beforehand, for which the upstream must be running, and the others get a copy of its data directory.
    """
    first, *others = machines
    old = Project(upgrade.name, upgrade.old.directory, upgrade.mirror.modules, "off")
    with first.fresh_download(old, old.modules.as_uri()) as go:
        errors = go.communicate()[1]
    if go.returncode:
        raise BenchFailed(f"cannot download the old release: {errors.strip()}")
    for machine in others:
        subprocess.run(["cp", "-al", first.directory / "modcache", machine.directory], check=True)
    with first.node(*common_flags(new_release(upgrade)), "--no-mesh"):
        wait_until(lambda: control(first, "status")["held"]["unproven"] == 0, VERIFICATION_TIMEOUT, interval=1.0)
    for machine in others:
        shutil.copytree(first.data, machine.data, ignore=shutil.ignore_patterns("identity.key"))


def table(alone: StormResult, together: StormResult) -> list[tuple[str, ...]]:
    """Return a row for each storm."""
    rows: list[tuple[str, ...]] = [("machines", "time", "whole zips", "zip bytes sent", "all bytes sent", "/ alone")]
    for storm in (alone, together):
        sizes = [f"{size / 1e6:.2f} MB" for size in (storm.distinct_zip_bytes, storm.zip_bytes, storm.upstream_bytes)]
        ratio = storm.upstream_bytes / alone.upstream_bytes
        rows.append((str(len(storm.downloads)), f"{storm.seconds:.1f} s", *sizes, f"{ratio:.3f}"))
    return rows
