"""A code host that serves Git repositories over HTTPS, with the `go-import` tags by which `go` discovers them.

`python -m simulations.lab.code_host DIRECTORY CERTIFICATE [ADDRESS]` prints `ready` and serves until it is stopped.
The repository of `HOST/acme/widget` is the directory of that name below DIRECTORY, and its URL ends in `.git`.
Repositories under `HOST/closed` require a login, and those under `HOST/insecure` are available only over HTTP.
"""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
import time
from base64 import b64encode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Final

from simulations.virtual.git_repos import GitHost

PORT: Final = 443
INSECURE_PORT: Final = 80
LOGIN: Final = "Basic " + b64encode(b"me:secret").decode()  # For the repositories under `closed`.
DELAY_FILE: Final = "delay"  # If DIRECTORY has this file, each response takes the number of seconds in it.
UNAVAILABLE_FILE: Final = "unavailable"  # If DIRECTORY has this file, each response has the status 503.
BROKEN_GIT_FILE: Final = "broken-git"  # Like UNAVAILABLE_FILE, but pages and logins still work.
REQUESTS_FILE: Final = "requests"  # If DIRECTORY has this file, the client's address is added for each request.
_PATH_ELEMENTS: Final = 3  # Elements in a repository's path: host, owner and name.


class CodeHost(ThreadingHTTPServer):
    """An HTTP server for the Git repositories in the directory `repositories`."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, repositories: Path, certificate: Path | None, address: str, handler: type[GitHandler]) -> None:
        """Listen on `address`, with TLS if `certificate` is given."""
        # Bound only within this namespace.
        super().__init__((address, PORT if certificate else INSECURE_PORT), handler)
        if certificate is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.repositories = repositories


class GitHandler(BaseHTTPRequestHandler):
    """Handles `go-import` discovery and Git's smart HTTP protocol."""

    protocol_version = "HTTP/1.1"
    server: CodeHost

    def parse_request(self) -> bool:
        """Record the request, and return whether it is still to be answered."""
        if not super().parse_request():
            return False
        if (requests := self.server.repositories / REQUESTS_FILE).exists():
            with requests.open("a") as file:
                file.write(f"{self.client_address[0]}\n")
        if (self.server.repositories / UNAVAILABLE_FILE).exists():
            self._respond_unavailable()
            return False
        return True

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        if path.startswith("/closed/") and self.headers.get("Authorization") != LOGIN:
            self._respond(401, {"WWW-Authenticate": "Basic"}, b"")
        elif "go-get=1" in query:
            self._go_import(path)
        else:
            self._git(path, query)

    def do_POST(self) -> None:
        path, _, query = self.path.partition("?")
        self._git(path, query)

    def _go_import(self, path: str) -> None:
        parts = [self.headers["Host"], *path.strip("/").split("/")][:_PATH_ELEMENTS]
        scheme = "https" if self.server.server_port == PORT else "http"
        if scheme == "https" and parts[1] == "insecure":
            self.close_connection = True  # `go` falls back to HTTP after a failure, but not after a response.
            return
        if not self.server.repositories.joinpath(*parts).is_dir():
            self._respond(404, {}, b"")
            return
        root = "/".join(parts)
        tag = f'<html><head><meta name="go-import" content="{root} git {scheme}://{root}.git"></head></html>'
        self._respond(200, {"Content-Type": "text/html"}, tag.encode())

    def _git(self, path: str, query: str) -> None:
        """Respond through the CGI program `git http-backend`."""
        if (self.server.repositories / BROKEN_GIT_FILE).exists():
            self._respond_unavailable()
            return
        environ = {
            "PATH": os.environ["PATH"],
            "GIT_PROJECT_ROOT": str(self.server.repositories / self.headers["Host"]),
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "PATH_INFO": path.replace(".git/", "/.git/", 1),
            "QUERY_STRING": query,
            "REQUEST_METHOD": self.command,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
        }
        body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        environ |= {"CONTENT_LENGTH": str(len(body))}
        done = subprocess.run(["git", "http-backend"], input=body, capture_output=True, env=environ, check=False)
        head, _, output = done.stdout.partition(b"\r\n\r\n")
        fields = dict(line.split(": ", 1) for line in head.decode("latin-1").split("\r\n") if ": " in line)
        self._respond(int(fields.pop("Status", "200").split()[0]), fields, output)

    def _respond_unavailable(self) -> None:
        self._respond(503, {"Content-Type": "text/html", "Connection": "close"}, b"<!DOCTYPE html>")

    def _respond(self, status: int, fields: dict[str, str], body: bytes) -> None:
        if (delay := self.server.repositories / DELAY_FILE).exists():
            time.sleep(float(delay.read_text() or 0))
        self.send_response(status)
        for name, value in {**fields, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Log nothing. The scenarios observe the client side."""


def serve(
    repositories: Path, certificate: Path, address: str = "0.0.0.0", *, handler: type[GitHandler] = GitHandler
) -> None:
    """Serve over HTTPS and HTTP until the process is stopped."""
    host = CodeHost(repositories, certificate, address, handler)
    insecure = CodeHost(repositories, None, address, handler)
    Thread(target=insecure.serve_forever, daemon=True).start()
    print("ready", flush=True)
    host.serve_forever()


def create_repositories(repositories: Path, host: str) -> None:
    """Create the code host's repositories.

    They are a library, a module in its subdirectory, a module that requires both, one without tags, one that needs a
    login, and one served only over HTTP.
    """
    code = GitHost(repositories)
    widget, gadget, plain = (f"{host}/acme/{name}" for name in ("widget", "gadget", "Plain"))
    code.commit(widget, {"go.mod": _go_mod(widget), "widget.go": "package widget\n\nconst Size = 1\n"}, "v1.0.0")
    code.commit(
        widget,
        {
            "widget.go": "package widget\n\nconst Size = 2\n",
            "sub/go.mod": _go_mod(f"{widget}/sub"),
            "sub/sub.go": "package sub\n\nconst Depth = 1\n",
        },
        "v1.1.0",
        "sub/v0.1.0",
    )
    code.commit(plain, {"go.mod": _go_mod(plain), "plain.go": "package plain\n\nconst Word = 3\n"})
    code.commit(
        gadget,
        {
            "go.mod": _go_mod(gadget, f"{widget} v1.1.0", f"{widget}/sub v0.1.0"),
            "gadget.go": f'package gadget\n\nimport (\n\t"{widget}"\n\t"{widget}/sub"\n)\n\n'
            "const Sum = widget.Size + sub.Depth\n",
        },
        "v0.2.0",
    )
    for library in (f"{host}/closed/library", f"{host}/insecure/library"):
        files = {"go.mod": _go_mod(library), "library.go": "package library\n"}
        code.commit(library, files, "v1.0.0")


def _go_mod(module: str, *requirements: str) -> str:
    lines = "".join(f"require {requirement}\n" for requirement in requirements)
    return f"module {module}\n\ngo 1.21\n{lines}"


if __name__ == "__main__":
    serve(Path(sys.argv[1]), Path(sys.argv[2]), *sys.argv[3:])
