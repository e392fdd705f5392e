"""Tests for the parts of the commands that need no node: reading projects, planning, finding nodes and formatting."""

from __future__ import annotations

import http.server
import json
import math
import os
import signal
import socket
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import UsageError, UserError
from p2pmods.builds.projects.requirements.required_files import find_required_files
from p2pmods.cli.client.control_api import RunningNode, find_node, read_node_file
from p2pmods.cli.client.limits import CommandLimits
from p2pmods.cli.client.node_lease import _wait_ready, node_command
from p2pmods.cli.client.port_holder import describe_process_on
from p2pmods.cli.commands.building.run import _project
from p2pmods.cli.commands.building.run_child import NoSuchProgram, NotExecutable, execute, find_program
from p2pmods.cli.modules.get_plan import Query, plan_targets
from p2pmods.config.state.data_directory import NODE_FILE
from p2pmods.go.gocmd.arguments import GoCommand
from p2pmods.go.gocmd.project import find_go_files, read_sums
from p2pmods.go.gocmd.toolchain_selection import LocalGo, deciding_line, needed_toolchain, toolchain_module
from p2pmods.go.gomod.modfile import parse_go_mod
from p2pmods.go.gomod.module import FileKind
from p2pmods.store.datadir.fs import remove_tree
from p2pmods.store.datadir.node_leases import NodeLease, is_leased
from tests.cli.runner import is_one_error
from tests.store.opening import open_store

H1 = "h1:" + "A" * 43 + "="


def test_go_files_are_found_from_a_subdirectory(tmp_path: Path) -> None:
    (tmp_path / "go.mod").write_text("module example.com/a\n")
    (tmp_path / "go.sum").write_text("")
    (tmp_path / "x" / "y").mkdir(parents=True)
    files = find_go_files(tmp_path / "x" / "y", {})
    assert files is not None
    assert files.mods == (tmp_path / "go.mod",)
    assert files.sums == (tmp_path / "go.sum",)
    assert files.root == tmp_path / "go.mod"


def test_a_workspace_has_the_sums_of_all_its_modules(tmp_path: Path) -> None:
    (tmp_path / "go.work").write_text('go 1.21\nuse (\n\t./a\n\t"./b"\n)\nuse ./gone\n')
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "go.mod").write_text(f"module example.com/{name}\n")
        (tmp_path / name / "go.sum").write_text(f"example.com/x v1.0.0 {H1}\nexample.com/{name}x v1.0.0 {H1}\n")
    (tmp_path / "go.work.sum").write_text(f"example.com/w v1.0.0 {H1}\n")
    files = find_go_files(tmp_path / "a", {})
    assert files is not None
    assert files.work == tmp_path / "go.work"
    assert len(files.mods) == 2
    sums = read_sums(files.sums)
    assert {m.path for m, _ in sums.modules} == {f"example.com/{name}" for name in ("w", "x", "ax", "bx")}
    alone = find_go_files(tmp_path / "a", {"GOWORK": "off"})
    assert alone is not None
    assert alone.work is None
    named = find_go_files(tmp_path, {"GOWORK": str(tmp_path / "go.work")})
    assert named == files


@pytest.mark.parametrize(
    ("work", "mod", "needed"),
    [
        ("go 1.21\ntoolchain go1.99.1\n", "go 1.21\n", "go1.99.1"),
        ("go 1.99\n", "go 1.21\n", "go1.99.0"),
        ("go 1.21\n", "go 1.21\ntoolchain go1.99.1\n", None),  # `go` uses only the toolchain line of go.work.
    ],
)
def test_go_work_selects_the_toolchain_in_a_workspace(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, work: str, mod: str, needed: str | None
) -> None:
    monkeypatch.setenv("GOTOOLCHAIN", "auto")
    (tmp_path / "go.work").write_text(f"{work}use ./a\n")
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "go.mod").write_text(f"module example.com/a\n{mod}")
    files = find_go_files(tmp_path, {})
    assert files is not None
    assert find_required_files(files, {"PATH": "", "GOTOOLCHAIN": "auto"}).toolchain == needed
    assert [key.module.path for key in plan_targets([str(tmp_path)]).files] == ["golang.org/toolchain"] * bool(needed)


