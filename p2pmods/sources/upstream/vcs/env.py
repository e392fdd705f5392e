"""Build the environment in which the node runs the `go` command.

By default it is built from scratch, and inherits only a fixed list of the user's variables and settings,
unless `vcs_credentials` is set. Where `vcs_env_for` says so, it is the client's own environment, in which `go`
would run version control without the node.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.system.programs import run_captured
from p2pmods.go.gocmd.run_go import find_go, go_in_goroot, read_go_env
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.sources.upstream.net.web_routes import ROUTE_VARIABLES

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

_INHERITED_VARIABLES: Final = (
    "PATH",
    *ROUTE_VARIABLES,
    *("SYSTEMROOT", "SYSTEMDRIVE", "COMSPEC", "PATHEXT", "WINDIR"),  # Windows programs need these to start
)
# A credential helper may read any variable, so with credentials only these are withheld: the node's own secrets, Go's
# settings, which are passed separately, and the variables that would point Git to another repository.
_WITHHELD_VARIABLES: Final = re.compile(
    r"P2PMODS_\w*|GO(?!DEBUG$)[A-Z0-9]+|GIT_(DIR|WORK_TREE|INDEX_FILE|COMMON_DIR|OBJECT_DIRECTORY|NAMESPACE)"
)
_GIT_CONFIG: Final = (
    # Store each fetch as one pack. If Git is stopped while it unpacks one, the clone has a commit without its files.
    ("fetch.unpackLimit", "1"),
)
# In the node's own environment, Git must not leave a garbage collection running in the background.
_NO_DETACHING: Final = (("gc.autoDetach", "false"), ("maintenance.autoDetach", "false"))


# The `http.*` and `http.URL.*` keys in the user's Git configuration that control how repositories are reached. Client
# certificates and extra headers are excluded, because they are credentials.
_GIT_HTTP_KEYS: Final = frozenset(
    {"proxy", "proxyauthmethod", "proxysslcainfo", "sslcainfo", "sslcapath", "sslbackend", "sslverify", "version"}
    | {"schannelcheckrevoke", "schannelusesslcainfo", "sslversion", "sslcipherlist", "curloptresolve"}
)
# Removed from a client's environment: its working directory, GOROOT (the node runs the `go` command from that
# directory), and the variables that make Git print passwords.
_EXCLUDED_VARIABLES: Final = re.compile("(OLD)?PWD|GOROOT|GIT_(TRACE|CURL_VERBOSE).*", re.DOTALL)
_NO_PROMPTS: Final = {
    "GIT_TERMINAL_PROMPT": "0",
    "GIT_ASKPASS": "",  # An empty value also overrides core.askPass and SSH_ASKPASS.
    "SSH_ASKPASS_REQUIRE": "never",
    "GCM_INTERACTIVE": "never",
}
# Where credential helpers, GnuPG and SSH before 8.4 would show a prompt.
_SCREEN_VARIABLES: Final = ("DISPLAY", "WAYLAND_DISPLAY", "GPG_TTY")
MAX_GIT_CONFIG: Final = 1 << 20
GIT_CONFIG_TIMEOUT: Final = 10.0  # seconds

_VCS_SETTINGS: Final = ("GOVCS", "GOINSECURE", "GOPRIVATE")
_GO_SETTINGS: Final = (*_VCS_SETTINGS, "GOAUTH", "GOROOT", "GOMODCACHE", "GOSUMDB", "GOFLAGS")


def read_go_settings(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of the `go` command in `environ`, or {} if there is none. Blocks. Raises UserError."""
    go = go_in_goroot(environ.get("GOROOT", "")) or find_go(environ)
    if go is None:
        return {}
    toolchain = GoSettings(environ).get("GOTOOLCHAIN")  # `go env` is run with a different GOTOOLCHAIN
    return {**read_go_env(go, _GO_SETTINGS, environ), "GOTOOLCHAIN": toolchain}


