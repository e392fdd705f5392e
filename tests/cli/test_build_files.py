"""The checks of Makefiles, with the real `make` and `go` as the oracle."""

import itertools
import os
import shutil
import subprocess

import pytest

from p2pmods.cli.doctor import build_files
from p2pmods.cli.doctor.build_files import breaks_containers, check_build_files, replaces_proxy
from p2pmods.go.gocmd.build_scripts import MAX_FILE_SIZE

NODE, OTHER = "http://127.0.0.1:3070", "https://proxy.example,direct"
SAVED = "GOPROXY := $(shell go env GOPROXY)"
SETTINGS = [
    "",
    f"GOPROXY ?= {OTHER}",
    f"GOPROXY = \\\n  {OTHER}",
    f"export GOPROXY := {OTHER}",
    f"# export GOPROXY = {OTHER}",
    "GOPROXY = off",
    SAVED,
    f"{SAVED}\nifeq ($(GOPROXY),)\nGOPROXY := {OTHER}\nendif",
]
EXPORTS = ["", "export GOPROXY", "export", "export GONOPROXY := $(shell go env GOPRIVATE)"]
PREFIXES = ["", "GOPROXY=$(GOPROXY)", f"GOPROXY={OTHER}", f"GOPROXY={OTHER} GONOPROXY=corp.example"]


@pytest.mark.slow
@pytest.mark.go
@pytest.mark.skipif(shutil.which("make") is None or os.name == "nt", reason="needs make")
def test_leak_is_reported_if_make_replaces_only_the_proxy(tmp_path):
    (tmp_path / "env").write_text(f"GOPROXY={NODE}\nGONOPROXY=p2pmods\nGOPRIVATE=corp.example\n")
    environ = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "GOENV": str(tmp_path / "env")}
    for setting, export, prefix in itertools.product(SETTINGS, EXPORTS, PREFIXES):
        text = f"{setting}\n{export}\nall:\n\t@{prefix} go env GOPROXY GONOPROXY\n\t@go env GOPROXY GONOPROXY\n"
        seen = subprocess.check_output(["make", "-sf-"], input=text, text=True, env=environ, cwd=tmp_path)
        assert replaces_proxy(text) == (f"{OTHER}\np2pmods" in seen), text


@pytest.mark.parametrize(
    ("argument", "by_default", "in_strict_mode"),
    [("p=$(GOPROXY)", True, True), ('p="$(GOPROXY)"', False, True), ("p=1", False, False)],
)
def test_container_needs_a_quoted_fallback(argument, by_default, in_strict_mode):
    text = f"{SAVED}\nimage:\n\tdocker build \\\n\t\t--build-arg {argument} .\n"
    assert breaks_containers(text, is_strict=False) == by_default
    assert breaks_containers(text, is_strict=True) == in_strict_mode


@pytest.mark.parametrize("unit", ["GOPROXY=", " ", "\n", "export ", "\"'", "$(shell ", "docker "])
def test_largest_file_is_checked(unit):
    text = f"{SAVED}\n" + unit * (MAX_FILE_SIZE // len(unit) // 4)
    assert not replaces_proxy(text)
    assert not breaks_containers(text, is_strict=False)


@pytest.mark.parametrize("file", [".envrc", "Makefile", "go.mk"])
def test_file_above_a_known_project_is_named(tmp_path, monkeypatch, file):
    for name in ("repo/.git", "repo/api"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "repo" / file).write_text(f'export GOPROXY="{OTHER}"\r\n')
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(build_files, "known_projects", lambda _: [tmp_path / "gone", tmp_path / "repo/api"])
    for no_proxy, count in (("corp.example", 0), ("p2pmods", 1)):
        monkeypatch.setenv("GONOPROXY", no_proxy)
        findings = check_build_files(tmp_path, {"uses_node": True, "strict": True})
        assert [f"{file} sets GOPROXY" in finding.text for finding in findings] == [True] * count
