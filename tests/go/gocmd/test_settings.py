"""Go's env files are read as the `go` command reads them, and changes are noticed immediately."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from p2pmods.go.gocmd import run_go as go_env_module
from p2pmods.go.gocmd import settings as gosettings
from p2pmods.go.gocmd.run_go import find_go, read_go_env
from p2pmods.go.gocmd.settings import CHANGE_GRACE_DURATION, GoSettings, env_file, parse_env_file
from tests.clocks import ManualClock
from tests.scripts import script

NAMES = ("GOPRIVATE", "GONOSUMDB", "GOSUMDB", "GOPROXY")


def values(settings):
    return [reading.get("GOPRIVATE", "") for reading in settings.current()]


@pytest.mark.parametrize(
    ("platform", "environ", "file"),
    [
        ("linux", {"HOME": "/h"}, "/h/.config/go/env"),
        ("linux", {"HOME": "/h", "XDG_CONFIG_HOME": os.path.abspath("/x")}, os.path.abspath("/x/go/env")),
        ("linux", {"HOME": "/h", "XDG_CONFIG_HOME": "relative"}, None),
        ("linux", {"HOME": "/h", "GOENV": "/elsewhere"}, "/elsewhere"),
        ("linux", {"HOME": "/h", "GOENV": "off"}, None),
        ("linux", {}, "/of/user/.config/go/env"),
        ("darwin", {"HOME": "/h", "XDG_CONFIG_HOME": "/x"}, "/h/Library/Application Support/go/env"),
        ("win32", {"APPDATA": "/roaming", "HOME": "/h"}, "/roaming/go/env"),
        ("win32", {"HOME": "/h"}, None),
    ],
)
def test_the_env_file_is_where_go_keeps_it(monkeypatch, platform, environ, file):
    monkeypatch.setattr(gosettings, "passwd_home", lambda: "/of/user")
    assert env_file(environ, platform) == (None if file is None else Path(file))


TEXT = "# GOPRIVATE=no.example\nGOPRIVATE=old.example\nnonsense\n=x\n gopath=x\nGOFLAGS=-a=b\nGOPRIVATE=a.example\n"


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.encode().removesuffix(b"\n"),
        TEXT.encode("utf-8-sig"),
        TEXT.encode("utf-16"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r\n").encode("utf-16"),
        TEXT.encode() + b"\xff\xfe=\x00\n",
    ],
    ids=["plain", "no last newline", "byte order mark", "UTF-16", "CRLF", "PowerShell", "damaged"],
)
def test_env_file_is_parsed_in_any_encoding_and_line_ending(data):
    assert parse_env_file(data) == {"GOPRIVATE": "a.example", "GOFLAGS": "-a=b"}


@pytest.mark.parametrize(("age", "is_read_again"), [(0, True), (2 * CHANGE_GRACE_DURATION, False)])
def test_unchanged_file_is_read_again_only_if_it_is_new(tmp_path, monkeypatch, age, is_read_again):
    (file := tmp_path / "env").write_text("GOPRIVATE=a.example")
    now = file.stat().st_mtime + age
    monkeypatch.setattr(gosettings, "time", SimpleNamespace(time=lambda: now))
    settings = GoSettings({"GOENV": str(file), "GOROOT": str(tmp_path)}, monotonic=ManualClock(100.0, step=0.001))
    reads = []
    monkeypatch.setattr(gosettings, "parse_env_file", lambda data: reads.append(data) or parse_env_file(data))
    assert values(settings) == ["a.example"]
    assert bool(reads) == is_read_again
    file.write_text("GOPRIVATE=other.example")
    assert values(settings) == ["other.example", "a.example"]


def test_environment_overrides_the_file_unless_empty(tmp_path):
    (tmp_path / "env").write_text("GOPRIVATE=file.example\n")
    environ = {"GOENV": str(tmp_path / "env"), "PATH": ""}
    assert GoSettings(environ).get("GOPRIVATE") == "file.example"
    assert GoSettings(environ | {"GOPRIVATE": ""}).get("GOPRIVATE") == "file.example"
    assert GoSettings(environ | {"GOPRIVATE": "shell.example"}).get("GOPRIVATE") == "shell.example"


def test_goroot_env_file_has_the_lowest_precedence(tmp_path):
    (tmp_path / "go.env").write_text("GOPRIVATE=all.example\nGONOSUMDB=all.example\n")
    (tmp_path / "env").write_text(f"GOPRIVATE=mine.example\nGOROOT={tmp_path}\n")
    settings = GoSettings({"GOENV": str(tmp_path / "env"), "PATH": ""})
    assert (settings.get("GOPRIVATE"), settings.get("GONOSUMDB")) == ("mine.example", "all.example")


def test_goroot_env_file_is_found_behind_the_go_bin_launcher(tmp_path, monkeypatch):
    for directory in ("venv/bin", "shims/bin", "goroot"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "goroot" / "go.env").write_text("GOPRIVATE=all.example\n")
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "venv"))
    monkeypatch.setattr(go_env_module, "_packaged_go", lambda: tmp_path / "goroot" / "bin" / "go")
    for directory, expected in (("venv/bin", "all.example"), ("shims/bin", "")):
        script(tmp_path / directory / "go", "")
        assert GoSettings({"GOENV": "off", "PATH": str(tmp_path / directory)}).get("GOPRIVATE") == expected


def test_change_is_seen_by_the_next_query(tmp_path):
    file = tmp_path / "env"
    settings = GoSettings({"GOENV": str(file), "PATH": ""}, monotonic=(clock := ManualClock(100.0, step=0.001)))
    assert values(settings) == [""]
    clock.now += CHANGE_GRACE_DURATION + 1
    assert values(settings) == [""]
    file.write_text("GOPRIVATE=a.example\n")
    assert values(settings)[0] == "a.example"


def test_old_values_still_apply_while_go_rewrites_its_file(tmp_path):
    """The `go` command truncates the file before it writes the new contents."""
    file = tmp_path / "env"
    file.write_text("GOPRIVATE=a.example\n")
    settings = GoSettings({"GOENV": str(file), "PATH": ""}, monotonic=(clock := ManualClock(100.0, step=0.001)))
    clock.now += CHANGE_GRACE_DURATION + 1
    assert values(settings) == ["a.example"]
    file.write_text("")
    assert values(settings) == ["", "a.example"]
    file.write_text("GOPRIVATE=b.example\n")
    assert values(settings) == ["b.example", "", "a.example"]
    clock.now += CHANGE_GRACE_DURATION + 1
    assert values(settings) == ["b.example"]


def test_a_second_change_with_the_same_time_and_size_is_seen(tmp_path, monkeypatch):
    file = tmp_path / "env"
    file.write_text("GOPRIVATE=a.example\n")
    monkeypatch.setattr("p2pmods.base.system.file_watch.change_stamp", lambda _file: None)
    settings = GoSettings({"GOENV": str(file), "PATH": ""}, monotonic=ManualClock(100.0, step=0.001))
    file.write_text("GOPRIVATE=b.example\n")
    assert values(settings)[0] == "b.example"


def test_temporarily_unreadable_file_keeps_its_last_values(tmp_path, monkeypatch):
    file = tmp_path / "env"
    file.write_text("GOPRIVATE=a.example\n")
    settings = GoSettings({"GOENV": str(file), "PATH": ""}, monotonic=(clock := ManualClock(100.0, step=0.001)))
    attempts = []

    def fail_to_open(path):
        attempts.append(path)
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr("p2pmods.base.system.files.open_for_reading", fail_to_open)
    clock.now += CHANGE_GRACE_DURATION + 1
    assert values(settings) == ["a.example"]
    assert file in attempts


def test_fifo_as_env_file_is_not_read(tmp_path):
    if not hasattr(os, "mkfifo"):
        pytest.skip("no FIFOs here")
    os.mkfifo(tmp_path / "env")
    assert values(GoSettings({"GOENV": str(tmp_path / "env"), "PATH": ""})) == [""]


@pytest.mark.go
def test_settings_agree_with_the_go_command(tmp_path):
    go = find_go(os.environ)
    if go is None:
        pytest.skip("no go command")
    environ = {"HOME": str(tmp_path), "APPDATA": str(tmp_path), "PATH": str(go.parent), "GOTOOLCHAIN": "local"}
    environ |= {name: os.environ[name] for name in ("SYSTEMROOT", "LOCALAPPDATA") if name in os.environ}
    settings = GoSettings(environ)
    for text in ("a.example", "b.example,*.c.example"):
        subprocess.run([go, "env", "-w", f"GOPRIVATE={text}", "GOPROXY=off"], env=environ, check=True)
        assert settings.get("GOPRIVATE") == text
        go_env = read_go_env(go, NAMES, environ)
        assert {name: settings.get(name) for name in ("GOSUMDB", "GOPROXY")} == {
            name: go_env[name] for name in ("GOSUMDB", "GOPROXY")
        }
    subprocess.run([go, "env", "-u", "GOPRIVATE"], env=environ, check=True)
    assert settings.get("GOPRIVATE") == ""


def test_rapid_queries_do_not_recheck_the_files(tmp_path, monkeypatch):
    settings = GoSettings({"GOENV": str(tmp_path / "env"), "PATH": ""}, monotonic=lambda: 100.0)
    monkeypatch.setattr(settings, "_check", None)
    assert values(settings) == [""]
