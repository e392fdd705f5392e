"""A cloned repository supplies no program, and arguments arrive as they were given."""

from __future__ import annotations

import json
import os
import subprocess
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from p2pmods.api.client_process import is_alive
from p2pmods.cli.run_child import NoSuchProgram, execute, find_program
from p2pmods.concurrency.subprocesses import Overrun, run_bounded
from p2pmods.gocmd.env import find_go
from p2pmods.system.programs import invocation, look_path
from tests.cli.world import wait_for
from tests.scripts import script

ECHO = "print(json.dumps(sys.argv[1:]))"


@pytest.fixture
def environ(tmp_path, monkeypatch):
    """The current directory has a go and a git of its own; the go on PATH ends with status 7."""
    for name in ("go", "git"):
        script(tmp_path / "clone" / name, "sys.exit(66)")
    script(tmp_path / "Büro tools" / "go", "sys.exit(7)")
    monkeypatch.chdir(tmp_path / "clone")
    return {**os.environ, "PATH": str(tmp_path / "Büro tools")}


def test_run_takes_the_go_of_the_path(environ):
    assert execute(find_program("go", environ), ["go"], environ) == 7


def test_a_program_of_the_current_directory_runs_only_when_named_so(environ):
    with pytest.raises(NoSuchProgram, match=r"hint: use `\.[/\\]git`"):
        find_program("git", environ)
    assert execute(find_program("./git", environ), ["./git"], environ) == 66


@pytest.mark.parametrize("entry", ["", ".", "../clone"])
def test_what_p2pmods_starts_by_itself_never_comes_from_the_current_directory(environ, tmp_path, entry):
    environ["PATH"] = os.pathsep.join([entry, environ["PATH"]])
    assert find_go(environ).parent == tmp_path / "Büro tools"
    with pytest.raises(FileNotFoundError):
        invocation(["git", "status"], environ)


def test_a_user_who_has_a_dot_in_the_path_gets_what_the_shell_would_run(environ):
    environ["PATH"] = os.pathsep.join([".", environ["PATH"]])
    assert execute(find_program("go", environ), ["go"], environ) == 66


@pytest.mark.windows("Path, with quotes and empty entries")
def test_the_path_is_read_as_windows_writes_it(environ, tmp_path):
    found = look_path("go", {"Path": f';"{environ["PATH"]}";'}, as_a_shell=True)
    assert Path(found) == tmp_path / "Büro tools" / "go.cmd"


@pytest.mark.parametrize(
    "words",
    [
        ["env", "-w", "GOPROXY=http://127.0.0.1:3070|https://corp.example,direct"],
        ["-run", "^(A|B)$", "a&b", "<x>", "!PATH!"],
        ["", "two words", "C:\\Jürgen Müller\\", "last"],
        ['say "a & b"', 'x\\"&y'],
    ],
)
def test_a_script_gets_its_arguments_whole(tmp_path, words):
    program = script(tmp_path / "my tools" / "echo", ECHO)
    assert json.loads(subprocess.check_output(invocation([program, *words], os.environ))) == words


@pytest.mark.windows("cmd reads the arguments of scripts")
@pytest.mark.parametrize("word", ["a\nb", "%path%", "5%%PATH:a=b%"])
def test_what_cmd_would_change_is_refused(tmp_path, word):
    with pytest.raises(OSError, match="cannot pass a newline or a %VARIABLE%"):
        invocation([script(tmp_path / "echo", ECHO), word], os.environ)


async def test_a_program_that_overruns_is_ended_with_what_it_started(tmp_path):
    """As go, whose git hangs."""
    code = (
        "import subprocess\n"
        "child = subprocess.Popen([sys.executable, '-c', 'import time; time.sleep(600)'])\n"
        "with open('pid', 'w') as file: file.write(str(child.pid))\n"
        "print('too much', flush=True)\n"
        "child.wait()"
    )
    with pytest.raises(Overrun, match="output exceeds"):
        await run_bounded([script(tmp_path / "go", code)], cwd=tmp_path, env=os.environ, deadline=60, max_output=1)
    with suppress(psutil.NoSuchProcess):
        child = psutil.Process(int((tmp_path / "pid").read_text()))
        wait_for(lambda: not is_alive(child))
