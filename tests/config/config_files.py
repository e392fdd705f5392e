"""Write a node's config.toml and the rules in it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.config import Config, load_config
from tests.world import WIDGET, World

if TYPE_CHECKING:
    from pathlib import Path

REASON = "steals credentials"


def load(data: Path, text: str, **environ: str) -> Config:
    (data / "config.toml").write_text(text, encoding="utf-8")
    return load_config({"data": str(data)}, environ, lambda: None)


def configure(world: World, text: str, name: str = "node") -> Path:
    file = world.directory / name / "config.toml"
    file.parent.mkdir(mode=0o700, exist_ok=True)
    file.with_suffix(".new").write_text(text)
    return file.with_suffix(".new").replace(file)


def deny(versions: str = "*", module: str = WIDGET.path) -> str:
    return f'[[deny]]\nmodule = "{module}"\nversions = "{versions}"\nreason = "{REASON}"\n'
