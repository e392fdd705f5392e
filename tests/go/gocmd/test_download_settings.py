"""`DownloadSettings` predicts the requests of the real `go`, and `status` and readiness agree with it."""

from __future__ import annotations

import os
import random
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from p2pmods.builds.projects.go_cache.direct_files import GoRoutes
from p2pmods.config.settings.self_address import SelfAddresses
from p2pmods.config.values.values import Address
from p2pmods.go.gocmd.build_mode import BuildMode, recorded_proxies
from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.go.gocmd.run_go import find_go, read_go_env
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.node.control.verdict import go_report
from tests.seeds import seeds


class Handler(BaseHTTPRequestHandler):
    """Stands for every proxy and, as HTTPS_PROXY, for every Git host. It records which of them `go` tries."""

    def do_GET(self):
        self.server.heard.append("node" if "/node/" in self.path else self.headers["Host"])
        self.send_error(self.server.status)

    def do_CONNECT(self):
        self.server.heard.append("direct")
        self.send_error(502)

    def log_message(self, *_args):
        pass


@pytest.fixture(scope="module")
def server():
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def random_settings(rng, node, directory):
    """Save some settings in Go's env file, and return the variables with the others."""
    entries = [f"{node}/node", "http://a.example", "http://b.example/", directory.as_uri()]
    entries = [*rng.sample(entries, rng.randint(2, 4)), *rng.sample(["", "", "direct", "off", "typo"], 1)]
    rng.shuffle(entries)
    saved, variables = {}, {"GOENV": str(directory / "env")}
    rng.choice([saved, variables])["GOPROXY"] = "".join(item + rng.choice([",", "|", " | "]) for item in entries)
    for place in (saved, variables):
        for name in rng.sample(["GOPRIVATE", "GONOPROXY", "GONOSUMDB"], rng.randint(0, 3)):
            place[name] = rng.choice(["", "none", "corp.example", "*.corp.example,other.example"])
    (directory / "env").write_bytes("".join(f"{name}={value}\n" for name, value in saved.items()).encode())
    return variables


def names(steps):
    sources = ("node", "a.example", "b.example", "direct")
    return [name for step in steps for name in sources if step.redacted.rstrip("/").endswith(name)]


@pytest.mark.go
@pytest.mark.parametrize("seed", seeds(25))
def test_the_settings_predict_what_go_requests(server, tmp_path, seed):
    go, node = find_go(os.environ), f"http://127.0.0.1:{server.server_port}"
    if go is None:
        pytest.skip("no go command")
    environ = {name: str(tmp_path) for name in ("HOME", "USERPROFILE", "APPDATA", "LOCALAPPDATA")}
    environ |= {"PATH": str(go.parent), "SYSTEMROOT": os.environ.get("SYSTEMROOT", ""), "GOTOOLCHAIN": "local"}
    environ |= {"HTTP_PROXY": node, "HTTPS_PROXY": node, "GO_TELEMETRY_CHILD": "2"}
    environ |= random_settings(random.Random(seed), node, tmp_path)

    def tried_by_go(status):
        server.status, server.heard = status, []
        command = [go, "list", "-m", "public.example/m@v1.0.0"]
        subprocess.run(command, env=environ, cwd=tmp_path, capture_output=True, check=False, timeout=60)
        return list(dict.fromkeys(server.heard))

    online, offline = tried_by_go(404), tried_by_go(503)
    addresses, values = SelfAddresses(Address("", 0), node), GoSettings(environ).emulate_go_env()
    settings = DownloadSettings.of(values, addresses.matches)
    assert names([*settings.before, *settings.node_entries, *settings.after]) == online
    assert names(settings.tried_offline) == offline
    assert read_go_env(go, ("GONOPROXY", "GONOSUMDB", "GOSUMDB", "GOMODCACHE"), environ) == {
        "GONOPROXY": settings.no_proxy.text,
        "GONOSUMDB": settings.no_sumdb.text,
        "GOSUMDB": settings.sumdb,
        "GOMODCACHE": settings.module_cache,
    }
    assert go_report(tmp_path, values, node)["uses_node"] == ("node" in online)
    mode = BuildMode(goenv=environ["GOENV"], proxies=recorded_proxies(environ), module_cache=settings.module_cache)
    assert GoRoutes(tmp_path, environ, addresses).of(mode).uses_node == ("node" in offline)


@pytest.mark.parametrize(
    ("rest", "falls_back"), [("|direct", True), (",direct", False), ("|", False), ("|off", False)]
)
def test_only_a_pipe_and_another_source_make_a_fallback(rest, falls_back):
    settings = DownloadSettings.of({"GOPROXY": f"http://node{rest}"}, "http://node".__eq__)
    assert bool(settings.node_entries_with_fallback) == falls_back


def test_passwords_are_neither_shown_nor_recorded():
    url = "http://ann:secret@127.0.0.1:3070"
    values = {"GOPROXY": f"{url}?key=secret|{url}/run-1", "GOSUMDB": f"sum.golang.org {url}"}
    assert "secret" not in repr(DownloadSettings.of(values, bool))
    assert recorded_proxies(values) == "http://127.0.0.1:3070|run"
