"""A rule that cannot mean what its author intended gets a warning with the corrected rule."""

from __future__ import annotations

import zipfile
from typing import TYPE_CHECKING

import pytest

from p2pmods.config.settings.rule_warnings import MAX_WARNINGS, rule_warnings
from tests.cli.runner import p2pmods_in_process
from tests.config.config_files import load

if TYPE_CHECKING:
    from pathlib import Path

USED = ("a.org/crypto", "a.org/Tool/v2", "gopkg.in/yaml.v3")


def hints(data: Path, rule: str, kind: str = "deny") -> list[str]:
    return [found.hint for found in rule_warnings(load(data, f"{kind} = [{{{rule}}}]"), USED)]


@pytest.mark.parametrize("kind", ["deny", "allow"])
@pytest.mark.parametrize(
    ("rule", "corrected"),
    [
        ('module = "a.org/crypto/ssh/agent"', 'module = "a.org/crypto"'),
        ('module = "a.org/crypto/ssh", versions = "<v1"', 'module = "a.org/crypto", exact = true, versions = "<v1"'),
        ('module = "b.org,a.org/tool/v2/x/*"', 'module = "b.org,a.org/Tool/v2"'),
        ('module = "a.org/crypto/*", versions = "<v1"', 'module = "a.org/crypto", versions = "<v1"'),
        ('module = "github.com/acme/unused/**"', 'module = "github.com/acme/unused"'),
        ('module = "a.org/crypto.git"', 'module = "a.org/crypto"'),
        ('module = "gopkg.in/yaml"', 'module = "gopkg.in/yaml.v*"'),
        ('module = "b.org", versions = ">=v0.0.0 <v0.31.0"', 'module = "b.org", versions = "<v0.31.0"'),
        ('module = "b.org", versions = "<v1, >= v0 || v2"', 'module = "b.org", versions = "<v1 || v2"'),
        ('module = "a.org/crypto/*", versions = ">v0.0.0"', 'module = "a.org/crypto", versions = "*"'),
    ],
)
def test_a_mistaken_rule_is_corrected(tmp_path: Path, kind: str, rule: str, corrected: str) -> None:
    assert hints(tmp_path, rule, kind) == [f"change the rule to {corrected}"]
    assert hints(tmp_path, corrected, kind) == []


@pytest.mark.parametrize(
    "rule",
    [
        'module = "a.org/*,github.com/acme/*,b.org/unused/x"',
        'module = "a.org/crypto/v2"',
        'module = "a.org/crypto,a.org/crypto/*"',
        'module = "a.org/crypto/*", exact = true',
        'module = "b.org", versions = ">=v0.0.0-0 <v1"',
        'module = "b.org", versions = ">=v0.0.1 || >=v0.1"',
    ],
)
def test_a_plausible_rule_gets_no_warning(tmp_path: Path, rule: str) -> None:
    assert hints(tmp_path, rule) == []


def test_a_cached_zip_tells_a_package_from_a_nested_module(tmp_path: Path) -> None:
    (directory := tmp_path / "modules" / "c.org" / "sdk" / "@v").mkdir(parents=True)
    (directory / "v0.9.0.zip").write_text("damaged")
    with zipfile.ZipFile(directory / "v1.0.0.zip", "w") as archive:
        archive.writestr("c.org/sdk@v1.0.0/trace/trace.go", "")
    assert hints(tmp_path, 'module = "c.org/sdk/trace"') == ['change the rule to module = "c.org/sdk"']
    assert hints(tmp_path, 'module = "c.org/sdk/log"') == []


def test_the_warnings_for_a_long_list_stay_short(tmp_path: Path) -> None:
    others = ",".join(f"b.org/m{number}" for number in range(100))
    config = load(tmp_path, f'[[deny]]\nmodule = "{others},a.org/crypto/ssh"\n' * (MAX_WARNINGS + 1))
    expected = 'replace "a.org/crypto/ssh" with "a.org/crypto"'
    assert [found.hint for found in rule_warnings(config, USED)] == [expected] * MAX_WARNINGS


def test_check_and_doctor_print_the_corrected_rule(tmp_path: Path) -> None:
    load(tmp_path, '[[deny]]\nmodule = "github.com/acme/lib/*"')
    (tmp_path / "go.mod").write_text("module app\n")
    env = {"PATH": "", "GOENV": "off", "HOME": str(tmp_path)}
    for command in ("check", "doctor"):
        result = p2pmods_in_process(command, "--data", tmp_path, env=env, cwd=tmp_path)
        assert 'module = "github.com/acme/lib"' in result.out + result.err
