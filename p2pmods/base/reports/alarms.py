"""The reports of `p2pmods alarms`."""

from typing import NotRequired, TypedDict

from p2pmods.base.reports.common import SourceReport


class AlarmSummary(TypedDict):
    """An alarm as `status` and `why` list it."""

    id: str  # KIND:NAME
    short: str  # eight hex digits that identify the alarm
    since: float
    text: str
    evidence: str | None  # names in DATA/evidence, separated by ", "


class Delivery(TypedDict):
    """A client that received a file before it failed verification."""

    at: float
    client: str


class TreeHead(TypedDict):
    """The size and root hash of a checksum database's log."""

    tree: int
    root: str  # base64


class SignedContent(TypedDict):
    """One of several contents of a private version."""

    h1: str
    by: list[str]  # the signers, or the file's source


class BuildResult(TypedDict):
    """One node's result of compiling a package."""

    sha256: str
    by: str  # the ID of the node that compiled it


class AlarmFacts(TypedDict, total=False):
    """The details in an alarm's evidence. The kind of alarm decides which keys are present."""

    # For alarms of the kinds "hash" and "poisoned".
    file: str
    stated: str  # the hash in the checksum database
    found: str  # the hash of the file that was received
    database: str  # also for "sumdb"
    record: int
    tree: int
    source: SourceReport
    served_to: list[Delivery]

    # For "sumdb" alarms.
    frozen: bool
    ours: TreeHead | None  # the tree head that this node had accepted
    theirs: TreeHead | None  # the tree head that conflicts with it

    # For "signed" alarms.
    signed: list[SignedContent]

    # For "compiled" alarms.
    package: str
    module: str  # also for "malware" and "blocked"
    results: list[BuildResult]

    # For "malware" and "blocked" alarms.
    reason: str  # the upstream's response
    at: float
    projects: list[str]  # the directories of local projects that use the version
    used_by: list[str]  # the same, as a text for each repository


class AlarmReport(AlarmSummary):
    """`alarms show --json`."""

    cleared: bool
    facts: AlarmFacts | None  # None if the evidence cannot be read
    what: NotRequired[str]  # a short description
    advice: NotRequired[str]


class AlarmsReport(TypedDict):
    """`alarms --json`."""

    alarms: list[AlarmReport]


class ClearReport(TypedDict):
    """`alarms clear --json`."""

    cleared: list[AlarmSummary]
    cleared_before: list[AlarmSummary]
    frozen: list[AlarmSummary]  # not cleared, because their checksum database is still frozen