def test_workspace_modules_are_not_downloaded(tmp_path: Path) -> None:
    (tmp_path / "go.work").write_text("use ./a\nuse ./b\n")
    for name, more in (("a", "require example.com/b v0.1.0\n"), ("b", "")):
        (tmp_path / name).mkdir()
        (tmp_path / name / "go.mod").write_text(f"module example.com/{name}\n{more}")
    files = find_go_files(tmp_path, {})
    assert files is not None
    assert find_required_files(files, {"PATH": ""}).all == ()
    assert plan_targets([str(tmp_path)]).modules == []
    alone = find_go_files(tmp_path / "a", {"GOWORK": "off"})
    assert alone is not None
    with pytest.raises(UserError, match=r"no go\.sum"):
        find_required_files(alone, {"PATH": ""})


def test_module_replaced_by_go_work_is_not_requested(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This holds even though the workspace's modules list it in their own go.mod and go.sum."""
    (tmp_path / "go.work").write_text(
        "go 1.21\nuse ./a\nuse ./b\n"
        "replace corp.example/x => ./x\nreplace corp.example/y v1.0.0 => corp.example/z v1.2.0\n"
    )
    for name, more in (
        ("a", ""),
        ("b", "replace corp.example/x => corp.example/fork v1.0.0\nreplace c.example => ./c\n"),
    ):
        (tmp_path / name).mkdir()
        (tmp_path / name / "go.mod").write_text(
            f"module example.com/{name}\nrequire corp.example/x v1.0.0\nrequire corp.example/y v1.0.0\n"
            f"require c.example v1.0.0\n{more}"
        )
        lines = [f"corp.example/{entry} {H1}\n" for entry in ("x v1.0.0", "y v1.0.0", "y v1.1.0/go.mod", "z v1.2.0")]
        (tmp_path / name / "go.sum").write_text("".join(lines))
    named = {str(module) for module in plan_targets([str(tmp_path)]).modules}
    assert named == {"corp.example/y@v1.1.0", "corp.example/z@v1.2.0"}
    monkeypatch.chdir(tmp_path / "a")
    project = _project(GoCommand(Path(), ["build"], {}))
    assert project is not None
    assert {str(module) for module, _ in project.sums.modules} == named
    assert {str(module) for module in project.required} == {"corp.example/z@v1.2.0"}
    assert "corp.example/x@v1.0.0" not in map(str, project.selected)


@pytest.mark.parametrize(
    ("notes", "in_module", "in_workspace"),
    [("", True, False), ("# a.example v1.0.0\n", True, False), ("## workspace\n# a.example v1.0.0\n", False, True)],
)
def test_vendor_directory_is_used_only_where_go_uses_it(
    tmp_path: Path, notes: str, in_module: bool, in_workspace: bool
) -> None:
    (tmp_path / "go.mod").write_text("module example.com/a\ngo 1.22\n")
    (tmp_path / "go.work").write_text("go 1.22\nuse .\n")
    (tmp_path / "vendor").mkdir()
    (tmp_path / "vendor" / "modules.txt").write_text(notes)
    for setting, expected in (("off", in_module), ("", in_workspace)):
        files = find_go_files(tmp_path, {"GOWORK": setting})
        assert files is not None
        assert files.is_vendored == expected


def test_go_env_may_turn_a_workspace_off(tmp_path: Path) -> None:
    (tmp_path / "go.mod").write_text("module example.com/a\n")
    (tmp_path / "go.work").write_text("use .\n")
    (tmp_path / "env").write_text("GOWORK=off\n")
    files = find_go_files(tmp_path, {"GOENV": str(tmp_path / "env"), "GOWORK": ""})
    assert files is not None
    assert files.work is None


@pytest.mark.parametrize(
    ("go", "selected"),
    [("go 1.17", ["a.example@v1.0.0"]), ("go 1.16", ["a.example@v1.0.0", "b.example@v1.0.0"]), ("", None)],
)
def test_selected_modules_come_from_go_mod_or_before_go_1_17_from_go_sum(
    tmp_path: Path, go: str, selected: list[str] | None
) -> None:
    (tmp_path / "go.mod").write_text(f"module m.example\n{go}\nrequire a.example v1.0.0\n")
    (tmp_path / "go.sum").write_text(f"a.example v1.0.0 {H1}\nb.example v1.0.0/go.mod {H1}\n")
    files = find_go_files(tmp_path, {})
    assert files is not None
    project = files.read()
    everything = ["a.example@v1.0.0", "b.example@v1.0.0"]
    assert (project.directory, list(map(str, project.selected))) == (str(tmp_path), selected or everything)
    (tmp_path / "vendor").mkdir()
    (tmp_path / "vendor" / "modules.txt").touch()
    assert project.directory == str(tmp_path)
    assert project.files.is_vendored == bool(go), "Without a `go` line, `go` ignores the directory."


def test_unreadable_go_sum_is_a_user_error(tmp_path: Path) -> None:
    (tmp_path / "go.sum").write_text("three words are not enough here\n")
    with pytest.raises(UserError, match="wrong number of fields"):
        read_sums([tmp_path / "go.sum"])
    with pytest.raises(UserError, match="cannot read"):
        read_sums((tmp_path / "none",))


LOCAL = LocalGo("1.25.3", "linux", "amd64")


@pytest.mark.parametrize(
    ("lines", "needed"),
    [
        ("go 1.21", None),
        ("go 1.25.3", None),
        ("go 1.25.4", "go1.25.4"),
        ("go 1.26", "go1.26.0"),
        ("go 1.26rc1", "go1.26rc1"),
        ("go 1.25rc2", None),
        ("go 1.21\ntoolchain go1.25.9", "go1.25.9"),
        ("go 1.21\ntoolchain go1.25.1", None),
        ("go 1.26.2\ntoolchain go1.26.1", "go1.26.2"),
        ("go 1.26.2\ntoolchain default", None),
        ("", None),
    ],
)
def test_needed_toolchain_matches_the_choice_of_go(lines: str, needed: str | None) -> None:
    mod = parse_go_mod(f"module example.com/a\n{lines}\n".encode())
    assert needed_toolchain(deciding_line(None, [mod]), LOCAL) == needed


@pytest.mark.parametrize(
    ("setting", "needed"),
    [
        ("auto", "go1.26.0"),
        ("path", "go1.26.0"),
        ("local", None),
        ("local+auto", "go1.26.0"),
        ("go1.25.3", None),
        ("go1.24.1", "go1.24.1"),
        ("go1.24.1+auto", "go1.26.0"),
        ("go1.27.1+auto", "go1.27.1"),
    ],
)
def test_gotoolchain_can_select_or_forbid_a_toolchain(setting: str, needed: str | None) -> None:
    mod = parse_go_mod(b"module example.com/a\ngo 1.26.0\n")
    assert needed_toolchain(deciding_line(None, [mod]), LOCAL, setting) == needed


def test_a_toolchain_is_a_module_version_for_this_machine() -> None:
    assert str(toolchain_module("go1.26.0", LOCAL)) == "golang.org/toolchain@v0.0.1-go1.26.0.linux-amd64"


def test_plan_of_go_mod_go_sum_and_module_targets(tmp_path: Path) -> None:
    (tmp_path / "go.mod").write_text(
        "module example.com/a\nrequire (\n example.com/b v1.0.0\n example.com/c v1.0.0\n example.com/d v1.0.0\n)\n"
        "replace example.com/c => ../c\nreplace example.com/d => example.com/e v1.2.3\n"
    )
    plan = plan_targets(
        [str(tmp_path / "go.mod"), "example.com/b@v1.0.0", "example.com/B@main", "example.com/b@latest"]
    )
    assert [str(m) for m in plan.modules] == ["example.com/b@v1.0.0", "example.com/e@v1.2.3"]
    assert len(plan.files) == 6, "each file once"
    assert plan.queries == [Query("example.com/B", "main"), Query("example.com/b", "latest")]
    assert plan.queries[0].url_path == "example.com/!b/@v/main.info"
    (tmp_path / "go.sum").write_text(f"example.com/b v1.0.0 {H1}\nexample.com/x v1.0.0/go.mod {H1}\n")
    kinds = {str(key): key.kind for key in plan_targets([str(tmp_path / "go.sum")]).files}
    assert sorted(kinds.values()) == [FileKind.INFO, FileKind.MOD, FileKind.MOD, FileKind.ZIP]


def test_incompatible_major_version_is_resolved_as_go_get_does() -> None:
    assert plan_targets(["example.com/old@v28.5.2"]).queries == [Query("example.com/old", "v28.5.2")]
    with pytest.raises(UsageError, match="should be v2, not v1"):
        plan_targets(["example.com/new/v2@v1.0.0"])


@given(st.text(max_size=40))
def test_any_target_gives_a_plan_or_one_error(text: str) -> None:
    if "\0" in text or text in ("", ".", "..") or "/" in text:
        return
    try:
        plan_targets([f"{text}@v1.0.0"])
    except (UsageError, UserError) as error:
        assert is_one_error(str(error))  # noqa: PT017


@pytest.mark.parametrize("setting", ["", "off"])
def test_go_work_target_covers_all_modules_of_the_workspace(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setting: str
) -> None:
    monkeypatch.setenv("GOWORK", setting)
    (tmp_path / "go.work").write_text("go 1.21\nuse ./a\nuse ./b\n")
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "go.mod").write_text(f"module m/{name}\nrequire example.com/{name} v1.0.0\n")
    modules = [str(module) for module in plan_targets([str(tmp_path / "go.work")]).modules]
    assert modules == ["example.com/a@v1.0.0", "example.com/b@v1.0.0"]
    with pytest.raises(UserError, match="cannot read"):
        plan_targets([str(tmp_path / "a" / "go.work")])


