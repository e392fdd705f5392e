"""The small objects that occur in several reports."""

from typing import TypedDict


class TrafficReport(TypedDict):
    """A number of files and their total size."""

    files: int
    bytes: int


class SourceReport(TypedDict):
    """Where and when a file was obtained."""

    kind: str  # a value of `SourceKind`
    id: str  # a node ID, URL or directory, depending on the kind
    at: float
