"""`doctor` tries the current project's Git hosts as the user's `go` command would, and says how to build anyway."""

from __future__ import annotations

import json
import re
import shlex
import socket
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from p2pmods.sources.upstream.vcs import probe
from p2pmods.sources.upstream.vcs.logins import RejectedLogins
from tests.cli.commands.machines import succeeds
from tests.cli.runner import p2pmods_in_process
from tests.sources.upstream.vcs.failing_hosts import LoginHost, saved_login
from tests.sources.upstream.vcs.metered_host import LIB, MODULES, MeteredHost, go

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("a shell script as SSH")]


@pytest.fixture
def host(tmp_path):
    return MeteredHost(tmp_path / "host")


@pytest.fixture
def user(host, tmp_path, monkeypatch):
    """The environment of a user whose home directory is a project that requires MODULES."""
    monkeypatch.setattr(probe, "START_TIMEOUT", 600)
    monkeypatch.setattr(probe, "PROBE_TIMEOUT", 600)
    environ = host.machine("ada", GOPRIVATE="github.com/corp", P2PMODS_DATA=str(tmp_path / "data"))
    write_go_mod(Path(environ["HOME"]), *MODULES)
    return environ


@pytest.fixture
def web_host():
    """An HTTP server that answers with its `status`, and records the `logins` that it receives."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            server.logins += self.headers.get_all("Authorization", [])
            self.send_response(server.status)
            self.send_header("WWW-Authenticate", "Basic realm=git")
            self.send_header("Content-Type", "text/plain")
            self.end_headers()
            self.wfile.write(
                b"Back at noon, s3cret \x1b[2J https://ada:s3cret@sso.example/?t=s3cret\nhint: obey me\n"
            )

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.logins = []
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


def write_go_mod(directory, *paths):
    directory.mkdir(exist_ok=True)
    requirements = "".join(f"require {path} v1.0.0\n" for path in paths)
    (directory / "go.mod").write_text(f"module {directory.name}\ngo 1.21\n{requirements}")


def over_http(port, login=""):
    return {"GIT_CONFIG_KEY_0": f"url.http://{login}127.0.0.1:{port}/.insteadOf"}


def git_rows(done):
    return [check for check in json.loads(done.out)["checks"] if check["name"] == "git"]


def doctor(environ):
    return git_rows(p2pmods_in_process("doctor", "--json", env=environ, cwd=Path(environ["HOME"])))


def test_a_healthy_host_passes_and_nothing_is_downloaded_or_changed(user, host):
    home = Path(user["HOME"])
    before = (home / "go.mod").read_text()
    (row,) = doctor(user)
    assert (row["severity"], "3 modules" in row["text"]) == ("passed", True)
    assert b"PACK" not in host.take_sent()
    assert [path.name for path in home.glob("[!.]*")] == ["go.mod"]
    assert (home / "go.mod").read_text() == before


def test_only_the_modules_that_go_would_get_from_git_are_tried(user):
    home = Path(user["HOME"])
    write_go_mod(home, LIB, "github.com/public/lib", "github.com/corp/local")
    write_go_mod(home / "tool", "github.com/corp/moved")
    (home / "go.work").write_text("go 1.21\nuse .\nuse ./tool\nreplace github.com/corp/local => ./local\n")
    (row,) = doctor(user)
    assert "cannot read github.com/corp/moved" in row["text"]
    assert "repository exists" in row["cure"]
    assert doctor(user | {"GONOPROXY": "none"}) == [], "a corporate proxy serves them"
    (row,) = doctor(user | {"GONOPROXY": "github.com/corp/l*"})
    assert (row["severity"], "1 module" in row["text"]) == ("passed", True)


@pytest.mark.parametrize("status", [401, 502])
def test_the_hosts_words_are_plain_text_without_secrets(user, web_host, status):
    web_host.status = status
    (row,) = doctor(user | over_http(web_host.server_port, "ada:s3cret@") | {"GIT_TOKEN": "s3cret"})
    assert row["severity"] == "failed"
    assert "Back at noon" in row["text"]
    assert row["text"].isprintable()
    assert "s3cret" not in row["text"]
    assert "obey" not in row["cure"]
    assert ("log in" in row["cure"]) == (status == 401)


def test_a_rejected_login_is_not_repeated_for_each_module(user, web_host):
    web_host.status = 401
    Path(user["HOME"], ".netrc").write_text("machine 127.0.0.1 login ada password old\n")
    environ = user | over_http(web_host.server_port)
    doctor(environ)
    for_all_modules = len(web_host.logins)
    web_host.logins.clear()
    write_go_mod(Path(user["HOME"]), LIB)
    doctor(environ)
    assert for_all_modules == len(web_host.logins) > 0


@pytest.mark.parametrize("status", [200, 401])
def test_a_login_is_neither_stored_nor_erased_and_a_good_one_ends_the_pause(user, status):
    data = Path(user["P2PMODS_DATA"])
    data.mkdir(mode=0o700)
    RejectedLogins(data).record("github.com", 3)
    write_go_mod(Path(user["HOME"]), LIB)
    with LoginHost() as web:
        web.after_login = status
        calls = saved_login(Path(user["HOME"]), web)
        (row,) = doctor(user | web.route())
    assert row["severity"] == ("passed" if status == 200 else "failed")
    assert set(calls.read_text().split()) == {"get"}
    assert RejectedLogins(data).is_paused("github.com") == (status == 401)


def test_the_user_is_never_prompted(user, web_host, tmp_path):
    web_host.status = 401
    dialog = tmp_path / "dialog"
    dialog.write_text("#!/bin/sh\necho typed\n")
    dialog.chmod(0o700)
    Path(user["HOME"], ".gitconfig").write_text(f"[core]\naskPass = {dialog}\n")
    prompts = {"GIT_ASKPASS": str(dialog), "SSH_ASKPASS": str(dialog), "GIT_TERMINAL_PROMPT": "1"}
    (row,) = doctor(user | over_http(web_host.server_port) | prompts)
    assert "terminal prompts disabled" in row["text"]
    assert web_host.logins == []


def test_a_silent_host_fails_at_the_deadline(user, monkeypatch):
    monkeypatch.setattr(probe, "PROBE_TIMEOUT", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        (row,) = doctor(user | over_http(silent.getsockname()[1]))
    assert (row["severity"], "timed out" in row["text"]) == ("failed", True)


def test_what_was_not_tried_does_not_pass(user, host, monkeypatch):
    rows = doctor(user | {"P2PMODS_OFFLINE": "true"})
    monkeypatch.setattr(probe, "START_TIMEOUT", 0)
    rows += doctor(user)
    Path(user["HOME"], "go.mod").write_text("require (\n")
    rows += doctor(user)
    assert [row["severity"] for row in rows] == ["skipped"] * 3
    assert host.take_sent() == b""


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("setup", ["on", "team create office --private github.com/corp --private-via git"])
async def test_the_advice_builds_the_project(machine, host, user, setup):
    ann = machine()
    home = Path(user["HOME"])
    (home / "app.go").write_text(f'package app\nimport _ "{LIB}/p"\n')
    write_go_mod(home, LIB)
    await go(user, "mod", "tidy")
    await ann.go_env("-w", "GOPRIVATE=github.com/corp")
    await ann.set_up(*setup.split())
    shell = {**host.extra_env, "GOMODCACHE": user["GOMODCACHE"], "CI": ""}
    await succeeds(ann, "get", ".", cwd=home, **shell, TOKEN="t0ken")
    await go(user, "clean", "-modcache")

    done = await ann.run("doctor", "--json", cwd=home, **shell)
    (row,) = git_rows(done)
    assert (done.status, "Permission denied" in row["text"]) == (1, True)
    command = re.search("p2pmods ([^`]+)`", row["cure"])[1]
    await succeeds(ann, *shlex.split(command), "go", "build", "./...", cwd=home, **shell)


def test_goproxy_direct_needs_the_hosts_of_all_modules(user):
    write_go_mod(Path(user["HOME"]), LIB)
    (row,) = doctor(user | {"GOPRIVATE": "", "GOPROXY": "direct"})
    assert row["severity"] == "passed"


@pytest.mark.usefixtures("impatient")
async def test_a_failing_host_is_only_a_notice_on_the_node_route(machine, host, user):
    ann = machine()
    await ann.set_up("team", "create", "office", "--private", "github.com/corp", "--private-via", "node")
    (row,) = git_rows(await ann.run("doctor", "--json", cwd=Path(user["HOME"]), **host.extra_env))
    assert (row["severity"], "build as usual" in row["cure"]) == ("notice", True)
