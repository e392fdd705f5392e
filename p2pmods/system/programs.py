"""Find a program, and give it its arguments whole.

Windows looks in the current directory first, and so does `shutil.which` there: a cloned repository could supply `go`
or `git`. So no program is started by its bare name.
"""

from __future__ import annotations

import errno
import os
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

EXE: Final = ".exe" if sys.platform == "win32" else ""
_SCRIPTS: Final = (".bat", ".cmd") if EXE else ()
_ENDINGS: Final = (".com", EXE, *_SCRIPTS) if EXE else ("",)  # of PATHEXT, those that CreateProcess starts
_PLAIN_WORD: Final = re.compile(r"[\w@+:./\\-]+")


def look_path(name: str, environ: Mapping[str, str], *, as_a_shell: bool = False) -> str | None:
    """The program of this name on `environ`'s PATH, or at this path.

    Entries of PATH such as `.` count only `as_a_shell`, for a command that the user typed.
    """
    names = [name] if name.lower().endswith(_ENDINGS) else [name + ending for ending in _ENDINGS]
    if Path(name).name == name:
        entries = _variable("PATH", environ, os.defpath).split(os.pathsep)
        if EXE:  # an empty entry means nothing there, and most machines have one
            entries = [entry.strip('"') for entry in entries if entry]
        places = [Path(entry) for entry in entries if as_a_shell or Path(entry).is_absolute()]
        names = [f"{place}{os.sep}{one}" for place in places for one in names]
    return next((one for one in names if os.access(one, os.X_OK) and Path(one).is_file()), None)


def invocation(command: Sequence[str | Path], environ: Mapping[str, str]) -> list[str] | str:
    """What `subprocess` gets to run `command`. Raises OSError; FileNotFoundError when it is not on PATH."""
    name, *arguments = map(str, command)
    program = look_path(name, environ) if Path(name).name == name else name
    if program is None:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)
    if not program.lower().endswith(_SCRIPTS):
        return [program, *arguments]
    words = " ".join(_for_cmd(word, environ) for word in (str(Path(program).absolute()), *arguments))
    return f'"{of_windows("cmd")}" /d /v:off /s /c "{words}"'


def of_windows(name: str) -> str:
    """One of Windows' own programs, whatever PATH says."""
    return str(Path(os.environ.get("SYSTEMROOT", "C:\\Windows"), "System32", f"{name}.exe"))


def _for_cmd(word: str, environ: Mapping[str, str]) -> str:
    """cmd reads the arguments of a script, such as a version manager's `go.cmd`: `|` would begin another command.

    Quotes keep that from it, but neither a line end nor `%VARIABLE%`.
    """
    if _PLAIN_WORD.fullmatch(word):
        return word
    if set(word) & set("\r\n") or any(_variable(name, environ) for name in re.findall("%([^%:]+)(?=[%:])", word)):
        raise OSError(errno.EINVAL, "cannot pass a newline or a %VARIABLE% to a .bat or .cmd file")
    return '"' + re.sub(r'(\\*)("|\Z)', r"\1\1\2\2", word) + '"'


def _variable(name: str, environ: Mapping[str, str], otherwise: str = "") -> str:
    """Windows ignores case in names."""
    if EXE:
        return next((value for key, value in environ.items() if key.upper() == name.upper()), otherwise)
    return environ.get(name, otherwise)
