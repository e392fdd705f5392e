"""The product's message classes, and their examples in the protocol pages."""

from __future__ import annotations

import importlib
import pkgutil
import re
from functools import cache
from pathlib import Path
from typing import NamedTuple

import p2pmods
from p2pmods.protocol.wire.codec import registered

PAGES = sorted((Path(__file__).parents[2] / "docs" / "internals" / "protocol").glob("*.md"))
FENCE = re.compile(r"^```(hex|frame)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
ENTRY = re.compile(r"^(\w+)((?: .*\n)+)", re.MULTILINE)  # Further lines of an example are indented.


class Example(NamedTuple):
    language: str
    name: str
    data: bytes


def examples() -> list[Example]:
    texts = [page.read_text("utf-8") for page in PAGES]
    return [
        Example(language, name, bytes.fromhex(data))
        for text in texts
        for language, block in FENCE.findall(text)
        for name, data in ENTRY.findall(block)
    ]


@cache
def messages() -> dict[str, type]:
    """Return the product's message classes by name, without those that tests and benchmarks define."""
    for module in pkgutil.walk_packages(p2pmods.__path__, "p2pmods."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
    return {cls.__name__: cls for cls in registered().values() if cls.__module__.startswith("p2pmods.")}


EXAMPLES = examples()
