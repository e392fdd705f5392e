"""Authenticates and dispatches the requests under `/-/`: the probes and the control API.

The control API is what `p2pmods` commands and the dashboard call. Its handlers are in `p2pmods.node.api.endpoints`.
"""

from __future__ import annotations

import hmac
import time
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import BadRequest, StoreError, UserError, printable
from p2pmods.base.httpd.browser_guard import is_same_origin
from p2pmods.base.httpd.message import Response, text
from p2pmods.base.httpd.socket_table import client_socket
from p2pmods.node.api.dashboard import DashboardKeys
from p2pmods.node.api.endpoints.endpoint import Endpoint, NoSuchSession, json_response
from p2pmods.node.api.probes import is_probe
from p2pmods.node.control.alarm_commands import NoSuchAlarm
from p2pmods.node.control.commands import UnknownModule, parse_body

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.base.httpd.message import Headers, Request
    from p2pmods.node.api.limits import ApiLimits
    from p2pmods.node.api.probes import Probes
    from p2pmods.node.control.running_node_commands import NodeCommands

API: Final = "/-/api/v1/"
# The only endpoints that a dashboard key may use, and only with GET. `live` returns the current transfers, `held`
# searches the cache, `refused` lists blocked versions and rejected downloads, and `why` explains one version.
DASHBOARD_ENDPOINTS: Final = ("live", "status", "projects", "held", "refused", "why", "alarms", "config", "teams")
_UNAUTHORIZED: Final = "missing or invalid control token\nhint: send the token from node.json as a Bearer token"


class ControlApi:
    """The dispatcher for `/-/…`.

    The probes are open to every client. The handlers in `endpoints` require `control_token`,
    which commands read from node.json, even from this machine. The dashboard instead exchanges a one-time link for a
    key that can read DASHBOARD_ENDPOINTS. `url` is the node's own URL.
    """

    def __init__(
        self,
        endpoints: Iterable[Endpoint],
        commands: NodeCommands,
        *,
        control_token: str,
        url: str,
        probes: Probes,
        limits: ApiLimits,
    ) -> None:
        links = Endpoint("POST", "links", self._new_link, waits_for_writes=False)
        self._endpoints = {(endpoint.method, endpoint.name): endpoint for endpoint in (*endpoints, links)}
        self._commands = commands
        self._dashboard_keys = DashboardKeys(time.monotonic, limits)
        self._control_token = control_token
        self._url = url
        self._probes = probes
        self._limits = limits

    async def respond(self, request: Request, path: str) -> Response:
        """Respond to a request for `path`, which starts with `/-`."""
        if is_probe(request.method, path):
            return await self._probes.respond(path)
        if not path.startswith(API):
            return text(404, "not found")
        if not is_same_origin(request.headers):
            return text(403, "cross-origin requests are not allowed")
        if (request.method, path) == ("POST", f"{API}keys"):
            return self._redeem_link(request)
        if not self.is_authorized(request.headers) and not self._is_dashboard_read(request, path):
            return text(401, _UNAUTHORIZED, [("WWW-Authenticate", "Bearer")])
        try:
            return await self._dispatch(request, path.removeprefix(API))
        except (BadRequest, NoSuchAlarm) as error:
            return text(400, str(error))
        except UserError as error:
            return text(404 if isinstance(error, UnknownModule | NoSuchSession) else 409, str(error))
        except StoreError as error:  # This is a disk error and not a bug. Its message says what to do.
            return text(503, str(error))

    async def _dispatch(self, request: Request, route: str) -> Response:
        name, _, rest = route.partition("/")
        endpoint = self._endpoints.get((request.method, name))
        if endpoint is None:
            return text(404, f"unknown control API endpoint: {printable(request.method)} {printable(name)}")
        if endpoint.waits_for_writes:
            await self._commands.wait_written(self._limits.write_behind_timeout)
        result = await endpoint.handler(request, rest)
        return result if isinstance(result, Response) else json_response(result)

    def is_authorized(self, headers: Headers) -> bool:
        """Report whether the request has the control token."""
        authorization = headers.get("authorization", "")
        return hmac.compare_digest(authorization.encode(), f"Bearer {self._control_token}".encode())

    def _is_dashboard_read(self, request: Request, path: str) -> bool:
        """Report whether the request has a valid dashboard key and is one that such a key permits."""
        scheme, _, key = request.headers.get("authorization", "").partition(" ")
        is_permitted = request.method == "GET" and path.removeprefix(API) in DASHBOARD_ENDPOINTS
        return is_permitted and scheme == "Bearer" and self._dashboard_keys.is_valid(key)

    async def _new_link(self, request: Request, _rest: str) -> object:
        user = parse_body(request.body).get("user")
        if not isinstance(user, int | None):
            raise BadRequest('invalid request: "user" must be a number or null')
        return {"url": f"{self._url}/#{self._dashboard_keys.new_link(user)}"}

    def _redeem_link(self, request: Request) -> Response:
        """Exchange the token of a one-time link for a dashboard key."""
        try:
            link = str(parse_body(request.body).get("link"))
        except BadRequest as error:
            return text(400, str(error))
        user = None if request.endpoints is None else client_socket(request.endpoints)[0]
        key = self._dashboard_keys.redeem(link, user)
        return json_response({"key": key}) if key else text(401, "this link has expired or was already used")
