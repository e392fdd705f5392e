"""The input and output of `go mod download -json -reuse`, which hashes a version only if its tag has moved."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from p2pmods.go.gomod.module import FileKind, ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


@dataclass(frozen=True, slots=True)
class TagHashes:
    """The hashes of the `.mod` file and zip that a tag leads to now, and the Origin that names its commit."""

    hashes: Mapping[FileKind, str]
    origin: dict[str, Any]


def format_reuse(origins: Mapping[ModuleVersion, Mapping[str, Any]]) -> str:
    """Return the file for `-reuse`. It omits an Origin that does not name the tag, which `go` would not check."""
    lines = []
    for module, origin in origins.items():
        fields = {name: str(origin.get(name) or "") for name in ("VCS", "URL", "Subdir", "Ref", "Hash")}
        tag = f"{fields['Subdir']}/{module.version.removesuffix('+incompatible')}".lstrip("/")
        if fields["Ref"] == f"refs/tags/{tag}":
            lines.append(json.dumps({"Path": module.path, "Version": module.version, "Origin": fields}))
    return "\n".join(lines)


def parse_downloads(output: bytes, modules: Iterable[ModuleVersion]) -> dict[ModuleVersion, TagHashes]:
    """Return the hashes of those `modules` that `go` has downloaded."""
    requested = {(module.path, module.version): module for module in modules}
    found = {}
    for text in re.split(rb"(?m)^(?=\{)", output):
        with suppress(ValueError, KeyError, TypeError, RecursionError):
            entry = json.loads(text)
            hashes = {FileKind.MOD: str(entry["GoModSum"]), FileKind.ZIP: str(entry["Sum"])}
            found[requested[entry["Path"], entry["Version"]]] = TagHashes(hashes, dict(entry.get("Origin", {})))
    return found