def test_target_longer_than_a_file_name_is_a_usage_error() -> None:
    with pytest.raises(UsageError, match="invalid target"):
        plan_targets(["x" * 5000])


def test_a_node_is_started_with_the_same_settings(tmp_path: Path) -> None:
    flags = {"data": "x", "upstream": "off", "offline": True, "mesh": False, "mdns": None, "peers": ["a:1", "b:2"]}
    command = node_command(tmp_path, flags)
    assert command[1:6] == ["-P", "-m", "p2pmods", "up", "--with-parent"]
    tail = " ".join(command[6:])
    assert tail == f"--data {tmp_path} --listen 127.0.0.1:0 --upstream off --offline --no-mesh --peer a:1 --peer b:2"
    assert "hunter2" not in " ".join(node_command(tmp_path, {"upstream": "https://ada:hunter2@corp.example,direct"}))


def test_a_lease_is_seen_while_it_is_held_and_not_after(tmp_path: Path) -> None:
    assert not is_leased(tmp_path)
    lease = NodeLease(tmp_path)
    assert is_leased(tmp_path)
    lease.release()
    assert not is_leased(tmp_path)


def test_a_data_directory_that_cannot_be_used_is_named(tmp_path: Path) -> None:
    (tmp_path / "data").write_text("")
    with pytest.raises(
        UserError, match=r"cannot use the data directory .*.data: not a directory\nhint: choose another"
    ):
        NodeLease(tmp_path / "data")


