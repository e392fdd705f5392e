"""The private patterns in a repository's scripts, which are untrusted and never run."""

from __future__ import annotations

import os
import random
import shutil
import subprocess

import pytest

from p2pmods.go.gocmd.build_scripts import MAX_FILE_SIZE, MAX_FILES, MAX_PATTERNS, scripted_patterns
from tests.builds.projects.samples import write_files


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("Makefile", "HOST ?= corp.example\r\nexport GOPRIVATE := $(HOST)/* # ours\r\n"),
        ("Makefile.common", "\ufeffGOPRIVATE = $(shell go env GOPRIVATE),\\\n\tcorp.example/*"),
        ("make/go.mk", "all:\n\tCGO_ENABLED= GOPRIVATE=corp.example/$(UNKNOWN) go build ./main.go"),
        (".envrc", 'export GONOSUMDB="${GONOSUMDB:-corp.example/*}"'),
        (".env", "GOPRIVATE=${GOPRIVATE:+$GOPRIVATE,}corp.example/*"),
        ("scripts/setup.sh", "host='corp.example'; go env -w \"GONOPROXY=$host/\\*\"&&make"),
        ("Taskfile.yml", "vars:\n  HOST: corp.example\nenv:\n  GOPRIVATE: '{{.HOST}}/*'"),
        ("mise.toml", 'env = { GOPRIVATE = "corp.example/*", GOFLAGS = "-p=1" }'),
        ("mise.toml", 'env = { CGO_ENABLED = "0", GOPRIVATE = "corp.example/*" }'),
        ("Makefile", "PACKAGES := $(shell GOPRIVATE=corp.example/* go list)"),
        (".circleci/config.yml", 'environment: {GOPRIVATE: "corp.example/*"}'),
        (".gitlab-ci.yml", 'script: ["go env -w GOPRIVATE=corp.example/*"]'),
        ("Dockerfile.dev", "ENV GOPRIVATE corp.example/*"),
        ("Dockerfile", "ENV GOPRIVATE=corp.example/*"),
        (".github/workflows/ci.yml", "env:\n  HOST: corp.example\n- run: GOPRIVATE=${{ env.HOST }}/* go build"),
    ],
)
def test_pattern_is_found_from_a_nested_module(tmp_path, name, text):
    write_files(tmp_path, {".git/HEAD": "", "api/go.mod": "", name: ""})
    (tmp_path / name).write_bytes(text.encode())
    patterns, is_complete = scripted_patterns(tmp_path / "api")
    assert ({pattern.lstrip("*") for pattern in patterns}, is_complete) == ({"corp.example/*"}, True)


@pytest.mark.parametrize(("name", "patterns"), [(".gitmodules", {"corp.example"}), ("README", set())])
def test_only_a_superprojects_scripts_apply_to_a_nested_repository(tmp_path, name, patterns):
    write_files(tmp_path, {".git/HEAD": "", "Makefile": "GOPRIVATE=corp.example", "lib/.git": "", name: ""})
    assert scripted_patterns(tmp_path / "lib").patterns == patterns


@pytest.mark.skipif(shutil.which("make") is None or os.name == "nt", reason="needs make")
@pytest.mark.parametrize("seed", range(10))
def test_variables_expand_as_in_make(tmp_path, seed):
    rng = random.Random(seed)
    lines = ["V0 = a.example", "V1 := b.example"]
    for number, name in enumerate(["V2", "V3", "V4", "GOPRIVATE"], 2):
        forms = rng.choices(["$(V%d)", "${V%d}", "$(V%d)/x", "c%d.example/*"], k=rng.randint(1, 3))
        value = ",".join(form % rng.randrange(number) for form in forms)
        lines.append(f"{rng.choice(['', 'export '])}{name}{rng.choice(['=', ' := ', ' ?= '])}{value}")
    (tmp_path / "Makefile").write_text("\n".join([*lines, "all:;@echo '$(GOPRIVATE)'"]))
    printed = subprocess.check_output(["make", "-s"], cwd=tmp_path, text=True, env={"PATH": os.environ["PATH"]})
    assert scripted_patterns(tmp_path) == (set(printed.strip().split(",")), True)


@pytest.mark.parametrize("rest", ["x." * 101, "$(HOST)", "\x1b[2.J", "none go get b.example", "\nTOOL=b.example"])
def test_other_text_is_no_pattern(tmp_path, rest):
    (tmp_path / "Makefile").write_text(f"GOPRIVATE=a.example,{rest}")
    assert scripted_patterns(tmp_path) == ({"a.example"}, True)


@pytest.mark.parametrize(
    "files",
    [
        {"big.mk": " " * (MAX_FILE_SIZE + 1)},
        {f"{number}.sh": "" for number in range(MAX_FILES)},
        {f"{number}.sh": " " * MAX_FILE_SIZE for number in range(5)},
        {"many.mk": "".join(f"GOPRIVATE+=b{number}.example\n" for number in range(MAX_PATTERNS))},
        {"deep.mk": "GONOSUMDB=$(V0)\n" + "".join(f"V{number}=$(V{number + 1})\n" for number in range(2000))},
        {"wide.mk": "V=a\nV=b\nGONOSUMDB=" + "$(V)" * 1000},
    ],
    ids=["size", "files", "total size", "patterns", "depth", "values"],
)
def test_result_beyond_a_limit_is_incomplete(tmp_path, files):
    write_files(tmp_path, {"Makefile": "GOPRIVATE=a.example", **files})
    patterns, is_complete = scripted_patterns(tmp_path)
    assert "a.example" in patterns
    assert not is_complete


@pytest.mark.slow
@pytest.mark.parametrize("unit", ["$(", "${", "{{", "a=", "a:", "a", " ", ", ", "=", "$a", "a=$(b ", ",a"])
def test_largest_hostile_script_is_read(tmp_path, unit):
    (tmp_path / "Makefile").write_text("GOPRIVATE=a.example\nGONOSUMDB=" + unit * (MAX_FILE_SIZE // len(unit) - 50))
    assert scripted_patterns(tmp_path).patterns == {"a.example"}
