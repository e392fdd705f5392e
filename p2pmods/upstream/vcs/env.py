"""The environment for our runs of the go command.

For public modules it is built from scratch, so that no setting of the user leaks in. For a command's private modules
it is that of the command's shell, in which go alone would run version control.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.gocmd.env import find_go, read_go_env
from p2pmods.gocmd.settings import GoSettings
from p2pmods.system.programs import invocation

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

_ALWAYS: Final = (
    "PATH",
    *("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy"),
    *("ALL_PROXY", "all_proxy"),  # which git reads, and go does not
    *("SSL_CERT_FILE", "SSL_CERT_DIR", "GIT_SSL_CAINFO"),
    *("SYSTEMROOT", "SYSTEMDRIVE", "COMSPEC", "PATHEXT", "WINDIR"),  # Windows programs need these to start
)
# Needed by ssh, credential helpers and netrc, if the user allows their use.
_CREDENTIALS: Final = (
    *("HOME", "USER", "LOGNAME", "USERPROFILE", "HOMEDRIVE", "HOMEPATH", "USERNAME", "APPDATA", "LOCALAPPDATA"),
    *("XDG_CONFIG_HOME", "XDG_RUNTIME_DIR", "DBUS_SESSION_BUS_ADDRESS", "SSH_AUTH_SOCK", "NETRC"),
    *("GIT_SSH", "GIT_SSH_COMMAND", "GIT_SSH_VARIANT"),
    *("GIT_ALLOW_PROTOCOL", "GIT_CONFIG_GLOBAL"),
)
_GIT_CONFIG: Final = (
    ("gc.auto", "0"),  # else git leaves a garbage collection running in the background
    ("maintenance.auto", "false"),
)


# Keys of `http.` and `http.URL.` in the user's git configuration that say how to reach repositories. Client
# certificates and headers are left out, as they are credentials.
_GIT_HTTP_KEYS: Final = frozenset(
    {"proxy", "proxyauthmethod", "proxysslcainfo", "sslcainfo", "sslcapath", "sslbackend", "sslverify", "version"}
    | {"schannelcheckrevoke", "schannelusesslcainfo"}
)
# Of a shell: its directory, GOROOT, for the go command is the one there, and what makes git print passwords.
_LEFT_OUT: Final = re.compile("(OLD)?PWD|GOROOT|GIT_(TRACE|CURL_VERBOSE).*", re.DOTALL)
MAX_GIT_CONFIG: Final = 1 << 20
GIT_DEADLINE: Final = 10.0  # seconds

_RULES: Final = ("GOVCS", "GOINSECURE", "GOPRIVATE")
_GO_SETTINGS: Final = (*_RULES, "GOAUTH", "GOROOT", "GOMODCACHE", "GOSUMDB")  # of the user's go command


def read_go_settings(environ: Mapping[str, str]) -> dict[str, str]:
    """Settings of the go command in this environment, none without one. Blocks. Raises UserError."""
    go = find_go(environ)
    if go is None:
        return {}
    toolchain = GoSettings(environ).get("GOTOOLCHAIN")  # `go env` is run with another one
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
    """The whole environment of the go command and git, which write only below `directory`.

    `settings` are those of `read_go_settings`, `git_http` is what `read_git_http_config` gives. `is_insecure`:
    GOINSECURE names the module, so git may use http for it. `extra` is put on top, its GIT_CONFIG_* beside ours.
    """
    home, extra = str(directory), dict(extra or {})
    config = [*_GIT_CONFIG, *git_http, *_take_git_config(extra)]
    if credentials:
        config += _take_git_config(dict(environ))
    env = {name: environ[name] for name in _ALWAYS if name in environ}
    env |= {"HOME": home, "USERPROFILE": home, "LOCALAPPDATA": home, "APPDATA": home}
    env |= {name: str(directory / "tmp") for name in ("TMPDIR", "TMP", "TEMP")}
    env |= _direct_to(directory) | {"GOENV": "off", "GOAUTH": "off", "GOTELEMETRY": "off"}
    # GOPRIVATE only defines `private` in GOVCS here: GONOPROXY and GOSUMDB above turn its other effects off.
    env |= {name: settings[name] for name in _RULES if settings.get(name)}
    env |= {"GIT_ALLOW_PROTOCOL": "https:ssh:http" if is_insecure else "https:ssh", "GIT_CONFIG_NOSYSTEM": "1"}
    env |= {"GIT_TERMINAL_PROMPT": "0", "GIT_LFS_SKIP_SMUDGE": "1"}
    if credentials:
        env |= {name: environ[name] for name in _CREDENTIALS if name in environ}
        env |= {"GOAUTH": settings.get("GOAUTH") or "netrc"}
        del env["GIT_CONFIG_NOSYSTEM"]  # the system configuration often has the credential helpers
    return env | _git_config(config) | extra


def shell_environment(directory: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """The environment `environ` of a command's shell, in which go fetches one module directly, to `directory`.

    go finds all that says how to reach private modules where it would find it there, its own settings included.
    """
    env = {name: value for name, value in environ.items() if not _LEFT_OUT.fullmatch(name)}
    env |= _direct_to(directory)
    count = env.get("GIT_CONFIG_COUNT") or "0"
    if re.fullmatch("[0-9]{1,9}", count):  # else git says what is wrong with it
        for index, (key, value) in enumerate(_GIT_CONFIG, int(count)):
            env |= {f"GIT_CONFIG_KEY_{index}": key, f"GIT_CONFIG_VALUE_{index}": value}
        env["GIT_CONFIG_COUNT"] = str(int(count) + len(_GIT_CONFIG))
    return env


def _direct_to(directory: Path) -> dict[str, str]:
    """What makes go fetch a module directly, whatever else is set, and write only below `directory`."""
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
        "LC_ALL": "C",  # `explain` knows the messages in English
    }


def read_git_http_config(environ: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Proxies and certificates from the user's git configuration; none when it cannot be read. Blocks."""
    command = ["git", "config", "--null", "--type=path", "--get-regexp", "^http[.]"]
    try:
        done = subprocess.run(
            invocation(command, environ),
            cwd=Path.home(),
            env=dict(environ),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=GIT_DEADLINE,
            check=False,
        )
    except (OSError, RuntimeError, subprocess.SubprocessError):
        return ()
    pairs = (line.partition("\n") for line in done.stdout[:MAX_GIT_CONFIG].decode("utf-8", "replace").split("\0"))
    return tuple((key, value) for key, _, value in pairs if key.rpartition(".")[2].lower() in _GIT_HTTP_KEYS)


def toolchain_environment(proxy: str, path: str, settings: Mapping[str, str]) -> dict[str, str]:
    """Changes that let go download a newer toolchain from `proxy`, and still fetch module `path` directly."""
    return {
        "GOTOOLCHAIN": settings.get("GOTOOLCHAIN") or "auto",
        "GOPROXY": proxy,
        "GONOPROXY": path,
        "GOSUMDB": settings.get("GOSUMDB") or "sum.golang.org",  # go accepts no toolchain without one
        "GONOSUMDB": path,
    }


def _git_config(config: Sequence[tuple[str, str]]) -> dict[str, str]:
    env = {"GIT_CONFIG_COUNT": str(len(config))}
    for index, (key, value) in enumerate(config):
        env |= {f"GIT_CONFIG_KEY_{index}": key, f"GIT_CONFIG_VALUE_{index}": value}
    return env


def _take_git_config(extra: dict[str, str]) -> list[tuple[str, str]]:
    count = int(extra.pop("GIT_CONFIG_COUNT", "0"))
    return [(extra.pop(f"GIT_CONFIG_KEY_{i}"), extra.pop(f"GIT_CONFIG_VALUE_{i}")) for i in range(count)]
