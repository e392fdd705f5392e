"""Concurrent policies all apply, and their combined text allows nothing that one of them refuses."""

from __future__ import annotations

import json
import random
from fnmatch import fnmatchcase
from itertools import product
from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.config import load_config
from p2pmods.config.policy.rules import Rules
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.config.settings.rule_reloading import TeamRestrictions
from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.config.state.team_document import SavedDocument, SavedPolicy, document_path, read_document
from p2pmods.config.values.team_policy import parse_policy, strictest_text
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from pathlib import Path

TEAM = PrivateSwarm("office", bytes(32), patterns=Patterns("corp.example"), team_id=bytes(range(32)))
NAMES = ("aa", "ab", "bb")
PATHS = ["/".join(("x.example", *names)) for depth in range(3) for names in product(NAMES, repeat=depth)]
RANGES = {
    "": {0, 1, 2, 3},
    "v1.1": {1},
    "<v1.2.0": {0, 1},
    ">= v1.1.0, <v1.3.0": {1, 2},
    "v1.0.0 || >v1.2.0": {0, 3},
}


def random_policy(rng: random.Random, elements: tuple[str, ...]) -> dict[str, Any]:
    def pattern() -> str:
        return "/".join([rng.choice(["x.example", "*.example"]), *rng.choices(elements, k=rng.randrange(3))])

    def rule() -> dict[str, Any]:
        module = ",".join(pattern() for _ in range(rng.randint(1, 2)))
        return {"module": module, "exact": rng.random() < 0.3, "versions": rng.choice(list(RANGES))}

    return {
        "private": rng.sample(["corp.example/a", "corp.example/b", "corp.example/c"], rng.randrange(3)),
        "cooldown": rng.choice([0, 3, 14]),
        "deny": [rule() for _ in range(rng.randrange(2))],
        "allow": [rule() for _ in range(rng.randrange(4))],
    }


def to_text(policy: dict[str, Any]) -> str:
    lines = [f"private = {json.dumps(','.join(policy['private']))}", f'cooldown = "{policy["cooldown"]}d"']
    for kind in ("deny", "allow"):
        for rule in policy[kind]:
            lines += [f"[[{kind}]]", *(f"{key} = {json.dumps(value)}" for key, value in rule.items() if value)]
    return "\n".join(lines)


def allows(policy: dict[str, Any], path: str, minor: int) -> bool:
    """The oracle, which shares no code with the product."""
    names = path.split("/")

    def matches(rule: dict[str, Any]) -> bool:
        return minor in RANGES[rule["versions"]] and any(
            (len(parts) == len(names) if rule["exact"] else len(parts) <= len(names))
            and all(map(fnmatchcase, names, parts))
            for parts in (pattern.split("/") for pattern in rule["module"].split(","))
        )

    return not any(map(matches, policy["deny"])) and (not policy["allow"] or any(map(matches, policy["allow"])))


def save(data: Path, texts: list[str]) -> SavedDocument:
    policies = tuple(SavedPolicy(text, f"admin{number}") for number, text in enumerate(texts))
    SavedDocument(TEAM.name, TEAM.team_id, b"", None, strictest_text(texts), policies, frozenset()).write(data)
    saved = read_document(data, TEAM)
    assert saved is not None
    return saved


@pytest.mark.slow
@pytest.mark.parametrize("partial_wildcards", [(), ("a*", "?b")])
def test_a_version_must_pass_every_policy(tmp_path: Path, partial_wildcards: tuple[str, ...]) -> None:
    config = load_config({"data": str(tmp_path)}, {}, dict)
    for seed in range(100):
        rng = random.Random(seed)
        policies = [random_policy(rng, (*NAMES, "*", *partial_wildcards)) for _ in range(rng.randint(1, 3))]
        saved = save(tmp_path, list(map(to_text, policies)))
        restrictions = TeamRestrictions.of([saved])
        applied = Rules(teams=restrictions.rules)
        combined = Rules(saved.policy.deny, saved.policy.allow)
        for path, minor in product(PATHS, range(4)):
            module = ModuleVersion(path, f"v1.{minor}.0")
            expected = all(allows(policy, path, minor) for policy in policies)
            assert (applied.denial(module) is None) == expected, (seed, module)
            if combined.denial(module) is None:
                assert expected, (seed, module)
            else:
                assert not expected or partial_wildcards, (seed, module)
        assert restrictions.cooldown == saved.policy.cooldown == max(policy["cooldown"] for policy in policies)
        shared = SharedPaths.from_config(config, [TEAM], [saved])
        for path in ("corp.example/a", "corp.example/b", "corp.example/c"):
            listed = [path in policy["private"] for policy in policies]
            assert shared.is_proposed(path) == saved.policy.private.matches(path) == any(listed), seed
            assert (shared.owner(path) is not None) == all(listed), seed


def test_refusal_names_the_author_of_the_rule_and_older_releases_find_one_policy(tmp_path: Path) -> None:
    saved = save(tmp_path, ['deny = "x.example/aa"', 'deny = "x.example/bb"'])
    denial = Rules(teams=TeamRestrictions.of([saved]).rules).denial(ModuleVersion("x.example/bb", "v1.0.0"))
    assert denial == "deny rule 1: x.example/bb; from the policy of team office, set by admin1"
    table = json.loads(document_path(tmp_path, TEAM.name).read_text())
    assert len(parse_policy(table["policy"]).deny) == 2
    assert table["author"] == "admin0 and admin1"


def test_single_policy_keeps_its_text() -> None:
    text = '# Ask Ada first.\ndeny = "x.example"'
    assert strictest_text([text]) == strictest_text([text, text]) == text


@pytest.mark.parametrize("key", ["deny", "allow", "unknown"])
def test_policies_that_do_not_fit_into_one_are_rejected(key: str) -> None:
    texts = [f"{key} = {json.dumps([f'{host}.example/m{number}' for number in range(1500)])}" for host in "xy"]
    with pytest.raises(ValueError, match=r"rules|unknown setting"):
        strictest_text(texts)
