"""Check that the examples in docs/deploy use only settings, commands, flags and files that exist."""

from __future__ import annotations

import re
import subprocess
import textwrap
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from p2pmods.config.settings.settings import BY_KEY, SETTINGS
from tests.cli.command_tree import ALL_COMMANDS

ROOT = Path(__file__).parents[1]
NAMES = ("Dockerfile", "compose.yaml", "kubernetes.yaml", "github-actions.yml", "config/config.toml", "../server.md")
FILES = {name: (ROOT / "docs" / "deploy" / name).read_text("utf-8") for name in NAMES}
TEXT = re.sub(r"(?m)(^| )# .*", "", "\n".join(FILES.values()))


def test_every_variable_is_a_setting_with_a_valid_value() -> None:
    settings = {setting.variable: setting for setting in SETTINGS}
    assert set(re.findall(r"P2PMODS_[A-Z_]+", TEXT)) <= set(settings)
    values = re.findall(r'(P2PMODS_[A-Z_]+)(?:=|: |, value: )"?([\w/:.-]+)["}\s]', TEXT)
    assert values
    for variable, value in values:
        if not settings[variable].secret:
            settings[variable].parse(value)


@pytest.mark.parametrize(
    "text",
    [
        FILES["config/config.toml"],
        textwrap.dedent(FILES["kubernetes.yaml"].partition("config.toml: |\n")[2].partition("---")[0]),
    ],
    ids=["Compose", "Kubernetes"],
)
def test_the_settings_files_are_valid(text: str) -> None:
    settings = tomllib.loads(text)
    assert settings
    for key, value in settings.items():
        BY_KEY[key].parse(value)


def test_every_command_and_flag_exists() -> None:
    lines = re.findall(r"(?m)^ *(?:CMD|args:) \[(.*)\]", TEXT)
    assert len(lines) == 2
    lines += re.findall(r"(?m)(?:^ *|`|\$ |-- |exec p2pmods )p2pmods ([a-z][^`|\n]*)", FILES["../server.md"])
    for line in lines:
        words = re.findall(r"[\w./-]+", line.partition(" -- ")[0])
        command = ALL_COMMANDS[words[0]]
        command = ALL_COMMANDS[" ".join(words[:2])] if hasattr(command, "commands") else command
        flags = {flag for option in command.get_params(command.context_class(command)) for flag in option.opts}
        assert {word for word in words if word.startswith("--")} <= flags, line


def test_the_image_is_built_from_files_that_exist() -> None:
    included = re.findall(r"(?m)^!(?!\.git$)(.+)", (ROOT / "docs/deploy/Dockerfile.dockerignore").read_text("utf-8"))
    assert included
    assert [name for name in included if not (ROOT / name).exists()] == []
    assert "bucket" in tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]


@pytest.mark.posix("the Dockerfile's shell command")
@pytest.mark.parametrize("machine", ["x86_64", "aarch64"])
def test_the_image_gets_one_locked_version_of_each_dependency(machine: str) -> None:
    [command] = re.findall(r"&& (.*) > constraints.txt", FILES["Dockerfile"])
    lines = subprocess.check_output(["sh", "-c", command], cwd=ROOT, text=True).splitlines()
    platform = {"sys_platform": "linux", "platform_machine": machine}
    names = [pin.name for pin in map(Requirement, lines) if pin.marker is None or pin.marker.evaluate(platform)]
    assert len(names) == len(set(names))
    assert {"cryptography", "trio"} <= set(names)
