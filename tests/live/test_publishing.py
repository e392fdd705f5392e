"""A published directory has the hash that golang.org/x/mod/zip gives it. The `go` command downloads that package."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from p2pmods.cli.modules.make_zip import module_zip
from p2pmods.cli.modules.source_tree import open_tree
from p2pmods.go.gomod.zipcheck import check_module_zip

pytestmark = [pytest.mark.live, pytest.mark.go]

GOZIP = Path(__file__).parents[1] / "go" / "gomod" / "gozip"
FILES = {
    "lib.go": "package lib\n",
    ".env": "A=1\n",
    ".git2/config": "x\n",
    ".hg_archival.txt": "x\n",
    "größe/naïve file.txt": "x\n",
    "nested/go.mod": "module example.com/lib/nested\n",
    "nested/below/n.go": "package below\n",
    "odd/GO.MOD": "x\n",
    "odd/o.go": "package odd\n",
    "vendor/modules.txt": "# x\n",
    "vendor/v.go": "package v\n",
    "vendor/example.com/x/x.go": "package x\n",
    "pkg/vendor/v.go": "package v\n",
    "pkg/vendor/v/v.go": "package v\n",
    "pkg/vendor/v/w/w.go": "package w\n",
}


@pytest.mark.parametrize("language", ["", "go 1.16\n", "go 1.23.4\n", "go 1.24rc1\n", "go 1.25\n"])
def test_the_hash_is_that_of_x_mod_zip(tmp_path: Path, language: str) -> None:
    for name, text in {**FILES, "go.mod": f"module example.com/lib\n\n{language}"}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(text.encode())
    (tmp_path / "link.go").symlink_to("lib.go")
    command = ["go", "run", ".", "pack", str(tmp_path), "example.com/lib", "v1.2.3"]
    environment = {**os.environ, "GOWORK": "off"}
    expected = subprocess.run(command, cwd=GOZIP, env=environment, capture_output=True, check=True, text=True).stdout
    with module_zip(open_tree(tmp_path), "v1.2.3") as (module, file):
        size = os.fstat(file.fileno()).st_size
        summary = check_module_zip(module, size, lambda at, length: os.pread(file.fileno(), length, at))
    assert summary.h1 == expected.strip()
