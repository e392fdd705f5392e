"""Start teammates that replicate, and wait for their copies."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from tests.builds.projects.samples import wait_summary
from tests.mesh.private_modules import LIB, TEAM
from tests.mesh.private_swarms import join, wait_members
from tests.polling import wait_until

GADGET = ModuleVersion("example.org/acme/gadget", "v1.0.0")
AGREED = replace(TEAM, replicates=True)


def has(node, module, kind="zip"):
    return node.node.store.has(FileKey(module, FileKind(kind)))


def has_copy(node, module):
    """Return whether the zip is in the data directory, stored or pinned."""
    return bool(node.node.store.kept.hashes(FileKey(module, FileKind.ZIP)))


def evict_quickly(world):
    """Let the nodes that start from now on evict any file at once."""
    maintenance = replace(world.limits.maintenance, first_check_delay=0, check_interval=0.2, stuck_check_interval=0.2)
    store = replace(world.limits.store, in_use_duration=0)
    world.limits = replace(world.limits, maintenance=maintenance, store=store)


async def wait_kept(node, module):
    await wait_until(lambda: all(has(node, module, kind) for kind in ("info", "mod", "zip")))


async def start(cluster, name, *others, team=AGREED, **settings):
    """Start a teammate that has run `p2pmods join`, and that downloads private modules from a corporate proxy."""
    own = {"swarm": f"{name}:{TEAM.secret.hex()}", "no_proxy": "", "no_sumdb": "corp.example", "replicate": "auto"}
    client = await cluster.start(name, **{**own, **settings})
    await join(client, *others, swarm=team)
    await wait_members(client, len(others), TEAM.name)
    return client


async def wait_copies(node, total, online=None):
    expected = total, online or total
    return await wait_summary(node, lambda summary: (summary["min_copies"], summary["min_online"]) == expected)


async def wait_private_copy(node):
    store = node.node.store
    await wait_until(lambda: len(store.pinned.files_for(LIB)) == 2)
    await wait_until(lambda: (kept := store.copied_manifests.read(LIB)) and kept.manifest.zip_h1)


def catalogs_of(node, swarm=TEAM):
    """Return the node's catalogs of the team, or None until its background task has loaded them."""
    team = node.node.commands.projects.team._exchange.teams.get(swarm.name)
    return team and team.catalogs


def announced(node, swarm=TEAM):
    catalogs = catalogs_of(node, swarm)
    return {need.name for item in catalogs.sets.values() for need in item.needs} if catalogs else set()


async def wait_offered(node, module, kinds=(FileKind.MOD, FileKind.ZIP)):
    """Wait until the team's directory knows who has these files of a public module."""
    for kind in kinds:
        await wait_until(partial(node.node.swarms.meshes()[1].lookups.locate, FileKey(module, kind)))
