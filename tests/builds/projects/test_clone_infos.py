"""The `.info` files that the node reads from Go's clones are those that the real `go` writes."""

from __future__ import annotations

import os
import shutil
import subprocess

import pytest
import trio

from p2pmods.builds.projects.go_cache.clone_infos import read_infos
from p2pmods.go.gomod.module import FileKind
from p2pmods.store.module_cache import ModuleCache
from simulations.virtual.git_repos import GitHost, git

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("Git")]

LIB, OLD, OTHER = (f"github.com/Corp/{name}" for name in ("lib", "old", "other"))


def test_every_layout_gets_the_file_that_go_writes(tmp_path):
    host = GitHost(tmp_path / "host")
    host.commit(LIB, {"go.mod": f"module {LIB}\n"}, "v1.0.0")
    host.commit(LIB, {"a/api/go.mod": f"module {LIB}/a/api\n"}, "a/api/v1.0.0")
    host.commit(LIB, {"v2/go.mod": f"module {LIB}/v2\n"}, "v2.0.0")
    git(host.commit(LIB, {"go.mod": f"module {LIB}/v3\n"}), "tag", "-am", "annotated", "v3.0.0")
    host.commit(OLD, {"old.go": "package old\n"}, "v1.0.0", "v2.0.0")
    host.commit(OTHER, {"go.mod": f"module {OTHER}\n"}, "v1.0.0")
    host.commit(OTHER, {"fix.go": "package other\n"})
    queries = [f"{path}@v1.0.0" for path in (LIB, f"{LIB}/a/api", OLD, OTHER)]
    queries += [f"{LIB}/v2@v2.0.0", f"{LIB}/v3@v3.0.0", f"{OLD}@v2.0.0+incompatible", f"{OTHER}@main"]
    cache = ModuleCache(tmp_path / "mod")
    (tmp_path / ".gitconfig").write_text("[safe]\nbareRepository = explicit\n")
    environ = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "GOMODCACHE": str(cache.directory)}
    environ |= {"GOPRIVATE": "github.com", "GOFLAGS": "-modcacherw", **host.extra_env}
    subprocess.run(["go", "mod", "download", *queries], cwd=tmp_path, env=environ, check=True)
    written = {key.module: path.read_bytes() for key, path in cache.scan() if key.kind is FileKind.INFO}
    shutil.rmtree(host.root)
    assert len(written) == len(queries)
    assert trio.run(read_infos, cache, written, environ, 30) == written

    [damaged] = [clone for clone in cache.clones() if clone.repository == OTHER]
    (damaged.directory / "HEAD").write_bytes(b"\xff" * 100)
    rest = {module: data for module, data in written.items() if module.path != OTHER}
    assert trio.run(read_infos, cache, written, environ, 30) == rest
