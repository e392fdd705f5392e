"""Collect the given settings and their origins: flags, then environment variables, then one config.toml."""

from __future__ import annotations

import codecs
import difflib
import os
import re
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import platformdirs

from p2pmods.config.secret_files import warn_of_readers
from p2pmods.config.settings import BY_KEY, LOG_VARIABLE, PREFIX, SETTINGS, Setting
from p2pmods.errors import UsageError, UserError, printable
from p2pmods.hints import quoted
from p2pmods.system.files import reading
from p2pmods.util.redact import without_login

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

APP: Final = "p2pmods"
MAX_CONFIG_FILE: Final = 1 << 20
_WITH_URLS: Final = ("upstream", "sumdb")
MAX_PLACE: Final = 4096  # characters of a path, as Linux takes it
_UTF16: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


@dataclass(frozen=True, slots=True)
class Given:
    """A raw value and its origin, as `p2pmods config` shows it."""

    raw: object
    origin: str


def default_data() -> Path:
    """The platform's user data directory for p2pmods. UserError without a home directory, as in many containers."""
    return _of_user(platformdirs.user_data_path)


def user_config_file() -> Path:
    """config.toml in the platform's config directory. UserError as above."""
    return _of_user(platformdirs.user_config_path) / "config.toml"


def _of_user(directory: Callable[..., Path]) -> Path:
    try:
        found = directory(APP, appauthor=False)
    except RuntimeError:
        found = Path()
    if not found.is_absolute():
        raise UserError("cannot find your home directory\nhint: set HOME or P2PMODS_DATA")
    return found


def read_user_config() -> dict[str, Given] | None:
    """The settings in `user_config_file`; None without one, or without a home directory."""
    try:
        path = user_config_file()
    except UserError:
        return None
    return read_config_file(path)


def closest(name: str, known: list[str]) -> str:
    """` (did you mean …?)`, or "" without a similar name."""
    near = difflib.get_close_matches(name, known, n=1, cutoff=0.6)
    return f" (did you mean {near[0]}?)" if near else ""


def from_flags(flags: Mapping[str, object]) -> dict[str, Given]:
    """Flags that were given; None and an empty list mean that the flag was not."""
    found = {}
    for key, raw in flags.items():
        if raw is None or raw in ([], ()):
            continue
        flag = BY_KEY[key].flag
        if raw is False:
            flag = f"--no-{flag.removeprefix('--')}"
        found[key] = Given(raw, f"flag {flag}")
    return found


def from_environment(environ: Mapping[str, str]) -> tuple[dict[str, Given], list[str]]:
    """Settings from `P2PMODS_*`, and a notice for each unknown variable of that form."""
    found: dict[str, Given] = {}
    for setting in SETTINGS:
        text = environ.get(setting.variable)
        if text is not None and (text or setting.may_be_empty):
            found[setting.key] = Given(text, f"environment {setting.variable}")
    known = [LOG_VARIABLE, *(setting.variable for setting in SETTINGS)]
    notices = [
        f"unknown environment variable {printable(name)}{closest(name, known)}"
        for name in sorted(environ)
        if name.startswith(PREFIX) and name not in known
    ]
    return found, notices


def read_config_file(path: Path) -> dict[str, Given] | None:
    """The settings in config.toml at `path`; None when there is no such file. UsageError for anything wrong in it."""
    try:
        with reading(path) as file:
            data = file.read(MAX_CONFIG_FILE + 1)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise UserError(f"cannot read {path}: {error.strerror}") from error
    if len(data) > MAX_CONFIG_FILE:
        raise UsageError(f"cannot read {path}: larger than {MAX_CONFIG_FILE} bytes")
    try:
        table = tomllib.loads(data.decode("utf-8-sig"))  # some editors begin a file with a mark
    except UnicodeDecodeError as error:
        kind = "UTF-16 (the default of Windows PowerShell)" if data.startswith(_UTF16) else "not valid UTF-8"
        raise UsageError(f"cannot read {path}: the file is {kind}\nhint: save it as UTF-8") from error
    except (ValueError, RecursionError) as error:  # of its text, its TOML, or a number with thousands of digits
        raise UsageError(f"cannot parse {path}: {printable(str(error))}{_syntax_hint(data, error)}") from error
    for key in table:
        if key not in BY_KEY:
            raise UsageError(
                f"{path}: unknown setting {printable(key)}{closest(key, list(BY_KEY))}\nhint: correct or remove it"
            )
    return {key: Given(raw, str(path)) for key, raw in table.items()}