def test_interrupt_while_the_node_starts_cancels_the_start_timer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    start = threading.Timer.start
    timers: list[threading.Timer] = []

    def interrupted(timer: threading.Timer) -> None:
        timers.append(timer)
        start(timer)
        raise KeyboardInterrupt

    monkeypatch.setattr(threading.Timer, "start", interrupted)
    code = "import sys; sys.stdin.read()"
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        with pytest.raises(KeyboardInterrupt):
            _wait_ready(tmp_path, process)
        process.communicate()
    assert timers[0].finished.is_set()


def test_lease_file_of_a_dead_process_is_ignored_and_removed(tmp_path: Path) -> None:
    (tmp_path / "leases").mkdir()
    leftover = tmp_path / "leases" / "123-abc"
    leftover.write_text("")
    os.utime(leftover, (1, 1))
    assert not is_leased(tmp_path)
    assert not leftover.exists()


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"pid": "x"}', "[" * 10_000, '{"pid": 1, "api": null}'])
def test_damaged_node_json_is_ignored(tmp_path: Path, text: str) -> None:
    (tmp_path / NODE_FILE).write_text(text)
    assert find_node(tmp_path) is None


def write_node(data: Path, url: str, pid: int) -> None:
    fields = {"pid": pid, "api": url, "peer": None, "node_id": "n", "token": "t"}
    (data / NODE_FILE).write_text(json.dumps(fields))


