"""Parse the module names that users type or paste, such as `path@version` or the URL of a repository."""

from __future__ import annotations

import re
from typing import Final

from p2pmods.base.errors import InvalidPath, InvalidVersion, UsageError, printable
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.semver import is_valid

LATEST: Final = "latest"
_SCHEME: Final = re.compile(r"[a-z][a-z0-9+.-]*://", re.IGNORECASE)
_SSH_CLONE_URL: Final = re.compile(r"[\w.-]+@(?P<host>[\w-]+(?:\.[\w-]+)+):(?P<path>[^:]+)")  # git@host:team/repo.git
# Web pages of a repository: `/tree/REF/DIRECTORY`, `/-/tree/REF`, `/releases/tag/REF`, `/commit/REF`.
_REPOSITORY_PAGE: Final = re.compile(
    r"/(?:-/)?(?:tree|releases/tag|releases|tags|commit)/(?P<ref>[^/]+)(?P<below>/.*)?\Z"
)
_INNER_VERSION: Final = re.compile(r"@(?P<version>[^/@]+)(?P<below>/.*)\Z")  # `module@version/package`
# Host prefix of documentation sites, whose URLs have the import path after the host.
_DOCS_HOST_PREFIX: Final = "pkg."


def parse_module_version(text: str) -> ModuleVersion:
    """Parse `path@version`, where both must be valid in Go. Raises UsageError."""
    path, at, version = text.partition("@")
    if not at or not path or not version:
        raise UsageError(
            f"invalid module version {printable(text)!r}\nhint: use MODULE@VERSION, such as golang.org/x/text@v0.3.0"
        )
    try:
        return ModuleVersion(path, version)
    except (InvalidPath, InvalidVersion) as error:
        raise UsageError(str(error)) from error


def split_target(text: str) -> tuple[str, str]:
    """Split a `go get` argument or a URL into an import path and a version query, without validating either.

    The default query is `latest`, and `1.2.3` means `v1.2.3`.
    """
    path, at, version = _url_to_target(text).rpartition("@")
    if not at:
        path, version = version, LATEST
    if version[:1].isdigit() and "." in version and is_valid(f"v{version}"):
        version = f"v{version}"
    if version in ("upgrade", "patch"):  # These are relative to a go.mod, and there is none.
        version = LATEST
    return path.removesuffix("/..."), version


def _url_to_target(text: str) -> str:
    """Convert a URL to `path@version`. Any other text is returned unchanged."""
    clone = _SSH_CLONE_URL.fullmatch(text)
    if clone is not None:
        return f"{clone['host']}/{clone['path'].strip('/').removesuffix('.git')}"
    scheme = _SCHEME.match(text)
    if scheme is None:
        return text
    authority, _, path = re.split(r"[?#]", text[scheme.end() :])[0].rstrip("/").partition("/")
    host = authority.rpartition("@")[2] if path else authority
    host = re.sub(r":[0-9]+\Z", "", host).lower()
    whole = (
        path if host.startswith(_DOCS_HOST_PREFIX) and "." in path.partition("/")[0] else f"{host}/{path}".rstrip("/")
    )
    for pattern, name in ((_INNER_VERSION, "version"), (_REPOSITORY_PAGE, "ref")):
        found = pattern.search(whole)
        if found is not None:
            return f"{whole[: found.start()]}{found['below'] or ''}@{found[name]}"
    whole, at, version = whole.partition("@")
    return f"{whole.removesuffix('.git')}{at}{version}"
