"""Random overlapping jobs and commands leave a data directory as they would one after the other, in some order."""

from __future__ import annotations

import json
import os
import random
import socket
import sqlite3
import zipfile
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

import httpx
import pytest
import trio

from p2pmods.go.gomod.module import ModuleVersion
from simulations import upstream_faults as faults
from simulations.modzips import make_module_zip
from tests.cli.commands.building.serial_orders import (
    LINTER,
    MALICIOUS,
    MODULES,
    PRIVATE,
    TAMPERED,
    TOOL,
    Step,
    serial_results,
)
from tests.polling import wait_until
from tests.proxy.fetch.malware import NOTICE
from tests.seeds import seeds

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("sh"), pytest.mark.usefixtures("node_processes")]

ENV = {"GOPRIVATE": "corp.example", "P2PMODS_MODULE_CACHE": "off"}
JOB_COUNT = 5
MAX_RUNNING = 4
STEPS_PER_JOB = 7


def version_of(name):
    return ModuleVersion(*name.split("@"))


def zip_path(name):
    return name.replace("@", "/@v/") + ".zip"


@dataclass(eq=False)
class Job:
    """A running `p2pmods run`. Commands outside it cannot reach its parallel node if it `is_container`."""

    began: int
    env: dict[str, str]
    directory: Path
    is_container: bool
    cleanup: ExitStack

    @property
    def has_sumdb(self):
        return self.env.get("GOSUMDB") != "off"


class History:
    """Runs real jobs and commands on the sandbox's data directory, and records their steps for the model."""

    def __init__(self, sandbox, cleanup):
        self.sandbox = sandbox
        self.jobs = []
        self.steps = []
        self.log = []
        self._cleanup = cleanup
        self._closed_port = cleanup.enter_context(socket.socket())
        self._closed_port.bind(("127.0.0.1", 0))
        for name in (TOOL, TAMPERED, LINTER):  # The last record is in a partial tile, until the log grows.
            sandbox.log.grow(300)
            sandbox.add(version_of(name))
        sandbox.upstream.fault(version_of(MALICIOUS).path + "/@v/", faults.status(403, NOTICE))
        sandbox.upstream.files[f"/{zip_path(TAMPERED)}"] = make_module_zip(version_of(TAMPERED), {"a.go": b"evil"})

    def _tick(self, *words):
        self.log.append(" ".join(map(str, words)))
        return len(self.log)

    async def start(self, *, is_container=False, **env):
        began = self._tick("start", "container" if is_container else "", env)
        cleanup = self._cleanup.enter_context(ExitStack())
        script = 'echo "$GOPROXY"; exec sleep 600'
        process = cleanup.enter_context(self.sandbox.started("run", "--", "sh", "-c", script, **ENV, **env))
        goproxy = (await trio.to_thread.run_sync(process.stdout.readline)).strip()
        files = [*self.sandbox.data.glob("node.json"), *self.sandbox.data.glob("parallel/*/node.json")]
        [directory] = [file.parent for file in files if f"{json.loads(file.read_text())['api']}/" in goproxy]
        is_parallel = directory != self.sandbox.data
        self.jobs.append(Job(began, {**env, "GOPROXY": goproxy}, directory, is_container and is_parallel, cleanup))
        return self.jobs[-1]

    async def end(self, job):
        self._tick("end", job.began)
        self.jobs.remove(job)
        await trio.to_thread.run_sync(job.cleanup.close)
        if job.directory != self.sandbox.data:
            await wait_until(lambda: not job.directory.exists())

    @contextmanager
    def _other_containers_hidden(self, own):
        others = [job for job in self.jobs if job.is_container and job is not own]
        files = [file for job in others for name in ("node.json", "node.copy") for file in job.directory.glob(name)]
        saved = {file: file.read_text() for file in files}
        nowhere = f"http://127.0.0.1:{self._closed_port.getsockname()[1]}"
        for file, text in saved.items():
            file.write_text(json.dumps(json.loads(text) | {"api": nowhere}))
        yield
        for file, text in saved.items():
            file.write_text(text)

    async def _command(self, job, *arguments):
        with self._other_containers_hidden(job):
            done = await self.sandbox.p2pmods(*arguments, **ENV, **(job.env if job else {}))
        return done, self._tick(*arguments, "in", job and job.began, "exits with", done.status)

    async def build(self, job, module):
        """The download counts from the start of its job, which need not see what has happened since."""
        gopath = self.sandbox.home / f"go{len(self.log)}"
        env = {**os.environ, **self.sandbox.env, **job.env, "GOPATH": str(gopath)}
        done = await trio.run_process(
            ["go", "mod", "download", module], env=env, cwd=self.sandbox.home, capture_stderr=True, check=False
        )
        node = json.loads((job.directory / "node.json").read_text())
        async with httpx.AsyncClient(trust_env=False, timeout=60) as client:  # This waits until the files are stored.
            body, headers = {"keys": [], "toolchain": None}, {"Authorization": f"Bearer {node['token']}"}
            (await client.post(f"{node['api']}/-/api/v1/check", json=body, headers=headers)).raise_for_status()
        ended = self._tick("build", module, "in", job.began, "exits with", done.returncode)
        self.steps.append(Step("build", module, job.began, ended, job.has_sumdb))

    async def get(self, job, module):
        _, now = await self._command(job, "get", module, *["--offline"] * (module == PRIVATE))
        self.steps.append(Step("get", module, now, now, job is None or job.has_sumdb))

    async def rm(self, job, module):
        _, now = await self._command(job, "rm", module)
        self.steps.append(Step("rm", module, now, now))

    async def publish(self, job, content):
        module, directory = version_of(PRIVATE), self.sandbox.home / content
        directory.mkdir(exist_ok=True)
        (directory / "go.mod").write_text(f"module {module.path}\n")
        (directory / "content").write_text(content)
        _, now = await self._command(job, "publish", module.version, directory)
        self.steps.append(Step("publish", PRIVATE, now, now, content=content))

    async def clear(self, job):
        """Only the alarms that the user has been shown are cleared."""
        done, now = await self._command(job, "alarms", "clear", "--all", "--json")
        self.steps += [Step("clear", module, now, now) for module in subjects(json.loads(done.out)["cleared"])]

    async def facts(self):
        """End all jobs, and return what a later job finds during an outage."""
        while self.jobs:
            await self.end(self.jobs[-1])
        data = self.sandbox.data
        self.sandbox.upstream.fault("", faults.status(503, "down"))
        job = await self.start(P2PMODS_OFFLINE="on")
        alarms = json.loads((await self.sandbox.p2pmods("alarms", "--json")).out)["alarms"]
        facts = {("alarm", module) for module in subjects(alarms)}
        async with httpx.AsyncClient(trust_env=False, timeout=60) as client:
            for module in set(MODULES) - {PRIVATE}:
                if (await client.get(f"{job.env['GOPROXY']}/sumdb/sum.test.example/lookup/{module}")).is_success:
                    facts.add(("record", module))
                if (data / "modules" / zip_path(module)).exists():
                    facts.add(("zip", module))
        await self.end(job)
        with closing(sqlite3.connect(data / "index.sqlite")) as index:
            facts.update(index.execute("SELECT state, path || '@' || version FROM marks"))
        with suppress(FileNotFoundError), zipfile.ZipFile(data / "modules" / zip_path(PRIVATE)) as archive:
            facts.add(("published", archive.read(f"{PRIVATE}/content").decode()))
        return facts

    async def check(self):
        facts = await self.facts()
        nearest = min(serial_results(self.steps), key=lambda result: len(result ^ facts))
        story = "\n".join(f"{number}: {line}" for number, line in enumerate(self.log, 1))
        assert facts == nearest, f"lost {sorted(nearest - facts)}, gained {sorted(facts - nearest)}\n{story}"


