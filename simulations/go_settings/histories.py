"""Generates histories: what a user sets and runs in one project, as a list of steps.

| Step | Meaning |
| --- | --- |
| `save`, `export` or `makefile NAME=VALUE` | Sets a variable with `go env -w`, in the shell, or in the Makefile |
| `clone`, `fetch` or `pull KIND…` | Gets a commit that imports a new `public` or `private` module, or both |
| `fill` | Fills Go's module cache from another shell, which exports all of the history's settings |
| `build` | Runs `go build` without the Makefile, slowly enough for the node to notice |
| Any other | Runs one of `COMMANDS` in `laptop.py` |

In a value, CURRENT stands for `$(go env GOPROXY)`, and other capitals for the URLs in `servers.py`.
"""

from __future__ import annotations

import random
from typing import Final

PRIVATE_HOST: Final = "git.corp.example"
PLACES: Final = ("save", "export", "makefile")

_PATTERNS: Final = (PRIVATE_HOST, "*.corp.example", f"other.example,{PRIVATE_HOST}/")
_OTHER_PATTERNS: Final = ("none", "other.example")
_EPISODES: Final = (
    ("build",),
    ("make",),
    ("restart",),
    ("get",),
    ("run",),
    ("fetch public private",),
    ("pull public private",),
    ("pull public", "build"),
    ("pull public", "build", "fetch public private"),
    ("pull public private", "make"),
    ("pull public private", "make-get"),
    ("pull public private", "make-run"),
    ("pull public private", "run-make"),
)


def generate(seed: int) -> list[str]:
    """Return a history. Its settings may be wrong for the project, so that `go` itself fails or leaks."""
    rng = random.Random(seed)
    usual_place = rng.choice(PLACES)
    setup = [rng.choice(["on", "on", "on", "on-here"])]
    for setting in _settings(rng):
        place = usual_place if rng.random() < 0.7 else rng.choice(PLACES)
        setup.append(f"{place} {setting}")
    first_use = rng.choice(["build", "build", "make", "make", "make-get", "make-run", "run-make"])
    if first_use == "build" or rng.random() < 0.2:
        setup.append("fill")
    rng.shuffle(setup)
    later = [step for episode in rng.sample(_EPISODES, 3) for step in episode]
    history = ["clone public private", *setup, first_use, *later]
    if rng.random() > 0.9:  # `get` and `run` then start temporary nodes.
        return [step for step in history if step not in ("on", "on-here", "restart")]
    return history


def _settings(rng: random.Random) -> list[str]:
    """Return assignments. A variable may occur twice, so that one place overrides or extends another."""
    settings = [f"GOPROXY={_goproxy(rng)}" for _ in range(rng.choice([0, 1, 1, 1, 1, 2]))]
    settings.append(f"{rng.choice(['GOPRIVATE', 'GONOSUMDB'])}={rng.choice(_PATTERNS)}")
    for name, chance in ("GOPRIVATE", 0.15), ("GONOPROXY", 0.3), ("GONOSUMDB", 0.15):
        if rng.random() < chance:
            settings.append(f"{name}={rng.choice(_PATTERNS + _OTHER_PATTERNS)}")
    return settings


def _goproxy(rng: random.Random) -> str:
    entries = rng.sample(
        ["COMPANY", "MIRROR", "FILES", "BROKEN"], rng.choice([0, 1, 1, 1, 2, 2]), counts=[3, 1, 1, 1]
    )
    entries += rng.choice([["CURRENT"], ["CURRENT"], ["CURRENT"], ["PUBLIC"], []])
    if rng.random() < 0.3:
        rng.shuffle(entries)
    if not entries or rng.random() < 0.4:
        entries.append(rng.choice(["direct", "off"]))
    return entries[0] + "".join(rng.choice(",,|") + entry for entry in entries[1:])
