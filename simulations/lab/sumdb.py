"""The lab's checksum database: a ForkableLog served over HTTP, with the records from one file.

`python -m simulations.lab.sumdb RECORDS PORT` prints `ready` and serves until it is stopped. RECORDS is a JSON list
of `[path, version, h1 of the zip, h1 of the go.mod]`. Request paths are logged, one per line, in the file `asked`
next to it.
"""

from __future__ import annotations

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Final

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.testing.sumdb import ForkableLog

NAME: Final = "sum.lab.example"
PORT: Final = 8090
_FILLER_RECORDS: Final = 300  # Records of unrelated modules, enough for more than one tile.
_log: Final = ForkableLog(NAME, "lab")


def verifier_key() -> str:
    """Return the database's verifier key, in the form that GOSUMDB takes."""
    return _log.verifier_key


class _Handler(BaseHTTPRequestHandler):
    """Serves the log and records each request path."""

    protocol_version = "HTTP/1.1"
    request_log: Path

    def do_GET(self) -> None:
        with self.request_log.open("a") as file:
            file.write(f"{self.path}\n")
        status, body = _log.respond(self.path)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Log nothing."""


def serve(records: Path, port: int) -> None:
    """Serve until the process is stopped."""
    _log.grow(_FILLER_RECORDS)
    for path, version, zip_h1, mod_h1 in json.loads(records.read_text()):
        _log.add(ModuleVersion(path, version), zip_h1, mod_h1)
    _Handler.request_log = records.with_name("asked")
    server = ThreadingHTTPServer(("0.0.0.0", port), _Handler)  # Bound only within this namespace.
    server.daemon_threads = True
    print("ready", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    serve(Path(sys.argv[1]), int(sys.argv[2]))
