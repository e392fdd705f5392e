"""Makes a p2pmods process append its internal errors to a report, wherever its log goes.

`internal_errors.py` copies this module beside the report as `sitecustomize.py`. Benchmarks measure how fast a process
starts, so the module imports almost nothing until an error occurs.
"""

from __future__ import annotations

import faulthandler
import os
import sys
from importlib.machinery import PathFinder

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from importlib.machinery import ModuleSpec
    from typing import Any

REPORT_NAME = "errors.txt"


class RecordingLogger:
    """Replaces the logger of `supervision.py`, to which every error boundary reports."""

    def __init__(self, log: Any, report: int) -> None:
        self._log = log
        self._report = report

    def error(self, event: str, **fields: Any) -> None:
        _record(self._report, event, fields["exc_info"])
        self._log.error(event, **fields)


def _record(report: int, event: str, error: BaseException) -> None:
    heading = f"{event} (process {os.getpid()}, home {os.environ.get('HOME')})\n"
    os.write(report, os.fsencode(heading))  # The import can fail while Python exits.
    import traceback

    os.write(report, "".join(traceback.format_exception(error)).encode(errors="replace"))


def _is_bug(error: BaseException | None) -> bool:
    """An OSError is not a bug, although a command prints its traceback when debug logging is on."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_bug, error.exceptions))
    return isinstance(error, Exception) and not isinstance(error, OSError)


class _Instrumenter:
    """An import hook that adds the recording to each module that reports errors, once the process imports it."""

    def __init__(self, report: int) -> None:
        self._report = report
        self._patches = {"cli": self._patch_python, "supervision": self._patch_log, "node_process": self._patch_start}

    def find_spec(self, name: str, path: Sequence[str] | None, _target: object = None) -> ModuleSpec | None:
        patch = self._patches.get(name.rpartition(".")[2])  # Older checkouts have another layout.
        if patch is None or not name.startswith("p2pmods.") or (spec := PathFinder.find_spec(name, path)) is None:
            return None
        loader: Any = spec.loader
        execute = loader.exec_module

        def execute_and_patch(module: Any) -> None:
            execute(module)
            patch(module)

        loader.exec_module = execute_and_patch
        return spec

    def _patch_python(self, _cli: Any) -> None:
        import threading

        faulthandler.enable(self._report)
        sys.excepthook = self._recording(sys.excepthook, "uncaught exception", lambda *info: info[1])
        sys.unraisablehook = self._recording(sys.unraisablehook, "ignored exception", lambda info: info.exc_value)
        threading.excepthook = self._recording(threading.excepthook, "thread failed", lambda info: info.exc_value)

    def _patch_log(self, supervision: Any) -> None:
        supervision.log = RecordingLogger(supervision.log, self._report)

    def _patch_start(self, node_process: Any) -> None:
        """A node with inherited sockets prints its own traceback, because it must go on to refuse requests."""
        import traceback
        from types import SimpleNamespace

        recording = self._recording(traceback.print_exception, "the node failed to start", lambda error: error)
        node_process.traceback = SimpleNamespace(**vars(traceback) | {"print_exception": recording})

    def _recording(self, show: Callable[..., object], event: str, error_of: Callable[..., Any]) -> Any:
        def record_and_show(*arguments: object) -> None:
            error = error_of(*arguments)
            if _is_bug(error):
                _record(self._report, event, error)
            show(*arguments)

        return record_and_show


def _install() -> None:
    directory = __file__.rpartition(os.sep)[0]
    try:
        report = os.open(f"{directory}/{REPORT_NAME}", os.O_WRONLY | os.O_APPEND)
    except OSError as error:
        sys.exit(f"cannot record internal errors: {error}")  # Python would ignore any other exception.
    sys.meta_path.insert(0, _Instrumenter(report))

    # Python runs only the first sitecustomize, but some simulations have their own.
    hidden: Any = PathFinder.find_spec(__name__, sys.path[sys.path.index(directory) + 1 :])
    if hidden is not None:
        exec(hidden.loader.get_code(__name__), {"__name__": __name__, "__file__": hidden.origin})


if __name__ == "sitecustomize":
    _install()
