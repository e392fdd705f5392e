"""Publish versions of a given age, and read which of them a node lists."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from p2pmods.go.gomod.info import Info, format_info
from p2pmods.go.gomod.module import ModuleVersion
from tests.world import WIDGET, Client, World

LIST = "/example.org/acme/widget/@v/list"
LATEST = "/example.org/acme/widget/@latest"


def widget(version: str) -> ModuleVersion:
    return ModuleVersion(WIDGET.path, version)


def ago(days: float) -> str:
    return (datetime.now(UTC) - timedelta(days=days)).strftime("%Y-%m-%dT%H:%M:%SZ")


def publish(world: World, *versions: str, days: float | None = None) -> None:
    """Publish versions whose `.info` files claim an age of `days`, or by default a time in 2024."""
    for version in versions:
        world.publish(widget(version))
        if days is not None:
            set_info_time(world, version, ago(days))


def set_info_time(world: World, version: str, time: str | None) -> None:
    world.upstream.files[f"{LIST.removesuffix('list')}{version}.info"] = format_info(Info(version, time))


async def listed(node: Client) -> str:
    response = await node.get(LIST)
    assert response.status_code == 200, response.text
    return " ".join(response.text.split())
