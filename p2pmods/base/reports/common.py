"""The small objects that occur in several reports."""

from typing import NotRequired, TypedDict


class TrafficReport(TypedDict):
    """A number of files and their total size."""

    files: int
    bytes: int


class DeltaReport(TypedDict):
    """How a zip was built by a delta download."""

    base: str  # PATH@VERSION of the cached zip that supplied the unchanged files
    saved: int  # the zip's size minus the bytes downloaded


class SourceReport(TypedDict):
    """Where and when a file was obtained."""

    kind: str  # a value of `SourceKind`
    id: str  # a node ID, URL or directory, depending on the kind
    at: float
    delta: NotRequired[DeltaReport]
