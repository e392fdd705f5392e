"""The upload endpoint, `PUT …/api/packages/OWNER/go/upload`, which accepts a module zip.

It is compatible with Gitea's Go registry: https://docs.gitea.com/usage/packages/go
"""

from __future__ import annotations

import hmac
import json
import re
from typing import TYPE_CHECKING, Final
from urllib.parse import parse_qs

from p2pmods.base.errors import MalformedData, StoreError, Unavailable, ZipRefused, ZipTooLarge, printable
from p2pmods.base.httpd.browser_guard import is_same_origin
from p2pmods.base.httpd.message import Response, text
from p2pmods.base.httpd.parser import Refusal
from p2pmods.base.suggested_commands import suggest
from p2pmods.config.state.publish_token import read_publish_token
from p2pmods.go.gomod.info import time_in_utc
from p2pmods.go.gomod.zipdirectory import MAX_ZIP
from p2pmods.node.api.authentication import basic_credentials
from p2pmods.node.control.publishing import NotPublishable, VersionConflict
from p2pmods.store.free_space import using_reserved_space

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.base.httpd.message import Headers, Request
    from p2pmods.base.reports.modules import PublishReport
    from p2pmods.node.control.publishing import Publisher
    from p2pmods.store.files.temp import TempFile
    from p2pmods.store.store import Store

MAX_PUBLISHER_NAME: Final = 100  # characters
_UPLOAD: Final = re.compile(r"(?:/[^/]+)?/api/packages/[^/]+/go/upload")


def is_upload(path: str) -> bool:
    """Report whether `path` is the upload endpoint, with or without a leading path token."""
    return _UPLOAD.fullmatch(path) is not None


class ZipUpload:
    """The sink for an upload's body. It writes the zip to a temporary file in the store."""

    limit: Final = MAX_ZIP

    def __init__(self, temp: TempFile) -> None:
        self.temp = temp

    def write(self, data: bytes, /) -> None:
        """Append `data`. Raises StoreError, also if the file spilled to another disk and so cannot be stored."""
        self.temp.write(data)
        if self.temp.spill_error is not None:
            raise self.temp.spill_error

    def discard(self) -> None:
        self.temp.discard()


class PublishApi:
    """The handler for uploads.

    A client authenticates with the token in DATA/publish.json, or with `control_token` from node.json if it is given.
    """

    def __init__(
        self,
        publisher: Publisher,
        store: Store,
        teams_sharing: Callable[[str], list[str]],
        *,
        data: Path,
        control_token: str | None,
    ) -> None:
        """`teams_sharing` returns the names of the teams that share a private path."""
        self._publisher = publisher
        self._store = store
        self._teams_sharing = teams_sharing
        self._data = data
        self._control_token = control_token

    def receive(self, headers: Headers) -> ZipUpload | Refusal:
        """Return the sink for the request body, or the reason why the upload is refused."""
        if not self._is_authorized(headers):
            return Refusal(
                401,
                "missing or invalid publish token\n"
                f"hint: get the token with `{suggest('publish --token')}` and send it as the Basic authentication "
                "password (`curl --user NAME:TOKEN`)",
            )
        if not is_same_origin(headers):
            return Refusal(403, "cross-origin requests are not allowed")
        try:
            with using_reserved_space():
                return ZipUpload(self._store.temp())
        except StoreError as error:
            return Refusal(507, str(error))

    def _is_authorized(self, headers: Headers) -> bool:
        token = basic_credentials(headers)[1].encode()
        valid = filter(None, (self._control_token, read_publish_token(self._data)))
        return any(hmac.compare_digest(token, other.encode()) for other in valid)

    async def respond(self, request: Request) -> Response:
        """Publish the uploaded zip. Respond with 201 if the version is new, and 200 if it had the same content.

        The optional query parameters are `time`, `public` and `go_mod`.
        """
        upload = request.upload
        if not isinstance(upload, ZipUpload):
            return text(400, "invalid request: the body must be a module zip")
        query = parse_qs(request.query)
        time = query.get("time", [""])[0].replace(" ", "+")  # "+" in a query is decoded as a space
        try:
            published = await self._publisher.publish(
                upload.temp,
                printable(basic_credentials(request.headers)[0], MAX_PUBLISHER_NAME),
                at=time_in_utc(time) if time else None,
                is_public=query.get("public") == ["yes"],
                mod_h1=query["go_mod"][0] if "go_mod" in query else None,
            )
        except ZipTooLarge as error:
            return text(413, str(error))
        except (ZipRefused, MalformedData, NotPublishable) as error:
            return text(400, str(error))
        except VersionConflict as error:
            return text(409, str(error))
        except Unavailable as error:
            return text(503, str(error))
        except StoreError as error:
            return text(507, str(error))
        report: PublishReport = {
            "module": published.module.path,
            "version": published.module.version,
            "h1": published.h1,
            "new": published.is_new,
            "public": published.is_public,
            "swarms": self._teams_sharing(published.module.path),
        }
        status = 201 if published.is_new else 200
        return Response(status, [("Content-Type", "application/json")], json.dumps(report).encode() + b"\n")
