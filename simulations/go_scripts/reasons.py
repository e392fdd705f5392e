"""The reason for each way in which a script behaves differently through a node. Any other difference is a fault."""

from __future__ import annotations

from typing import Final, NamedTuple


class Reason(NamedTuple):
    """Explains the differences of `script` that contain one of `fragments`."""

    script: str
    fragments: tuple[str, ...]
    text: str
    modes: tuple[str, ...] = ("default", "strict")


_DEFAULT: Final = ("default",)
_STRICT: Final = ("strict",)
_CACHED_RECORD: Final = "The checksum database is down, and the node has cached the record, which `go` verifies."
_WHOLE_LIST: Final = "Wording: the script expects GOPROXY to be one URL, but it lists the node and a fallback."
_QUOTED_ERROR: Final = "Wording: `go` names the node's URL, and the node's message quotes the upstream's error."
_INVALID_ZIP: Final = "Wording: the node refuses the zip before `go` can, and names the same file."

REASONS: Final = (
    # The command succeeds only with a node.
    Reason("mod_sumdb_cache", ("quote@v1.5.2: unexpected success",), _CACHED_RECORD),
    Reason("mod_sumdb_proxy", ("fortune@v1.0.0: unexpected success",), _CACHED_RECORD),
    Reason(
        "mod_fileproxy_vcs_missing_issue51589",
        ("reading file:",),
        "The script deletes a module from the proxy and expects an error, but the node has cached it.",
    ),
    Reason(
        "mod_sumdb_file_path",
        ("quote@v1.5.2: unexpected success",),
        "The script switches to an empty proxy and expects an error, but the node has cached the module.",
    ),
    Reason(
        "mod_query_empty",
        ("subpkg: unexpected success",),
        "An invalid response counts as an outage, in which a package of a cached module resolves to that module.",
    ),
    # The command fails only with a node.
    Reason(
        "mod_invalid_path_dotname",
        ("dotname/.dot: exit status 1",),
        "The test database has a wrong hash for this zip. `go` checks only go.sum, but the node refuses a zip "
        "that the database contradicts, if the record arrives in time.",
        _STRICT,
    ),
    # Only a message differs.
    Reason("mod_get_fallback", ("stderr '# get '",), "Wording: `go get -x` logs the node's URL, not the upstream's."),
    Reason("mod_sumdb_file_path", ("verifying module",), _QUOTED_ERROR, _STRICT),
    Reason("mod_graph", ("stderr 'get '",), _WHOLE_LIST, _DEFAULT),
    Reason("mod_tidy_support_buildx", ("stderr 'get '",), _WHOLE_LIST, _DEFAULT),
    Reason("mod_proxy_invalid", ("invalid response from proxy",), _WHOLE_LIST, _DEFAULT),
    Reason("mod_proxy_invalid", ("invalid response from proxy",), _QUOTED_ERROR, _STRICT),
    Reason("mod_list_update_nolatest", ("invalid response from proxy",), _QUOTED_ERROR, _STRICT),
    Reason("mod_proxy_list", ("403 Forbidden", "410 Gone", "500 Internal"), _QUOTED_ERROR, _STRICT),
    Reason("mod_get_nopkgs", ("404 page not found",), _QUOTED_ERROR, _STRICT),
    Reason("mod_install_pkg_version", ("404 page not found",), _QUOTED_ERROR, _STRICT),
    Reason("mod_bad_filenames", ("malformed file path", "file name collision"), _INVALID_ZIP, _STRICT),
    Reason("mod_load_badzip", ("has unexpected file",), _INVALID_ZIP, _STRICT),
)


def explain(script: str, mode: str, difference: str) -> str | None:
    """Return the reason for a difference, or None if it has none."""
    for reason in REASONS:
        if reason.script == script and mode in reason.modes and any(part in difference for part in reason.fragments):
            return reason.text
    return None