def _syntax_hint(data: bytes, error: Exception) -> str:
    """Return a hint line for a TOML syntax error, or "". It never quotes the line, which may contain a secret."""
    place = re.search(r"\(at line ([0-9]+), column ([0-9]+)\)\Z", str(error))
    if place is None:
        return ""
    character = data.decode("utf-8-sig").split("\n")[int(place[1]) - 1][int(place[2]) - 1 :][:1]
    if not character.isascii():  # Typically a no-break space or a curly quote, copied from a web page.
        return f"\nhint: replace the character U+{ord(character):04X} there with a plain space or a straight quote"
    return '\nhint: write one setting per line and put text in quotes, as in upload_limit = "50Mbit"'


def collect(flags: Mapping[str, object], environ: Mapping[str, str]) -> tuple[dict[str, Given], list[str]]:
    """All given settings, with notices; the first source that has a key wins. `data` is always set."""
    upper, notices = from_environment(environ)
    upper.update(from_flags(flags))
    shared_file = None
    if "data" not in upper:
        shared_file = read_user_config()
        upper["data"] = (shared_file or {}).get("data", Given(str(default_data()), "default"))
    own_path = data_path(upper["data"])
    own_file = read_config_file(own_path / "config.toml")
    if own_file is not None and "data" in own_file:
        raise UsageError(
            f"{own_path / 'config.toml'}: data cannot be set in the data directory's own config.toml\n"
            "hint: remove that line, and use --data or P2PMODS_DATA instead"
        )
    if own_file is None and shared_file is None:
        shared_file = read_user_config()
    lower = own_file if own_file is not None else shared_file or {}
    secrets = [
        Path(one.origin)
        for file in (own_file, shared_file)
        for key, one in (file or {}).items()
        if holds_secret(key, one.raw)
    ]
    notices += filter(None, map(warn_of_readers, dict.fromkeys(secrets)))
    return {**lower, **upper}, notices


def holds_secret(key: str, raw: object) -> bool:
    """Whether the value of a setting contains a secret: a token, a swarm's secret, or a password in a URL."""
    if BY_KEY[key].secret:
        return raw != "public"
    return key in _WITH_URLS and ("@" in str(raw) or "?" in str(raw))


def data_directory_of(flags: Mapping[str, object], environ: Mapping[str, str]) -> Path:
    """The data directory, found as in `collect`, without parsing any other setting."""
    only_data = {name: text for name, text in environ.items() if name == BY_KEY["data"].variable}
    upper, _ = from_environment(only_data)
    upper.update(from_flags(flags))
    given = upper.get("data") or (read_user_config() or {}).get("data")
    return default_data() if given is None else data_path(given)


def selection_of(data: Path, environ: Mapping[str, str]) -> tuple[str, str]:
    """What a command needs before and after it to use the node of `data`: nothing where it would find that by itself,
    the variable where that chose it, else the flag."""
    in_this_shell, in_any = _found_in(environ), _found_in({})
    if data == in_this_shell == in_any:
        return "", ""
    place = quoted(printable(str(data), MAX_PLACE))
    if data == in_this_shell and os.name != "nt":
        return f"{BY_KEY['data'].variable}={place} ", ""
    return "", f" --data {place}"


def _found_in(environ: Mapping[str, str]) -> Path | None:
    """The data directory of a command without flags; None when that would complain."""
    try:
        return data_directory_of({}, environ)
    except UserError:
        return None


def data_path(given: Given) -> Path:
    """The `data` setting as a path."""
    path = parse_given(BY_KEY["data"], given)
    if not isinstance(path, Path):
        raise TypeError("the data setting parses to a path")
    return path


def parse_given(setting: Setting, given: Given) -> object:
    """Parse a value. UsageError names the key, the value and the allowed ones."""
    try:
        if given.origin.endswith("config.toml"):
            return setting.parse(_from_file(setting, given))
        return setting.parse(given.raw)
    except ValueError as error:
        text = ",".join(map(str, given.raw)) if isinstance(given.raw, list) else str(given.raw)
        if setting.key in _WITH_URLS:
            text = without_login(text)
        shown = "" if setting.secret else f" {printable(text)!r}"
        reason, _, advice = str(error).partition("\nhint: ")
        raise UsageError(
            f"invalid value{shown} for {setting.key} ({given.origin}): {printable(reason)}\n"
            f"hint: {printable(advice, MAX_PLACE) or f'use {setting.allowed}'}"
        ) from error


def _from_file(setting: Setting, given: Given) -> object:
    """Make a relative path in a config.toml relative to that file's directory."""
    if not setting.is_path or not isinstance(given.raw, str) or given.raw in ("", "off") or given.raw.startswith("~"):
        return given.raw
    return str(Path(given.origin).parent / given.raw)
