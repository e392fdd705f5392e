"""The reports that only the dashboard reads. mypy does not check that reader, `p2pmods/node/api/static/page.js`."""

from typing import NotRequired, TypedDict

from p2pmods.base.reports.build_cache import BuildCacheTraffic
from p2pmods.base.reports.common import SourceReport, TrafficReport
from p2pmods.base.reports.mesh import MeshReport, PeerReport, SwarmReport
from p2pmods.base.reports.sessions import CommandReport


class UploadTotals(TypedDict):
    """Uploads in all swarms since the node started."""

    bytes: int
    machines: int  # includes those that have left


class LiveUpstream(TypedDict):
    """The upstream's state and current downloads."""

    state: str
    asked: bool  # False until the first request, when "online" is only an assumption
    received: int  # bytes since the node started
    fetching: list[str]  # the first few files that are being downloaded


class LiveReport(TypedDict):
    """The response to `GET live`: the fast-changing state, which is cheap to poll."""

    mesh: MeshReport
    peers: list[PeerReport]  # of all swarms, each machine once
    given: UploadTotals
    hints: tuple[str, str]  # the text before and after `p2pmods COMMAND` that selects this node
    traffic: dict[str, TrafficReport]  # since the node started
    deltas: TrafficReport  # delta downloads since the node started, and the bytes of `traffic` that they saved
    upstream: LiveUpstream
    commands: list[CommandReport]
    swarms: NotRequired[list[SwarmReport]]
    compiled: NotRequired[BuildCacheTraffic]


class BlockedVersion(TypedDict):
    """A version that the node does not serve."""

    module: str
    version: str
    state: str
    at: float


class RefusedFile(TypedDict):
    """A download that was rejected."""

    module: str
    version: str
    name: str
    source: SourceReport
    reason: str


class RefusedReport(TypedDict):
    """The response to `GET refused`."""

    withdrawn: list[BlockedVersion]
    refused: list[RefusedFile]
