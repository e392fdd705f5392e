"""Declare the response type of each control API endpoint, so that mypy checks the keys that commands read."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Literal, overload

from p2pmods.cli.client.limits import LIMITS

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.base.reports.alarms import AlarmReport, AlarmsReport, ClearReport
    from p2pmods.base.reports.mesh import JoinReport, OfferedReport, PauseReport, PeersReport, SwarmsReport
    from p2pmods.base.reports.modules import (
        ImportReport,
        LocationsReport,
        ProveReport,
        RemovalReport,
        SearchReport,
        VerifyReport,
        WhyReport,
    )
    from p2pmods.base.reports.projects import ProjectsReport, VanishedReport
    from p2pmods.base.reports.sessions import OpenedSession
    from p2pmods.base.reports.status import ShareReport, StatusReport


class TypedClient(ABC):
    """The requests that RunningNode and StoppedNode have in common.

    The response is not validated. A path that is not listed here, such as one that contains a token, returns `Any`,
    so the caller should annotate the result.
    """

    __slots__ = ()

    @overload
    def get(self, path: Literal["status"]) -> StatusReport: ...
    @overload
    def get(self, path: Literal["projects"]) -> ProjectsReport: ...
    @overload
    def get(self, path: Literal["peers"]) -> PeersReport: ...
    @overload
    def get(self, path: Literal["offered"]) -> OfferedReport: ...
    @overload
    def get(self, path: Literal["swarms"]) -> SwarmsReport: ...
    @overload
    def get(self, path: Literal["alarms"]) -> AlarmsReport: ...
    @overload
    def get(self, path: Literal["alarms"], query: Mapping[str, str]) -> AlarmReport: ...
    @overload
    def get(self, path: Literal["why"], query: Mapping[str, str]) -> WhyReport: ...
    @overload
    def get(self, path: Literal["held"], query: Mapping[str, str]) -> SearchReport: ...
    @overload
    def get(self, path: str, query: Mapping[str, str] | None = None) -> Any: ...
    def get(self, path: str, query: Mapping[str, str] | None = None) -> Any:
        """GET /-/api/v1/`path` and return the decoded JSON response.

        Raises NodeRefused if the node responds with an error, and UserError if it does not respond.
        """
        return self._get(path, query or {})

    @overload
    def post(self, path: Literal["sessions"], body: object) -> OpenedSession: ...
    @overload
    def post(self, path: Literal["prove"], body: object) -> ProveReport: ...
    @overload
    def post(self, path: Literal["check"], body: object) -> LocationsReport: ...
    @overload
    def post(self, path: Literal["vanished"], body: object) -> VanishedReport: ...
    @overload
    def post(self, path: Literal["import"], body: object, *, timeout: float = ...) -> ImportReport: ...
    @overload
    def post(self, path: Literal["verify"], body: object, *, timeout: float = ...) -> VerifyReport: ...
    @overload
    def post(self, path: Literal["rm"], body: object) -> RemovalReport: ...
    @overload
    def post(self, path: Literal["clear"], body: object) -> ClearReport: ...
    @overload
    def post(self, path: Literal["pause"], body: object) -> PauseReport: ...
    @overload
    def post(self, path: Literal["swarms"], body: object) -> JoinReport: ...
    @overload
    def post(self, path: Literal["share"], body: object) -> ShareReport | None: ...
    @overload
    def post(self, path: str, body: object, *, timeout: float = ...) -> Any: ...
    def post(self, path: str, body: object, *, timeout: float = LIMITS.response_timeout) -> Any:
        """POST `body` as JSON. Returns and raises like `get`."""
        return self._post(path, body, timeout)

    @abstractmethod
    def delete(self, path: str) -> Any:
        """Send a DELETE request. Returns and raises like `get`."""

    @abstractmethod
    def _get(self, path: str, query: Mapping[str, str]) -> Any: ...

    @abstractmethod
    def _post(self, path: str, body: object, timeout: float) -> Any: ...
