"""Generates histories: what a user sets and runs in one project, as a list of steps.

| Step | Meaning |
| --- | --- |
| `project WORD…` | Comes first, and sets the fields of `Layout` in `project.py` |
| `save`, `export` or `makefile NAME=VALUE` | Sets a variable with `go env -w`, in the shell, or in the Makefile |
| `variable` or `nested NAME=VALUE` | Sets it in the Makefile, through one or two other variables |
| `hidden NAME=VALUE` | Sets it in a script outside the repository, which the user sources only for `make` |
| `clone`, `fetch` or `pull CHANGE…` | Gets a commit that adds or upgrades modules; see `Project.push` |
| `tool` | Makes `go` clone a private module that the project does not import |
| `fill` | Fills Go's module cache from another shell, which exports all of the history's settings |
| `build` | Runs `go build` without the Makefile, slowly enough for the node to notice |
| `generate` | Builds one public package with `-mod=mod`, as a `go:generate` line does |
| Any other | Runs one of `COMMANDS` in `laptop.py` |

In a value, CURRENT stands for `$(go env GOPROXY)`, OWNER for the prefix of the private modules, and other capitals
for the URLs in `servers.py`.
"""

from __future__ import annotations

import random
from typing import Final

from simulations.go_settings.project import OWNERS, REMOTES

PLACES: Final = ("save", "export", "hidden", "makefile", "variable", "nested")

_PATTERNS: Final = ("OWNER", "other.example,OWNER/", "OWNER/private*", "OWNER/private*", "other.example,OWNER/priv*")
_WILDCARDS: Final = {"company": "*.corp.example", "github": "github.com/corp/*"}
_OTHER_PATTERNS: Final = ("none", "other.example")
_EPISODES: Final = (
    ("build",),
    ("make",),
    ("restart",),
    ("get",),
    ("add",),
    ("make-add",),
    ("make-get",),
    ("run",),
    ("generate",),
    ("fetch +public opened +private",),
    ("fetch opened", "pull public", "make-download"),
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
    host = rng.choice(list(OWNERS))
    relation = rng.choice(["path", "remote", "remote", "both", "tool", "none", "none"])
    project = _project(rng, host, relation)
    patterns = (*_PATTERNS, _WILDCARDS[host])
    tools = ["tool"] if relation == "tool" else []
    if seed % 3 == 0:  # Chance alone would rarely leave the node with nothing but the project's files.
        place = rng.choice(["variable", "nested", "hidden"]) if relation == "none" else "hidden"
        setup = [f"{place} {setting}" for setting in _usual_settings(rng, patterns)]
        setup += [*tools, "fill", "on", "build", "fetch +public private"]
    else:
        setup = _shuffled_setup(rng, patterns, tools, is_vendored="vendored" in project)
    later = [step for episode in rng.sample(_EPISODES, rng.randint(1, 3)) for step in episode]
    if any(step.startswith("hidden") for step in setup):  # These two commands declare that their settings are real.
        later = [f"make-{step}" if step in ("get", "add") else step for step in later]
    if "vendored" in project and rng.random() < 0.5:
        later.insert(0, "generate")
    clone = rng.choice(["clone public private", "clone public private opened"])
    last_fetch = "fetch +public public private opened" + (" +opened" if "opened" in clone else "")
    if rng.random() < 0.25:  # The first private module arrives after the node has seen a download.
        clone = clone.replace(" private", "")
        setup = [step for step in setup if step != "fill"]
        later.insert(0, "fetch +public private")
    history = [project, clone, *setup, *later]
    if "build" not in history:  # The node may miss a short build that downloads nothing.
        history.append("build")
    history += [last_fetch, "merge"] if "vendored" in project else [last_fetch]
    if rng.random() > 0.9:  # `get` and `run` then start temporary nodes.
        return [step for step in history if step not in ("on", "on-here", "restart", "add", "make-add")]
    return history


def _project(rng: random.Random, host: str, relation: str) -> str:
    words = ["project", f"host={host}"]
    if relation in ("path", "both"):
        words.append("owned_path")
    if relation in ("remote", "both"):
        words.append(f"remote={rng.choice(list(REMOTES))}")
    words += rng.choice([[], [], ["licensed"], ["licensed_libraries"], *[["licensed", "licensed_libraries"]] * 2])
    if rng.random() < 0.2:
        words.append("vendored")
    return " ".join(words)


def _shuffled_setup(
    rng: random.Random, patterns: tuple[str, ...], tools: list[str], *, is_vendored: bool
) -> list[str]:
    """Return the steps up to the project's first use."""
    usual_place = rng.choice(["save", "hidden", *PLACES])
    setup = [rng.choice(["on", "on", "on", "on-here"])]
    for setting in _settings(rng, patterns):
        place = usual_place if rng.random() < 0.7 else rng.choice(PLACES)
        setup.append(f"{place} {setting}")
    first_use = rng.choice([*["build"] * 5, "make", "make", "make-get", "make-run", "run-make"])
    if (first_use == "build" and not is_vendored) or rng.random() < 0.3:
        setup.append("fill")
    setup += tools
    rng.shuffle(setup)
    return [*setup, first_use]


def _usual_settings(rng: random.Random, patterns: tuple[str, ...]) -> list[str]:
    pattern = rng.choice(patterns)
    return rng.choice([[f"GOPRIVATE={pattern}"], ["GOPROXY=COMPANY,CURRENT", f"GONOSUMDB={pattern}"]])


def _settings(rng: random.Random, patterns: tuple[str, ...]) -> list[str]:
    """Return assignments. A variable may occur twice, so that one place overrides or extends another."""
    if rng.random() < 0.5:  # Most companies use Git or one proxy, and arbitrary settings often bypass the node.
        return _usual_settings(rng, patterns)
    settings = [f"GOPROXY={_goproxy(rng)}" for _ in range(rng.choice([0, 1, 1, 1, 1, 2]))]
    settings.append(f"{rng.choice(['GOPRIVATE', 'GONOSUMDB'])}={rng.choice(patterns)}")
    for name, chance in ("GOPRIVATE", 0.15), ("GONOPROXY", 0.3), ("GONOSUMDB", 0.15):
        if rng.random() < chance:
            settings.append(f"{name}={rng.choice(patterns + _OTHER_PATTERNS)}")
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
