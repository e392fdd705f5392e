"""Git hosts that fail on command, and a stand-in for SSH whose host fails."""

from __future__ import annotations

import shlex
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

_LOGIN_HEADERS = ("authorization", "cookie", "token")


def ssh_that_says(directory: Path, message: str) -> dict[str, str]:
    """Return the variables for an SSH that fails with `message`, and adds a line to `directory`/attempts."""
    log = directory / "attempts"
    log.touch()
    script = f"echo >> {shlex.quote(str(log))}; echo {shlex.quote(message)} >&2; exit 255"
    return {"GIT_SSH_COMMAND": f"sh -c {shlex.quote(script)} ssh"}


class LoginHost(ThreadingHTTPServer):
    """A Git host with empty repositories, which is also a web proxy that opens no tunnel.

    It answers with the status `anonymous`, or `after_login` if a request has one. None means no answer.
    """

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _LoginHandler)
        self.anonymous: int | None = 401
        self.after_login: int | None = 200
        self.text = ""
        self.requests = 0
        self.logins: list[str] = []
        self.address = f"127.0.0.1:{self.server_port}"
        self.closed = threading.Event()
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def route(self, login: str = "") -> dict[str, str]:
        """Return the variable that leads the Git of a `MeteredHost` machine here."""
        return {"GIT_CONFIG_KEY_0": f"url.http://{login}{self.address}/.insteadOf"}

    def server_close(self) -> None:
        self.closed.set()
        self.shutdown()
        super().server_close()


class _LoginHandler(BaseHTTPRequestHandler):
    server: LoginHost

    def do_GET(self) -> None:
        host = self.server
        logins = [value for name, value in self.headers.items() if name.lower().endswith(_LOGIN_HEADERS)]
        host.requests += 1
        host.logins += logins
        status = host.after_login if logins else host.anonymous
        if status is None:
            host.closed.wait()
            return
        self.send_response(status)
        self.send_header("Proxy-Authenticate" if status == 407 else "WWW-Authenticate", "Basic realm=git")
        self.send_header(
            "Content-Type", "application/x-git-upload-pack-advertisement" if status == 200 else "text/plain"
        )
        body = b"001e# service=git-upload-pack\n00000000" if status == 200 else host.text.encode()
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(body)

    def do_CONNECT(self) -> None:
        self.do_GET()

    def log_message(self, *_: object) -> None:
        """Log nothing."""


def saved_login(home: Path, host: LoginHost, section: str = "credential") -> Path:
    """Give a user a credential helper that has a login for `host`. Return the file that lists its calls."""
    calls = home / "helper-calls"
    calls.touch()
    helper = f"!f() {{ echo $1 >> {calls}; echo username=ada; echo password=s3cret; }}; f"
    (home / ".gitconfig").write_text(f'[{section.format(host.address)}]\nhelper = "{helper}"\n')
    return calls
