"""Wait for a seed to copy its peers' modules."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from tests.polling import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.world import Client


async def seed_report(client: Client) -> dict[str, Any]:
    report: dict[str, Any] = (await client.status())["mesh"]["seed"]
    return report


async def wait_report(seed: Client, condition: Callable[[dict[str, Any]], bool]) -> None:

    async def is_satisfied() -> bool:
        return condition(await seed_report(seed))

    await wait_until(is_satisfied, interval=0.05)


async def wait_copied(seed: Client, *modules: ModuleVersion) -> None:
    """Wait until the seed has copied these zips and its queue is empty."""
    await wait_report(seed, lambda report: (report["copied"], report["waiting"]) == (len(modules), 0))
    await wait_until(lambda: all(has_zip(seed, module) for module in modules))


def has_zip(client: Client, module: ModuleVersion) -> bool:
    """Return whether the node has the module's zip. It may have the metadata anyway, as its home."""
    return bool(client.node.store.indexed_copies(FileKey(module, FileKind.ZIP)))