def subjects(alarms):
    return [next(module for module in MODULES if module in alarm["id"]) for alarm in alarms]


@pytest.fixture
def history(sandbox):
    with ExitStack() as cleanup:
        yield History(sandbox, cleanup)


async def random_step(history, rng):
    job = rng.choice(history.jobs)
    place = rng.choice([job, job, None])
    # Without the checksum database, a tampered zip raises its alarm whenever a later node happens to look it up.
    public = [TOOL, LINTER, MALICIOUS, *[TAMPERED] * job.has_sumdb]
    match rng.choices(["build", "get", "rm", "publish", "clear", "grow"], [5, 3, 4, 2, 2, 3])[0]:
        case "build":
            await history.build(job, rng.choice(public))
        case "get":
            await history.get(place, rng.choice([*public, PRIVATE]))
        case "rm":
            await history.rm(place, rng.choice([*MODULES, PRIVATE]))
        case "publish":
            await history.publish(place, rng.choice(["first", "second"]))
        case "clear":
            await history.clear(place)
        case "grow":
            history.sandbox.log.grow(300)


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", seeds(1))
async def test_overlapping_jobs_and_commands_end_like_a_serial_order(history, seed):
    rng = random.Random(seed)
    for _ in range(JOB_COUNT):
        await history.start(is_container=rng.random() < 0.5, **rng.choice([{}, {}, {"GOSUMDB": "off"}]))
        for _ in range(STEPS_PER_JOB):
            await random_step(history, rng)
        if len(history.jobs) == MAX_RUNNING or rng.random() < 0.2:
            await history.end(rng.choice(history.jobs))
    while history.jobs:
        await random_step(history, rng)
        await history.end(rng.choice(history.jobs))
    await history.check()


@pytest.mark.long
async def test_jobs_that_commands_cannot_reach_undo_nothing_that_came_later(history):
    owner = await history.start(GOSUMDB="off")
    await history.build(owner, MALICIOUS)
    await history.rm(None, TOOL)
    job, other = await history.start(is_container=True), await history.start()
    await history.build(job, LINTER)
    await history.get(job, TOOL)
    await history.publish(job, "first")
    history.sandbox.log.grow(300)
    for each in (job, other):
        await history.build(each, TAMPERED)
    await history.end(other)
    for module in (TOOL, LINTER, PRIVATE):
        await history.rm(None, module)
    await history.clear(None)
    await history.get(job, LINTER)
    await history.check()


@pytest.mark.long
async def test_record_survives_when_a_job_with_a_newer_tree_ends_first(history):
    await history.start()
    early, late = await history.start(), await history.start()
    await history.build(early, LINTER)
    history.sandbox.log.grow(300)
    await history.build(late, TOOL)
    await history.end(late)
    await history.check()