@pytest.mark.parametrize(
    "overrides",
    [
        {"pid": 1 << 64},
        {"pid": -1},
        {"pid": math.inf},
        {"api": "http://["},
        {"api": "http://127.0.0.1:99999"},
        {"api": "file:///etc"},
        {"api": "127.0.0.1"},
        {"api": "http://127.0.0.1:1/\u2603"},
        {"token": "t\r\nHost: x"},
        {"token": "\u2603"},
    ],
    ids=str,
)
def test_node_json_with_impossible_values_is_ignored(tmp_path: Path, overrides: dict[str, Any]) -> None:
    valid = {"pid": os.getpid(), "api": "http://127.0.0.1:1", "peer": None, "node_id": "n", "token": "t"}
    (tmp_path / NODE_FILE).write_text(json.dumps(valid))
    assert read_node_file(tmp_path) is not None
    (tmp_path / NODE_FILE).write_text(json.dumps({**valid, **overrides}))
    assert read_node_file(tmp_path) is None
    assert find_node(tmp_path) is None


def test_node_json_of_a_dead_node_is_ignored(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    write_node(tmp_path, f"http://127.0.0.1:{port}", os.getpid())
    assert find_node(tmp_path) is None, "the process ID was reused, and nothing listens"
    write_node(tmp_path, f"http://127.0.0.1:{port}", 0)
    assert find_node(tmp_path) is None
    assert read_node_file(tmp_path) == RunningNode(0, f"http://127.0.0.1:{port}", "t", None, "n")


@pytest.mark.posix("POSIX pipes")
def test_node_json_that_is_a_fifo_is_ignored_without_blocking(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / NODE_FILE)
    assert find_node(tmp_path) is None


def test_unresponsive_node_is_an_error_that_names_its_process(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        write_node(tmp_path, f"http://127.0.0.1:{server.getsockname()[1]}", os.getpid())
        with (
            closing(open_store(tmp_path)),
            pytest.raises(UserError, match=f"process {os.getpid()}"),
        ):
            find_node(tmp_path, CommandLimits(health_timeout=0.05))


def test_unresponsive_port_of_another_program_is_not_waited_for(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        write_node(tmp_path, f"http://127.0.0.1:{server.getsockname()[1]}", os.getpid())
        assert find_node(tmp_path, CommandLimits(health_timeout=600)) is None


class CatchAllHandler(http.server.BaseHTTPRequestHandler):
    """A server that responds with 200 to every path, as those of single-page applications do."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"ok")

    def log_message(self, *_: object) -> None:
        pass


def test_node_json_is_ignored_if_another_server_responds_on_its_port(tmp_path: Path) -> None:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), CatchAllHandler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        write_node(tmp_path, f"http://127.0.0.1:{server.server_port}", os.getpid())
        try:
            assert find_node(tmp_path) is None
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="/proc")
def test_process_listening_on_a_port_is_identified(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        assert (describe_process_on("localhost", port) or "").startswith(f"process {os.getpid()} (")
        assert (describe_process_on("0.0.0.0", port) or "").startswith(f"process {os.getpid()} (")
        assert describe_process_on("127.0.0.2", port) is None, "it listens at another address"
    assert describe_process_on("127.0.0.1", port) is None


def test_find_program_and_execute_report_statuses_like_a_shell(tmp_path: Path) -> None:
    with pytest.raises(NoSuchProgram):
        find_program("no-such-command", {"PATH": str(tmp_path)})
    assert execute(sys.executable, ["python", "-c", "raise SystemExit(5)"], os.environ) == 5
    with pytest.raises(NotExecutable):
        execute(str(tmp_path), ["x"], os.environ)
    with pytest.raises(NotExecutable, match="is a directory"):
        find_program(str(tmp_path), {"PATH": ""})
    if os.name != "nt":
        (tmp_path / "script").write_text("echo")
        with pytest.raises(NotExecutable, match="permission denied"):
            find_program(str(tmp_path / "script"), {"PATH": ""})
        assert execute(sys.executable, ["python", "-c", "import os; os.kill(os.getpid(), 9)"], os.environ) == 137


@pytest.mark.posix("signals")
def test_command_inherits_an_ignored_sighup() -> None:
    code = "import signal; raise SystemExit(7 if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else 0)"
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        assert execute(sys.executable, ["python", "-c", code], os.environ) == 7
        assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGHUP, before)


def test_read_only_module_cache_can_be_removed(tmp_path: Path) -> None:
    directory = tmp_path / "cache" / "m@v1"
    directory.mkdir(parents=True)
    (directory / "f").write_text("x")
    (directory / "f").chmod(0o400)
    directory.chmod(0o500)
    remove_tree(tmp_path / "cache")
    assert not (tmp_path / "cache").exists()
