"""A code host that also stands in for github.com. That name resolves to it only inside the lab's namespaces.

It runs like `simulations.lab.code_host`. Its files of logins and rejections are beside the repositories. As
on GitHub, a client without a valid login cannot tell a private repository from one that does not exist.
"""

from __future__ import annotations

import sys
from base64 import b64encode
from pathlib import Path
from typing import Final

from simulations.lab.code_host import GitHandler, serve

GITHUB: Final = "github.com"
PUBLIC_MARKER: Final = ".git/git-daemon-export-ok"  # A repository with this file needs no login.
TOKENS_FILE: Final = "tokens"  # The valid logins, as USER:TOKEN.
REJECTIONS_FILE: Final = "rejections"  # The client's address for each request with an invalid login.
_TEXT: Final = {"Content-Type": "text/plain; charset=UTF-8"}
_CHALLENGE: Final = {**_TEXT, "WWW-Authenticate": 'Basic realm="GitHub"'}
_NOT_FOUND: Final = b"Repository not found."
_INVALID_LOGIN: Final = b"Invalid username or token. Password authentication is not supported for Git operations."
_GIT_SERVICES: Final = ("info/refs", "git-upload-pack", "git-receive-pack")


class _GitHubHandler(GitHandler):
    def do_GET(self) -> None:  # noqa: N802
        if self.headers["Host"] == GITHUB:
            self._github()
        elif self.path.strip("/").count("/") == 0:  # Neither the host itself nor an owner is a repository.
            self._respond(404, _TEXT, b"")
        else:
            super().do_GET()

    def do_POST(self) -> None:  # noqa: N802
        if self.headers["Host"] == GITHUB:
            self._github()
        else:
            super().do_POST()

    def _github(self) -> None:
        path, _, query = self.path.partition("?")
        elements = path.strip("/").split("/")
        name = "/".join(elements[:2]).removesuffix(".git")
        service = "/".join(elements[2:])
        repository = self.server.repositories / GITHUB / name
        is_public = (repository / PUBLIC_MARKER).exists()
        login = self.headers.get("Authorization")
        if service not in _GIT_SERVICES:
            self._respond(200 if is_public else 404, {"Content-Type": "text/html"}, b"<!DOCTYPE html>")
        elif login is not None and login not in self._valid_logins():
            with (self.server.repositories / REJECTIONS_FILE).open("a") as file:
                file.write(f"{self.client_address[0]}\n")
            self._refuse(401, _CHALLENGE, _INVALID_LOGIN)
        elif login is None and not is_public:
            self._refuse(401, _CHALLENGE, _NOT_FOUND)
        elif not repository.is_dir():
            self._refuse(404, _TEXT, _NOT_FOUND)
        else:
            self._git(f"/{name}.git/{service}", query)

    def _valid_logins(self) -> list[str]:
        logins = (self.server.repositories / TOKENS_FILE).read_bytes().split()
        return [f"Basic {b64encode(login).decode()}" for login in logins]

    def _refuse(self, status: int, fields: dict[str, str], body: bytes) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", "0")))  # The client reuses the connection.
        self._respond(status, fields, body)


if __name__ == "__main__":
    serve(Path(sys.argv[1]), Path(sys.argv[2]), handler=_GitHubHandler)
