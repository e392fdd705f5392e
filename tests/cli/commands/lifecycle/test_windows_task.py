"""Tests that each Windows user has a task of their own, and that only its owner migrates the former task."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

import pytest

from p2pmods.base.errors import UserError
from p2pmods.base.system.windows import user_sid
from p2pmods.cli.installer.service import managers
from p2pmods.cli.installer.service.exported_task import MAX_EXPORT_SIZE, parse_exported_task
from tests.service_managers import fake_schtasks

SIDS = {"ada": "S-1-5-21-7-100", "bob": "S-1-5-21-7-1001"}
ADAS_TASK = f"p2pmods-{SIDS['ada']}"
PYTHON = Path(sys.executable)


class Machine:
    """A machine with two users, whose Task Scheduler starts nothing."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.directory = directory
        self._monkeypatch = monkeypatch

    def log_in(self, user: str) -> managers.ServiceManager:
        self._monkeypatch.setenv("USERNAME", user)
        self._monkeypatch.setattr(managers, "user_sid", lambda: SIDS[user])
        return managers.service_manager("win32")

    def add_former_task(self, user: str, program: Path = PYTHON) -> None:
        """Windows exports the user of a task as a SID."""
        text = managers.logon_task(*managers._task_command(program), {"USERNAME": "owner"})
        (self.directory / "p2pmods.xml").write_text(text.replace(".\\owner", user), "utf-16")

    def tasks(self) -> set[str]:
        return {file.stem for file in self.directory.glob("*.xml")}

    def changes(self) -> list[str]:
        return (self.directory / "changes").read_text().splitlines()


@pytest.fixture
def machine(home: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    directory = fake_schtasks(home / "bin").parent
    (directory / "idle").touch()
    monkeypatch.setenv("PATH", str(directory), prepend=os.pathsep)
    monkeypatch.setenv("USERDOMAIN", "CORP")
    monkeypatch.setattr(managers, "windows_program", lambda name: f"{name}.exe")
    return Machine(directory, monkeypatch)


@pytest.mark.slow
def test_a_second_user_leaves_the_tasks_of_others_alone(machine: Machine) -> None:
    machine.log_in("ada").install(PYTHON)
    machine.add_former_task(SIDS["ada"])
    earlier = len(machine.changes())
    bob = machine.log_in("bob")
    assert (bob.installed(), bob.is_outdated()) == (None, False)
    bob.install(PYTHON)
    bob.restart()
    bob.remove()
    assert machine.tasks() == {"p2pmods", ADAS_TASK}
    assert {change.split()[1] for change in machine.changes()[earlier:]} == {f"p2pmods-{SIDS['bob']}"}


@pytest.mark.slow
def test_the_former_task_is_replaced_for_its_owner(machine: Machine) -> None:
    machine.add_former_task(SIDS["ada"])
    ada = machine.log_in("ada")
    assert (ada.installed(), ada.is_outdated()) == ("the task p2pmods", True)
    ada.install(PYTHON)
    assert machine.changes() == ["/End p2pmods", f"/Create {ADAS_TASK}", "/Delete p2pmods", f"/Run {ADAS_TASK}"]
    assert (ada.installed(), ada.is_outdated()) == (f"the task {ADAS_TASK}", False)


@pytest.mark.slow
def test_the_former_task_of_another_installation_is_restarted_and_removed(machine: Machine) -> None:
    machine.add_former_task("corp\\Ada", Path("other/python.exe"))
    ada = machine.log_in("ada")
    assert not ada.is_outdated()
    ada.restart()
    assert machine.changes() == ["/End p2pmods", "/Run p2pmods"]
    ada.remove()
    assert machine.tasks() == set()


@pytest.mark.slow
def test_a_former_task_that_cannot_be_deleted_is_used_only_if_it_runs_this_program(machine: Machine) -> None:
    machine.add_former_task(SIDS["ada"])
    (machine.directory / "p2pmods.locked").touch()
    ada = machine.log_in("ada")
    ada.install(PYTHON)
    assert (machine.tasks(), machine.changes()[-1]) == ({"p2pmods"}, "/Run p2pmods")
    with pytest.raises(UserError, match=r"Access is denied.*\nhint: run `schtasks /Delete /TN p2pmods` as an admin"):
        ada.install(Path("other/python.exe"))
    assert machine.tasks() == {"p2pmods"}


def exported(principal: str, prolog: str = "") -> str:
    trigger = f"<Triggers><LogonTrigger><UserId>{SIDS['ada']}</UserId></LogonTrigger></Triggers>"
    body = f"{trigger}\r\r\n<Principals><Principal><UserId>{principal}</UserId></Principal></Principals>"
    return f'<?xml version="1.0" encoding="UTF-16"?>\r\r\n{prolog}<Task xmlns="urn:task"><!-- é -->{body}</Task>'


def is_adas(output: bytes) -> bool:
    task = parse_exported_task(output)
    return task is not None and task.runs_as(SIDS["ada"], "CORP\\ada")


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-8", "cp850"])
def test_the_owner_is_read_in_any_encoding(encoding: str) -> None:
    assert is_adas(exported(SIDS["ada"]).encode(encoding))


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(exported(SIDS["bob"]), id="a longer SID"),
        pytest.param(exported("OTHER\\ada"), id="another domain"),
        pytest.param(exported(""), id="no user"),
        pytest.param(exported(SIDS["ada"])[:-1], id="truncated"),
        pytest.param(exported(SIDS["ada"]) + " " * MAX_EXPORT_SIZE, id="too large"),
        pytest.param(exported("&a;", f'<!DOCTYPE Task [<!ENTITY a "{SIDS["ada"]}">]>'), id="entity"),
        pytest.param("", id="empty"),
    ],
)
def test_a_task_that_does_not_clearly_run_as_this_user_is_not_theirs(text: str) -> None:
    assert not is_adas(text.encode())


@pytest.mark.windows("a process token")
def test_the_sid_is_that_of_a_user() -> None:
    assert re.fullmatch(r"S-1-\d+(-\d+)+", user_sid())
