"""Settings with which `go` gets private modules from Git, its module cache, and nodes that fill that cache."""

from __future__ import annotations

from uuid import uuid4

from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.go.gocmd.arguments import GoCommand
from p2pmods.go.gomod.module import FileKind
from tests.builds.projects.samples import add_project
from tests.builds.replication.releases import WITH_GIT
from tests.builds.replication.replicas import has
from tests.polling import wait_until


def via_git(cache):
    return {"goprivate": "corp.example", "goenv": "off", "module_cache": str(cache.directory)}


def environ(cache):
    return {"GOPRIVATE": "corp.example", "GOENV": "off", "GOMODCACHE": str(cache.directory)}


def zips(cache):
    return {key.module for key, _ in cache.scan() if key.kind is FileKind.ZIP}


def dated_info(module):
    return f'{{"Version":"{module.version}","Time":"2024-01-02T03:04:05Z"}}'.encode()


def clean(cache):
    cache.directory.rename(cache.directory.with_name(f"deleted-{uuid4()}"))


def start_alone(cluster, cache, **settings):
    """Start a node that gets its copies from a corporate proxy, which stands in for teammates."""
    settings |= {"no_proxy": "", "no_sumdb": "corp.example", "mesh": False}
    return cluster.start("ann", replicate="own", module_cache=str(cache.directory), **settings)


async def start_with_copies(world, cluster, cache, *modules):
    """Start a node that has copies of these private versions, and that `go` has never had."""
    node = await start_alone(cluster, cache, environ=WITH_GIT)
    await wait_until((node.node.config.data / DeclaredFile.CACHE_HISTORY.file_name).exists)
    for module in modules:
        world.publish(module, recorded=False)
    directory = await add_project(world, node, *modules, name="earlier")
    await wait_until(lambda: all(has(node, module) and has(node, module, "mod") for module in modules))
    await node.control("POST", "projects", {"action": "remove", "project": str(directory)})
    return node


def report_git_use(node, directory, cache):
    node.node.commands.projects.projects.on_git_download.notify(GoCommand(directory, ["build"], environ(cache)))
