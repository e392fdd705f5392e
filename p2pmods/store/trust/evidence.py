"""Types that record where a file came from and why its contents are trusted.

Evidence differs in who can rely on it. A checksum database proof is valid for everyone, a go.sum pin for the owner of
that go.sum, and a signed manifest for the signers' team. For the local `go` command, it is enough that the file came
directly from an upstream, from this user's module cache, or from someone who published it on this node.

The field names of the evidence classes are JSON keys in the index and the audit log, so they must not change.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, Any, ClassVar, Final, cast

from p2pmods.base.errors import MalformedData

if TYPE_CHECKING:
    from p2pmods.base.reports.common import SourceReport
    from p2pmods.base.reports.modules import EvidenceReport

# The `Source.id` of a module that no pattern marks as private, but that a command's own Git login has downloaded.
VCS_WITH_LOGIN: Final = "version control with your login"


class SourceKind(StrEnum):
    """The kind of place that a file came from. The values are also those of the `P2pmods-Source` header."""

    STORE = "store"
    MODULE_CACHE = "module-cache"
    PEER = "peer"
    UPSTREAM = "upstream"
    VCS = "vcs"
    PUBLISHED = "published"
    IMPORT = "import"
    BUCKET = "bucket"  # Only in reports; see `Source.shown_kind`.

    @property
    def is_untrusted(self) -> bool:
        """Whether anyone could have made the file, so that it needs a proof, a pin or a signature.

        This is true for every peer, including teammates.
        """
        return self in (SourceKind.PEER, SourceKind.IMPORT)


@dataclass(frozen=True, slots=True)
class Delta:
    """How a zip was built from the cached zip of `base` (`path@version`), which saved downloading `saved` bytes."""

    base: str
    saved: int


@dataclass(frozen=True, slots=True)
class Source:
    """Where and when a file was obtained.

    `id` names the upstream (without credentials), peer, directory or publisher. `at` is a Unix time in seconds.
    `delta` is set for a zip of which only the changes were downloaded. `is_for_guest` is set on the way into the
    store; see `FileRows.guest_files`. So is `is_unconfirmed`, for a file from a clone whose host could not be asked
    whether the tag has moved, or from a proxy that only one command or project uses.
    """

    kind: SourceKind
    id: str
    at: float
    delta: Delta | None = None
    is_for_guest: bool = field(default=False, compare=False)
    is_unconfirmed: bool = field(default=False, compare=False)

    def __post_init__(self) -> None:
        if self.kind is SourceKind.BUCKET:
            raise ValueError("a file from a bucket is recorded as an import from the bucket's URL")

    @property
    def shown_kind(self) -> SourceKind:
        """The kind for reports.

        A file from a bucket is recorded as an import from its URL. The two are equally untrusted, and an older
        release would take an unknown kind in the index for corruption.
        """
        return SourceKind.BUCKET if self.kind is SourceKind.IMPORT and "://" in self.id else self.kind


@dataclass(frozen=True, slots=True)
class SumdbProof:
    """Evidence that record number `record` of `database` has this hash, in the signed tree of size `tree`."""

    kind: ClassVar[str] = "sumdb"
    proven: ClassVar[bool] = True
    database: str
    record: int
    tree: int


@dataclass(frozen=True, slots=True)
class Pin:
    """Evidence that this user's go.sum at `origin` lists this hash. It is valid only on this machine."""

    kind: ClassVar[str] = "pin"
    proven: ClassVar[bool] = False
    origin: str


@dataclass(frozen=True, slots=True)
class FromUpstream:
    """Evidence that the file came directly from `upstream`, or that `go` built it from version control."""

    kind: ClassVar[str] = "upstream"
    proven: ClassVar[bool] = False
    upstream: str


@dataclass(frozen=True, slots=True)
class FromModuleCache:
    """Evidence that the file was in this user's module cache at `directory`, where `go` would use it anyway."""

    kind: ClassVar[str] = "module-cache"
    proven: ClassVar[bool] = False
    directory: str


@dataclass(frozen=True, slots=True)
class FromPeer:
    """Evidence that the node or imported directory `peer` supplied the Version and Time of an `.info`.

    No proof covers an `.info`. This evidence is never used for other kinds of files.
    """

    kind: ClassVar[str] = "peer"
    proven: ClassVar[bool] = False
    peer: str


@dataclass(frozen=True, slots=True)
class FromPublisher:
    """Evidence that `publisher` created this version on this node, which is therefore its origin."""

    kind: ClassVar[str] = "published"
    proven: ClassVar[bool] = False
    publisher: str


@dataclass(frozen=True, slots=True)
class Signed:
    """Evidence that the nodes with these IDs signed a manifest with this hash. It is valid within their team."""

    kind: ClassVar[str] = "signed"
    proven: ClassVar[bool] = False
    signers: tuple[str, ...]

    def __post_init__(self) -> None:
        object.__setattr__(self, "signers", tuple(self.signers))  # JSON decodes it as a list.


Evidence = SumdbProof | Pin | FromUpstream | FromModuleCache | FromPeer | FromPublisher | Signed

STRONGEST_FIRST: Final[tuple[type[Evidence], ...]] = (
    SumdbProof,
    Pin,
    Signed,
    FromUpstream,
    FromModuleCache,
    FromPublisher,
    FromPeer,
)
_CLASSES: Final = {cls.kind: cls for cls in STRONGEST_FIRST}


def is_proven(evidence: tuple[Evidence, ...]) -> bool:
    """Return whether `evidence` includes a proof that any peer would accept. An `.info` never has one."""
    return any(item.proven for item in evidence)


def source_to_json(source: Source) -> SourceReport:
    """Return `source` in the form used by the audit log and evidence files."""
    report: SourceReport = {"kind": source.kind.value, "id": source.id, "at": source.at}
    if source.delta is not None:
        report["delta"] = {"base": source.delta.base, "saved": source.delta.saved}
    return report


def source_report(source: Source) -> SourceReport:
    """Return `source` in the form used by `p2pmods why --json`."""
    return {**source_to_json(source), "kind": source.shown_kind.value}


def source_from_json(data: dict[str, Any]) -> Source:
    """Decode the output of `source_to_json`. Raises KeyError, TypeError or ValueError."""
    delta = Delta(str(data["delta"]["base"]), int(data["delta"]["saved"])) if "delta" in data else None
    return Source(SourceKind(data["kind"]), str(data["id"]), float(data["at"]), delta)


def evidence_to_json(item: Evidence) -> EvidenceReport:
    """Return the item's kind and fields in the form used by `p2pmods why --json` and the index."""
    fields = {name: getattr(item, name) for name in type(item).__slots__}
    return cast("EvidenceReport", {"kind": item.kind, **fields})


def evidence_from_json(data: dict[str, Any]) -> Evidence:
    """Decode the output of `evidence_to_json`. Raises MalformedData."""
    fields = dict(data)
    try:
        return _CLASSES[fields.pop("kind")](**fields)
    except (KeyError, TypeError) as error:
        raise MalformedData("evidence", str(error)) from error
