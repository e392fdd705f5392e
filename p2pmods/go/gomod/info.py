"""The `.info` file of a module version, which has its version, its commit time and sometimes its origin.

No hash covers an `.info`, so its content is never trusted.

If no source has the real file, a node makes up a *placeholder*. Its time matters in one case: `go get -u` keeps a
pseudo-version if the release is older, but skips that check if the release's time is missing or zero. A placeholder
therefore has UNKNOWN_TIME, which is before every commit. Between nodes it has no time at all, because earlier
releases would take UNKNOWN_TIME for a real one.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.errors import InvalidVersion, MalformedData, printable
from p2pmods.go.gomod.semver import is_pseudo_version, pseudo_version_time

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import ModuleVersion

# Bytes. An .info is typically a few hundred, and far below this even for a huge repository.
MAX_INFO: Final = 1 << 20
_MAX_NESTING: Final = 64  # Objects and lists in one .info. The `go` command writes at most two.
MAX_VERSION: Final = 4096  # Characters. A version becomes part of a URL and of a file name.
MAX_SHARED_ORIGIN: Final = 4096  # Bytes of JSON. An Origin typically has about 150.
ZERO_TIME: Final = "0001-01-01T00:00:00Z"  # `go` saves a missing time as this one.
UNKNOWN_TIME: Final = "0001-01-01T00:00:01Z"

_DATED_PLACEHOLDER: Final = re.compile(rb'{"Version":"([\w.+-]+)","Time":"%s"}' % UNKNOWN_TIME.encode())
_RFC3339: Final = re.compile(
    r"([0-9]{4}-[0-9]{2}-[0-9]{2}T(?!24)[0-9]{2}:[0-9]{2}:[0-9]{2})"  # Unlike Go, newer Pythons accept 24:00:00.
    r"(?:\.[0-9]{1,32})?(?:Z|([+-])([0-9]{2}):([0-9]{2}))"
)
# The fields of cmd/go's codehost.Origin, which are all strings. Any other type makes the `go` command reject the
# whole response.
_ORIGIN_FIELDS: Final = frozenset(["vcs", "url", "subdir", "hash", "tagprefix", "tagsum", "ref", "reposum"])
# A URL without a query or user information, either of which may be a secret. An SSH login name is none.
_PLAIN_URL: Final = re.compile(r"(?:(?:[a-z]+\+)?ssh://[\w.-]+@)?[^@?#]*")
# Go's json.Marshal escapes these, so that the text is safe inside HTML and JavaScript.
_GO_ESCAPES: Final = {ord(c): f"\\u{ord(c):04x}" for c in "<>&\u2028\u2029"}


@dataclass(frozen=True, slots=True)
class Info:
    """A parsed `.info`. `time` is the original RFC 3339 text and `origin` is Go's Origin object; both are optional.

    `version` may be any non-empty text, because a proxy may answer a query with a version that we consider invalid.
    """

    version: str
    time: str | None = None
    origin: dict[str, Any] | None = None

    def __post_init__(self) -> None:
        if not self.version or len(self.version) > MAX_VERSION:
            raise MalformedData("info", "Version is empty or too long")
        if self.time is not None:
            parse_time(self.time)

    @property
    def known_time(self) -> str | None:
        """The time, or None if it is missing or only stands for a missing one."""
        return None if self.time in (ZERO_TIME, UNKNOWN_TIME) else self.time


def parse_time(text: str) -> datetime:
    """Parse RFC 3339 text into a UTC time in whole seconds. Raises MalformedData."""
    found = _RFC3339.fullmatch(text)
    try:
        if found is None:
            raise ValueError(text)
        local = datetime.fromisoformat(found[1]).replace(tzinfo=UTC)
        hours, minutes = int(found[3] or 0), int(found[4] or 0)
        if hours > 23 or minutes > 59:
            raise ValueError(text)
        offset = timedelta(hours=hours, minutes=minutes)
        return local + offset if found[2] == "-" else local - offset
    except (ValueError, OverflowError) as error:
        raise MalformedData("time", f"{printable(text, 60)!r} is not RFC 3339") from error


def time_in_utc(text: str) -> str:
    """Convert RFC 3339 text to UTC, as the `go` command writes the Time of an `.info`. Raises MalformedData."""
    utc = parse_time(text).replace(tzinfo=None)
    fraction = re.search(r"\.[0-9]+", text)
    return f"{utc.isoformat()}{fraction[0] if fraction else ''}Z"


@lru_cache(4)  # The same file is parsed when it is received and again when it is stored.
def parse_info(data: bytes) -> Info:
    """Parse an `.info` from a proxy or peer. Raises MalformedData.

    Field names are case-insensitive, as in Go. Duplicate names are rejected, whereas Go uses the last one.
    """
    if len(data) > MAX_INFO:
        raise MalformedData("info", f"too large: {len(data)} bytes, more than {MAX_INFO}")
    if data.count(b"{") + data.count(b"[") > _MAX_NESTING:
        raise MalformedData("info", "nested too deeply")
    try:
        value = json.loads(data.decode("utf-8"), object_pairs_hook=_object)
        _dump(value)  # Reject now what could not be serialized later: NaN, 1e999, an unpaired surrogate.
    except (ValueError, RecursionError) as error:
        raise MalformedData("info", f"invalid JSON: {printable(str(error))}") from error
    if not isinstance(value, dict):
        raise MalformedData("info", "not a JSON object")
    fields = {name.casefold(): item for name, item in value.items()}
    version, time, origin = fields.get("version"), fields.get("time"), fields.get("origin")
    if not isinstance(version, str):
        raise MalformedData("info", "missing Version")
    if time is not None and not isinstance(time, str):
        raise MalformedData("info", "Time is not a string")
    return Info(version, time, _checked_origin(origin))


def format_info(info: Info) -> bytes:
    """Return the JSON as the `go` command writes it: compact, in field order, and without missing values."""
    value: dict[str, Any] = {"Version": info.version}
    if info.time is not None:
        value["Time"] = info.time
    if info.origin is not None:
        value["Origin"] = info.origin
    return _dump(value)


def synthesize_info(module: ModuleVersion) -> Info:
    """Return an `.info` derived from the version alone, for use when the real one is missing.

    It must never be stored as if it came from the upstream.
    """
    if not is_pseudo_version(module.version):
        return Info(module.version)
    try:
        time = pseudo_version_time(module.version).replace(tzinfo=None)
    except InvalidVersion:
        return Info(module.version)  # It has the form of a pseudo-version, but the digits are not a date.
    return Info(module.version, f"{time.isoformat()}Z")


def info_for_go(module: ModuleVersion) -> bytes:
    """Return the synthesized `.info` for a `go` command, which must always get a time."""
    return format_info(Info(module.version, synthesize_info(module).time or UNKNOWN_TIME))


def timeless_infos(module: ModuleVersion) -> tuple[bytes, bytes]:
    """Return the `.info` without a time, as a node or a proxy sends it and as `go` then saves it."""
    return b'{"Version":"%s"}' % module.version.encode(), _with_time(module, ZERO_TIME)


def placeholder_infos(module: ModuleVersion) -> tuple[bytes, ...]:
    """Return every form that a placeholder can have."""
    return *timeless_infos(module), _with_time(module, UNKNOWN_TIME)


def _with_time(module: ModuleVersion, time: str) -> bytes:
    return f'{{"Version":"{module.version}","Time":"{time}"}}'.encode()  # A valid version needs no escaping.


def is_placeholder_info(module: ModuleVersion, data: bytes) -> bool:
    return data in placeholder_infos(module)


def placeholder_version(data: bytes) -> str | None:
    """Return the version if `data` is a placeholder with UNKNOWN_TIME, and None for any other bytes."""
    found = _DATED_PLACEHOLDER.fullmatch(data)
    return None if found is None else found[1].decode()


def version_and_time(info: Info) -> Info:
    """Return the part of an `.info` that is exchanged with untrusted peers: Version and Time.

    Raises MalformedData if a pseudo-version's Time differs from the time in its name.
    """
    if info.time is not None and is_pseudo_version(info.version):
        try:
            version_time = pseudo_version_time(info.version)
        except InvalidVersion as error:
            raise MalformedData("info", str(error)) from error
        if parse_time(info.time) != version_time:
            raise MalformedData("info", f"Time {info.time} does not match {printable(info.version)}")
    return Info(info.version, info.known_time)


def shared_info(data: bytes, *, with_origin: bool) -> bytes:
    """Return the part of an `.info` file that may be sent to another node or accepted from one.

    The `go` command never contacts an Origin, but stores it and reports it as the version's commit. Nothing verifies
    it, so pass `with_origin` only within a team. Raises MalformedData.
    """
    info = parse_info(data)
    origin = _shared_origin(info.origin) if with_origin and info.origin is not None else None
    return format_info(replace(version_and_time(info), origin=origin))


def _shared_origin(origin: dict[str, Any]) -> dict[str, Any] | None:
    shared = {name: item for name, item in origin.items() if _is_shared_field(name.casefold(), item)}
    return shared if len(_dump(shared)) <= MAX_SHARED_ORIGIN else None


def _is_shared_field(name: str, item: object) -> bool:
    if name not in _ORIGIN_FIELDS or not isinstance(item, str) or not item.isprintable():
        return False
    return name != "url" or _PLAIN_URL.fullmatch(item) is not None


def _dump(value: object) -> bytes:
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False)
    return text.translate(_GO_ESCAPES).encode("utf-8")


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len({name.casefold() for name, _ in pairs}) != len(pairs):
        raise ValueError("duplicate key")
    return dict(pairs)


def _checked_origin(origin: object) -> dict[str, Any] | None:
    if origin is None:
        return None
    if not isinstance(origin, dict):
        raise MalformedData("info", "Origin is not an object")
    for name, item in origin.items():
        if name.casefold() in _ORIGIN_FIELDS and not (item is None or isinstance(item, str)):
            raise MalformedData("info", f"Origin.{printable(name, 40)} is not a string")
    return origin
