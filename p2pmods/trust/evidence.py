"""The evidence for a file's content, and the source that it came from.

A checksum-database proof is good for everybody, a go.sum pin for its user, a manifest that members of a swarm signed
for that swarm. For the local go command it is enough that the bytes came directly from an upstream, from this user's
module cache or from who published them here.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Any, ClassVar, Final

from p2pmods.errors import MalformedData


class SourceKind(StrEnum):
    """The kinds of sources, which are also the values of the `P2pmods-Source` header."""

    STORE = "store"
    MODULE_CACHE = "module-cache"
    PEER = "peer"
    UPSTREAM = "upstream"
    VCS = "vcs"
    PUBLISHED = "published"
    IMPORT = "import"

    @property
    def is_stranger(self) -> bool:
        """Whether anybody may have made the bytes: only a proof, a pin or a signature lets them in."""
        return self in (SourceKind.PEER, SourceKind.IMPORT)


@dataclass(frozen=True, slots=True)
class Source:
    """Where and when a file came from. `id` names the upstream (without credentials), peer, directory or publisher;
    `at` is Unix time in seconds."""

    kind: SourceKind
    id: str
    at: float


@dataclass(frozen=True, slots=True)
class SumdbProof:
    """Record `record` of `database` states this hash, proved included in the signed tree of size `tree`."""

    kind: ClassVar[str] = "sumdb"
    proven: ClassVar[bool] = True
    database: str
    record: int
    tree: int


@dataclass(frozen=True, slots=True)
class Pin:
    """This user's go.sum at `origin` lists this hash. Valid on this machine only."""

    kind: ClassVar[str] = "pin"
    proven: ClassVar[bool] = False
    origin: str


@dataclass(frozen=True, slots=True)
class FromUpstream:
    """The file came directly from `upstream`, or the go command built it from version control."""

    kind: ClassVar[str] = "upstream"
    proven: ClassVar[bool] = False
    upstream: str


@dataclass(frozen=True, slots=True)
class FromModuleCache:
    """The file was in this user's module cache at `directory`, where go would have used it anyway."""

    kind: ClassVar[str] = "module-cache"
    proven: ClassVar[bool] = False
    directory: str


@dataclass(frozen=True, slots=True)
class FromPeer:
    """The node `peer`, or the directory of that name, gave Version and Time of an `.info`, which no proof covers.

    Never for other file kinds.
    """

    kind: ClassVar[str] = "peer"
    proven: ClassVar[bool] = False
    peer: str


@dataclass(frozen=True, slots=True)
class FromPublisher:
    """`publisher` made this version on this node, which is its origin."""

    kind: ClassVar[str] = "published"
    proven: ClassVar[bool] = False
    publisher: str


@dataclass(frozen=True, slots=True)
class Signed:
    """These nodes, named by their ids, signed a manifest that states this hash. Good for members of one swarm."""

    kind: ClassVar[str] = "signed"
    proven: ClassVar[bool] = False
    signers: tuple[str, ...]

    def __post_init__(self) -> None:
        object.__setattr__(self, "signers", tuple(self.signers))  # JSON has lists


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
    """Whether any of it is a proof that strangers accept too. An `.info` never has one."""
    return any(item.proven for item in evidence)


def source_to_json(source: Source) -> dict[str, Any]:
    """As `why --json` prints it, and as the audit log and evidence keep it."""
    return {"kind": source.kind.value, "id": source.id, "at": source.at}


def source_from_json(data: dict[str, Any]) -> Source:
    """The inverse of `source_to_json`. Raises KeyError, TypeError and ValueError."""
    return Source(SourceKind(data["kind"]), str(data["id"]), float(data["at"]))


def evidence_to_json(item: Evidence) -> dict[str, Any]:
    """`{"kind": …}` and the fields, as `why --json` prints and the index stores it."""
    return {"kind": item.kind, **{name: getattr(item, name) for name in type(item).__slots__}}


def evidence_from_json(data: dict[str, Any]) -> Evidence:
    """The inverse of `evidence_to_json`. Raises MalformedData."""
    fields = dict(data)
    try:
        return _CLASSES[fields.pop("kind")](**fields)
    except (KeyError, TypeError) as error:
        raise MalformedData("evidence", str(error)) from error
