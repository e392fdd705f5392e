"""A program under `p2pmods run` starts as it would from a shell."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from p2pmods.cli.commands.building import run_child
from p2pmods.cli.commands.building.run_child import NotExecutable, execute, user_environment

pytestmark = pytest.mark.posix("inherited descriptors and shell scripts")

_RUN = """
import sys
from p2pmods.cli.commands.building.run_child import execute, find_program, user_environment
environ = user_environment()
sys.exit(execute(find_program(sys.argv[1], environ), sys.argv[1:], environ))
"""


def output_of(command, *, is_wrapped, **options):
    prefix = [sys.executable, "-c", _RUN] if is_wrapped else []
    return subprocess.run([*prefix, *command], capture_output=True, text=True, check=True, **options).stdout


@pytest.mark.slow
@pytest.mark.parametrize("locale", [{}, {"LC_CTYPE": "C"}, {"LC_CTYPE": "C.UTF-8"}])
def test_the_locale_that_python_chooses_for_itself_is_not_passed_on(locale):
    env = {"PATH": os.defpath, **locale}
    lines = output_of(["env"], is_wrapped=True, env=env).splitlines()
    assert [line for line in lines if line.startswith("LC_")] == [f"LC_CTYPE={value}" for value in locale.values()]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_the_name_the_descriptors_and_the_signals_are_those_of_a_direct_start():
    command = ["sh", "-c", 'echo "$0"; ls /proc/self/fd; exec grep -E "Sig(Ign|Blk)" /proc/self/status']
    with open(os.devnull, "rb") as file:
        direct = output_of(command, is_wrapped=False, pass_fds=[file.fileno()])
        assert str(file.fileno()) in direct.split()
        assert output_of(command, is_wrapped=True, pass_fds=[file.fileno()]) == direct


def test_a_script_needs_no_interpreter_line_but_a_foreign_binary_is_not_read_as_one(tmp_path):
    program = tmp_path / "program"
    program.write_text('exit "$1"\n')
    program.chmod(0o755)
    assert execute(str(program), ["program", "7"], {}) == 7
    program.write_bytes(b"MZ\0\nexit 0\n")
    with pytest.raises(NotExecutable):
        execute(str(program), ["program"], {})


def test_the_variables_of_the_standalone_binary_are_not_passed_on(monkeypatch, tmp_path):
    own = {"_PYI_ARCHIVE_FILE", "PYINSTALLER_RESET_ENVIRONMENT"}
    for name in own:
        monkeypatch.setenv(name, "1")
    assert own <= user_environment().keys()
    monkeypatch.setattr(run_child, "standalone_binary", lambda: tmp_path)
    assert own.isdisjoint(user_environment())
