"""Tests that the smoke test leaves an existing installation alone, and cleans up after a failure."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from p2pmods.cli.installer.service.settings import find_restarter
from p2pmods.config.settings.sources import default_data, user_config_file
from tests.mac import IS_SIMULATED
from tests.mac.__main__ import make_home
from tests.scripts import script
from tests.service_managers import disable_service_managers, fake_schtasks
from tests.smoke import __main__ as smoke
from tests.smoke.installation import go_settings_file, signs_of_installation
from tests.smoke.scenario import go_settings_checked
from tests.smoke.users import SmokeFailure, User

SETTINGS = "GOPRIVATE=mine.example\nGOFLAGS=-trimpath\n"


@pytest.fixture(autouse=True)
def _clean_account(home, monkeypatch):
    if IS_SIMULATED:
        make_home(home)
    disable_service_managers(home / "bin")
    fake_schtasks(home / "bin")
    monkeypatch.setenv("PATH", str(home / "bin"), prepend=os.pathsep)
    write(go_settings_file(), SETTINGS)
    assert signs_of_installation() == []


@pytest.fixture
def refusal(home, monkeypatch, capsys):
    """A function that expects the smoke test to refuse without changing a file, and returns its message."""
    monkeypatch.setattr(smoke, "run_scenario", lambda *_, **__: pytest.fail("the smoke test started"))

    def files():
        return {path: path.is_file() and path.read_bytes() for path in home.rglob("*")}

    def run():
        before = files()
        assert smoke.main([]) == smoke.REFUSED
        assert files() == before
        return capsys.readouterr().err

    return run


def write(file, text=""):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


@pytest.mark.parametrize("kind", ["data", "settings", "unit", "agent"])
def test_any_file_of_an_installation_is_refused(home, refusal, kind):
    files = {
        "data": default_data() / "identity.key",
        "settings": user_config_file().with_name("service.json"),
        "unit": user_config_file().parents[1] / "systemd/user/p2pmods.service",
        "agent": home / "Library/LaunchAgents/p2pmods.plist",
    }
    write(files[kind])
    assert str(files[kind].parent) in refusal()


def test_a_node_with_another_data_directory_is_refused(home, refusal, monkeypatch):
    write(go_settings_file(), "GOPROXY=http://127.0.0.1:3070|direct\n")
    assert "GOPROXY" in refusal()
    monkeypatch.setenv("P2PMODS_DATA", str(home / "data"))
    assert "P2PMODS_DATA" in refusal()


def test_unreadable_go_settings_are_refused(refusal):
    go_settings_file().unlink()
    go_settings_file().mkdir()
    assert f"cannot read {go_settings_file()}" in refusal()


def test_an_unreadable_data_directory_is_refused(refusal, monkeypatch):
    lstat = Path.lstat

    def deny(path):  # File modes would not stop root.
        if path.name == "p2pmods":
            raise PermissionError
        return lstat(path)

    monkeypatch.setattr(Path, "lstat", deny)
    assert f"cannot read {default_data()}" in refusal()


@pytest.mark.parametrize(("status", "expected"), [(0, "has a service"), (1, "cannot read the list")])
def test_a_loaded_or_unreadable_service_is_refused(home, refusal, status, expected):
    for name in ("systemctl", "launchctl"):
        script(home / "bin" / name, f"print('loaded')\nif 'p2pmods' in sys.argv[-1]: sys.exit({status})")
    script(home / "bin" / "schtasks", f"print(r'\"\\p2pmods\"')\nsys.exit({status})")
    assert expected in refusal()


def test_changed_go_settings_fail_the_test_and_are_restored():
    with pytest.raises(SmokeFailure, match="did not restore"), go_settings_checked():
        write(go_settings_file(), f"{SETTINGS}GONOPROXY=none\n")
    assert go_settings_file().read_text() == SETTINGS


@pytest.mark.slow
@pytest.mark.go
def test_a_failure_leaves_nothing_even_if_uninstall_fails_too(go_command, monkeypatch):
    run = User.p2pmods
    restarters = []

    def fail_after_setup(user, command, *arguments):
        if command == "join":
            restarters.append(find_restarter())
        if command in ("join", "uninstall"):
            raise SmokeFailure(command)
        return run(user, command, *arguments)

    monkeypatch.setattr(User, "p2pmods", fail_after_setup)
    assert smoke.main([]) == smoke.FAILED
    assert signs_of_installation() == []
    assert go_settings_file().read_text() == SETTINGS
    [restarter] = restarters
    assert not restarter.is_running() or restarter.status() == "zombie"
