"""Decide which environment variables the service gets from the shell that installs it.

A service manager passes on none of them. Saving them all would keep secrets that the node does not need, and values
that go stale, so the service gets those that configure p2pmods, Go and Git, those of its bucket, and those that the
`save_env` setting names.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.ci import CI_VARIABLE

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.config import Config

_SETTINGS: Final = re.compile(
    # Go's variables have no underscore, unlike GOOGLE_APPLICATION_CREDENTIALS.
    r"P2PMODS_\w+|GO[A-Z0-9]+|PATH|NETRC|SSL_CERT_(FILE|DIR)|GIT_SSL_CA(INFO|PATH)|GIT_SSH(_COMMAND)?"
    r"|XDG_(CONFIG|DATA)_HOME|(ASDF|MISE)_DATA_DIR|GOENV_ROOT|(?i:(HTTP|HTTPS|NO|ALL)_PROXY)"
)
# A node must not inherit these from the command that starts it, because they can turn off Git's TLS verification.
_TLS_SWITCHES: Final = frozenset({"GIT_SSL_NO_VERIFY", "GIT_CONFIG_PARAMETERS"})
# These belong to one release of Go or to one shell, and `go` fails once their directory is gone.
STALE_VARIABLES: Final = frozenset({"GOROOT", "GOTOOLDIR", "GOTMPDIR"})
# The variables that `obstore` reads, by the scheme of the bucket's URL.
_BUCKETS: Final = {
    "s3": re.compile(r"AWS_\w+"),
    "gs": re.compile(r"GOOGLE_\w+|SERVICE_ACCOUNT"),
    "az": re.compile(r"AZURE_\w+|IDENTITY_(ENDPOINT|HEADER)|MSI_ENDPOINT"),
}
_CREDENTIAL: Final = re.compile("KEY|SECRET|TOKEN|CREDENTIAL|SERVICE_ACCOUNT")
_TEMPORARY: Final = re.compile(r"\w+_(SESSION|BEARER|STORAGE)_TOKEN|AWS_TOKEN|AZURE_\w*SAS_\w+|SSH_AUTH_SOCK")
_FILE: Final = re.compile(r"NETRC|\w+_(FILE|DIR|PATH|CAINFO|CAPATH|BUNDLE|CREDENTIALS|ASKPASS)|\w*SERVICE_ACCOUNT")


def environment_to_save(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables in `environ` from which p2pmods, Go and Git read settings."""
    return _select(environ, [name for name in environ if _SETTINGS.fullmatch(name)])


def extra_variables(config: Config, environ: Mapping[str, str], earlier: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of the bucket and of `save_env`, from `environ` or else from the `earlier` service."""
    bucket = _BUCKETS.get((config.bucket or "").partition(":")[0])
    known = _overlay(earlier, environ)
    return _select(known, [name for name in known if name in config.save_env or (bucket and bucket.fullmatch(name))])


def _select(environ: Mapping[str, str], names: list[str]) -> dict[str, str]:
    selected = {name: environ[name] for name in names if name not in STALE_VARIABLES}
    for name, text in selected.items():
        if text and _FILE.fullmatch(name) and not os.path.isabs(text) and os.path.exists(text):  # noqa: PTH110, PTH117
            selected[name] = str(Path(text).absolute())  # The service runs in another directory.
    return selected


def _overlay(below: Mapping[str, str], above: Mapping[str, str]) -> dict[str, str]:
    """Return both environments as one. A cloud's credentials all come from one, since a mixture would be invalid."""
    merged = dict(below)
    for cloud in _BUCKETS.values():
        if any(cloud.fullmatch(name) and _CREDENTIAL.search(name) for name in above):
            merged = {
                name: merged[name] for name in merged if not (cloud.fullmatch(name) and _CREDENTIAL.search(name))
            }
    return {**merged, **above}


def with_saved(environ: Mapping[str, str], saved: Mapping[str, str]) -> dict[str, str]:
    """Return `environ` with the `saved` variables. Its PATH comes after the saved one, whose programs may be gone."""
    merged = _overlay(environ, saved)
    if CI_VARIABLE not in saved:  # Some terminals set it, and the service outlives them.
        merged.pop(CI_VARIABLE, None)
    if "PATH" in environ and "PATH" in saved:
        entries = [*saved["PATH"].split(os.pathsep), *environ["PATH"].split(os.pathsep)]
        merged["PATH"] = os.pathsep.join(dict.fromkeys(entries))
    return merged


def without_settings(environ: Mapping[str, str]) -> dict[str, str]:
    """Return `environ` without the settings of p2pmods, Go and Git, apart from PATH."""
    settings = {*filter(_SETTINGS.fullmatch, environ), *_TLS_SWITCHES} - {"PATH"}
    return {name: text for name, text in environ.items() if name not in settings}


def variable_problems(config: Config, saved: Mapping[str, str]) -> list[Problem]:
    """Return warnings about the variables that are saved for a service with `config`. They contain no values."""
    problems = []
    if temporary := sorted(filter(_TEMPORARY.fullmatch, saved)):
        text = f"the service's credentials in {', '.join(temporary)} are temporary, and it cannot renew them"
        problems.append(Problem(text, f"use permanent ones, or run `{suggest('on')}` when they expire"))
    for name in config.save_env:
        if name in STALE_VARIABLES:
            problems.append(Problem(f"did not save {name}, because it goes stale", "remove it from save_env"))
        elif name not in saved:
            problems.append(Problem(f"did not save {name}, because it is not set", "export it, then try again"))
    return problems
