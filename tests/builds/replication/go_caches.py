"""Settings with which `go` gets private modules from Git, and the contents of its module cache."""

from __future__ import annotations

from p2pmods.go.gomod.module import FileKind


def via_git(cache):
    return {"goprivate": "corp.example", "goenv": "off", "module_cache": str(cache.directory)}


def environ(cache):
    return {"GOPRIVATE": "corp.example", "GOENV": "off", "GOMODCACHE": str(cache.directory)}


def zips(cache):
    return {key.module for key, _ in cache.scan() if key.kind is FileKind.ZIP}
