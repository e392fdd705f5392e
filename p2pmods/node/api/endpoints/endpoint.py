"""The interface between the control API's dispatcher and its handlers."""

from __future__ import annotations

import json
from dataclasses import KW_ONLY, dataclass
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError
from p2pmods.base.httpd.message import Response
from p2pmods.base.problems import NO_SUCH_SESSION
from p2pmods.node.api.module_proxy_responses import NO_STORE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.base.httpd.message import Request


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A route of the control API: `METHOD /-/api/v1/NAME[/REST]`.

    The handler receives the request and REST. It returns a JSON value or a complete `Response`, and may raise
    BadRequest, UserError or StoreError.
    """

    method: str
    name: str
    handler: Callable[[Request, str], Awaitable[object]]
    _: KW_ONLY
    # Whether to wait first until the files served so far are in the store. Only handlers that read it need this.
    waits_for_writes: bool = True


class NoSuchSession(UserError):
    """The token belongs to no open session. The control API responds with 404."""

    def __init__(self) -> None:
        super().__init__(NO_SUCH_SESSION)


def json_response(value: object) -> Response:
    """Return a 200 response with `value` encoded as JSON."""
    return Response(200, [("Content-Type", "application/json"), NO_STORE], json.dumps(value).encode())
