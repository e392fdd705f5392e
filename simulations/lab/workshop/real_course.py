"""A course with Gin, Cobra, pgx, gopls, Delve and protoc-gen-go, which `go` downloads once into the lab's cache."""

from __future__ import annotations

import os
import shutil
from typing import TYPE_CHECKING, Final
from zipfile import ZipFile

from p2pmods.go.gomod.gosumdb import PUBLIC_NAME
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH
from p2pmods.go.sumdb.records import parse_lookup
from simulations.bench.children import Child
from simulations.bench.plan import FULL
from simulations.bench.workspace import open_workspace, users_proxy
from simulations.lab.workshop.course import Course, Step, first_get, require
from simulations.lab.workshop.growing_upstream import RECORDS
from simulations.lab.workshop.keys import with_lab_keys
from simulations.lab.workshop.mirror import publish, write_metadata

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

_COBRA: Final = "github.com/spf13/cobra"
_GIN: Final = "github.com/gin-gonic/gin"
_OLD_COBRA: Final = ModuleVersion(_COBRA, "v1.9.1")
_NEW_COBRA: Final = ModuleVersion(_COBRA, "v1.99.0")  # Made up, because a tool may already require any real release.


def real_course(cache: Path, upstream: str | None) -> Course:
    """Return the course from `cache`, downloading it from the user's upstream the first time."""
    course = Course(
        cache / "workshop",
        exercises=(str(_OLD_COBRA), f"{_GIN}@latest", "github.com/jackc/pgx/v5@latest"),
        solution="github.com/gorilla/mux@v1.8.1",
        added=_COBRA,
        imported=_GIN,
        tools=(
            "golang.org/x/tools/gopls@latest",
            "github.com/go-delve/delve/cmd/dlv@latest",
            "google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.6",
        ),
        release=_NEW_COBRA.version,
        unprepared="github.com/joho/godotenv",
        unrelated="github.com/julienschmidt/httprouter",
    )
    if not course.modules.exists():
        draft = cache / "workshop-draft"
        shutil.rmtree(draft, ignore_errors=True)
        record_downloads(_download_steps(course), upstream, draft)
        _replace_toolchain_keys(draft)
        publish(draft, _NEW_COBRA, _read_zip(draft, _OLD_COBRA))
        write_metadata(draft)
        draft.rename(course.modules)
    return course


def record_downloads(steps: Iterable[Step], upstream: str | None, modules: Path) -> None:
    """Run `steps` with `go` alone, and write the files and checksum records that they download to `modules`."""
    with open_workspace(FULL) as workspace:
        home = workspace.disk
        (home / "gitconfig").write_text("[user]\nname = author\nemail = author@example.com\n")
        proxy = users_proxy(workspace.go, os.environ, upstream)
        environ = workspace.environ(
            proxy, GOMODCACHE=str(home / "mod"), GOTOOLCHAIN="auto", GIT_CONFIG_GLOBAL=str(home / "gitconfig")
        )
        for step in steps:
            directory = home / step.directory
            directory.mkdir(exist_ok=True)
            command = ["sh", "-c", step.command]
            with Child(command, directory=directory, environ=environ, deadline=FULL.download_deadline) as shell:
                shell.finish()
        shutil.copytree(home / "mod/cache/download", modules, ignore=shutil.ignore_patterns("*.lock", "*.ziphash"))
    _extract_records(modules)


def _download_steps(course: Course) -> Iterator[Step]:
    """Yield the handout and more, because a node may request modules that the handout does not need on Linux."""
    yield from course.authoring()
    yield from course.handout()
    yield course.detour()
    yield first_get("earlier", course.unrelated)
    for number, target in enumerate([_COBRA, *course.exercises, *course.tools]):
        command = f"go mod init example.com/all && {require(target, 'main.go')} && go mod download all"
        yield Step(f"all{number}", command)


def _extract_records(modules: Path) -> None:
    """Keep only the text of the checksum records, which the lab's database signs again."""
    (modules / "sumdb" / PUBLIC_NAME / "lookup").rename(modules / RECORDS)
    shutil.rmtree(modules / "sumdb")
    for file in (modules / RECORDS).rglob("*@*"):
        record, _ = parse_lookup(file.read_bytes())
        file.write_bytes(record.text)


def _replace_toolchain_keys(modules: Path) -> None:
    """Make the `go` command in each toolchain trust the lab's checksum database."""
    for file in (modules / TOOLCHAIN_PATH).glob("@v/*.zip"):
        module = ModuleVersion(TOOLCHAIN_PATH, file.stem)
        files = _read_zip(modules, module)
        files["bin/go"] = with_lab_keys(files["bin/go"])
        publish(modules, module, files)


def _read_zip(modules: Path, module: ModuleVersion) -> dict[str, bytes]:
    with ZipFile(modules / FileKey(module, FileKind.ZIP).url_path) as archive:
        return {name.removeprefix(f"{module}/"): archive.read(name) for name in archive.namelist()}