def go_environment(
    directory: Path,
    environ: Mapping[str, str],
    *,
    settings: Mapping[str, str],
    git_http: Sequence[tuple[str, str]] = (),
    is_insecure: bool = False,
    credentials: bool = False,
    extra: Mapping[str, str] | None = None,
) -> dict[str, str]:
    """Return the complete environment for `go` and Git, in which they write only under `directory`.

    `settings` comes from `read_go_settings`, and `git_http` from `read_git_http_config`. `is_insecure` means that
    GOINSECURE matches the module, so Git may use plain HTTP. With `credentials`, they get the rest of
    `environ`, and so the user's home directory, SSH agent, Git configuration and GOAUTH. `extra` overrides everything
    else, except that its GIT_CONFIG_* entries are appended to the others.
    """
    home, extra = str(directory), dict(extra or {})
    config = [*_GIT_CONFIG, *_NO_DETACHING, *git_http, *_pop_git_config(extra)]
    if credentials:
        config += _pop_git_config(dict(environ))
    env = {name: environ[name] for name in _INHERITED_VARIABLES if name in environ}
    env |= {"HOME": home, "USERPROFILE": home, "LOCALAPPDATA": home, "APPDATA": home}
    env["GIT_ALLOW_PROTOCOL"] = "https:ssh:http" if is_insecure else "https:ssh"
    if credentials:
        env |= {
            name: value
            for name, value in environ.items()
            if not (_EXCLUDED_VARIABLES.fullmatch(name) or _WITHHELD_VARIABLES.fullmatch(name))
        }
    else:
        env["GIT_CONFIG_NOSYSTEM"] = "1"  # credential helpers are often set in the system configuration
    env |= {name: str(directory / "tmp") for name in ("TMPDIR", "TMP", "TEMP")}
    env |= _direct_overrides(directory) | {"GOENV": "off", "GOAUTH": "off", "GOTELEMETRY": "off"}
    # Here GOPRIVATE only defines `private` in GOVCS. GONOPROXY and GOSUMDB above disable its other effects.
    env |= {name: settings[name] for name in _VCS_SETTINGS if settings.get(name)}
    env |= {"GIT_TERMINAL_PROMPT": "0", "GIT_LFS_SKIP_SMUDGE": "1"}
    if credentials:
        env |= {"GOAUTH": settings.get("GOAUTH") or "netrc"}
    return env | _git_config(config) | extra


def client_go_environment(directory: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """Return a client's `environ`, adapted so that `go` downloads one module directly into `directory`.

    Everything that controls access to private modules, including Go's own settings, stays as the client has it.
    """
    env = {name: value for name, value in environ.items() if not _EXCLUDED_VARIABLES.fullmatch(name)}
    env |= _direct_overrides(directory)
    count = env.get("GIT_CONFIG_COUNT") or "0"
    if re.fullmatch("[0-9]{1,9}", count):  # otherwise leave it to Git to report the invalid value
        env |= _git_config(_GIT_CONFIG, start=int(count))
    return env


def without_prompts(environ: Mapping[str, str]) -> dict[str, str]:
    """Return `environ`, adapted so that a Git that has no terminal fails instead of asking the user."""
    return {name: value for name, value in environ.items() if name not in _SCREEN_VARIABLES} | _NO_PROMPTS


def _direct_overrides(directory: Path) -> dict[str, str]:
    """Return the variables that force `go` to download directly and to write only under `directory`."""
    return {
        "GOPATH": str(directory / "gp"),
        "GOMODCACHE": str(directory / "mod"),
        "GOCACHE": str(directory / "c"),
        "GOTMPDIR": str(directory / "tmp"),
        "GOWORK": "off",
        "GO111MODULE": "on",
        "GOTOOLCHAIN": "local",
        "GOFLAGS": "-modcacherw",
        "GOPROXY": "direct",
        "GONOPROXY": "none",
        "GOSUMDB": "off",
        "LC_ALL": "C",  # `classify_error` matches English messages
    }


def read_git_http_config(environ: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Return the proxy and certificate entries of the user's Git configuration, or none if it is unreadable.

    This call blocks.
    """
    command = ["git", "config", "--null", "--type=path", "--get-regexp", "^http[.]"]
    try:
        done = run_captured(command, environ, cwd=Path.home(), timeout=GIT_CONFIG_TIMEOUT)
    except (OSError, RuntimeError, subprocess.SubprocessError):
        return ()
    pairs = (line.partition("\n") for line in done.stdout[:MAX_GIT_CONFIG].decode("utf-8", "replace").split("\0"))
    return git_http_config((key, value) for key, _, value in pairs)


def git_http_config(config: Iterable[tuple[str, str]]) -> tuple[tuple[str, str], ...]:
    """Return those of Git's `http.*` settings that control how repositories are reached."""
    return tuple((key, value) for key, value in config if key.rpartition(".")[2].lower() in _GIT_HTTP_KEYS)


def with_git_options(environ: Mapping[str, str], options: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return `environ` with settings as `git -c` passes them on. Every release of Git reads them after all others."""
    quoted = ("'" + f"{key}={value}".replace("'", "'\\''") + "'" for key, value in options)
    parameters = filter(None, [environ.get("GIT_CONFIG_PARAMETERS"), *quoted])
    return {**environ, "GIT_CONFIG_PARAMETERS": " ".join(parameters)}


def _git_config(config: Sequence[tuple[str, str]], start: int = 0) -> dict[str, str]:
    env = {"GIT_CONFIG_COUNT": str(start + len(config))}
    for index, (key, value) in enumerate(config, start):
        env |= {f"GIT_CONFIG_KEY_{index}": key, f"GIT_CONFIG_VALUE_{index}": value}
    return env


def _pop_git_config(extra: dict[str, str]) -> list[tuple[str, str]]:
    count = int(extra.pop("GIT_CONFIG_COUNT", "0"))
    return [(extra.pop(f"GIT_CONFIG_KEY_{i}"), extra.pop(f"GIT_CONFIG_VALUE_{i}")) for i in range(count)]
