"""The parser for the JSON bodies of control requests. Everything here raises BadRequest for invalid input."""

from __future__ import annotations

import json
import os
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from p2pmods.base.errors import BadRequest, InvalidPath, InvalidVersion, MalformedData, printable
from p2pmods.config.values.private_lists import MAX_LIST_LENGTH, PrivateLists
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gomod.h1 import GoSum, parse_go_sum
from p2pmods.go.gomod.module import ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Iterator

MAX_ENTRIES: Final = 100_000  # modules, files or alarms in one request
MAX_PATTERN_LISTS: Final = 10  # lists of private patterns in one request
MAX_TOOLCHAIN_LENGTH: Final = 200  # characters in a GOTOOLCHAIN
_KINDS: Final = {bool: "true or false", int: "an integer", str: "a string", list: "a list"}

T = TypeVar("T")


def invalid_field(name: str, expected: str) -> BadRequest:
    return BadRequest(f'invalid request: "{name}" must be {expected}')


@contextmanager
def rejecting_value_errors(prefix: str = "") -> Iterator[None]:
    """Turn the ValueError of another parser into BadRequest."""
    try:
        yield
    except ValueError as error:
        raise BadRequest(f"{prefix}{error}") from error


def parse_module(name: object) -> ModuleVersion:
    path, at, version = str(name).rpartition("@")
    try:
        if not at:
            raise InvalidPath(str(name), "expected MODULE@VERSION")
        return ModuleVersion(path, version)
    except (InvalidPath, InvalidVersion) as error:
        raise BadRequest(str(error)) from error


class Body(dict[str, Any]):
    """The fields of a request. Unknown ones are ignored, because the command may be newer than the node."""

    @classmethod
    def parse(cls, content: bytes) -> Body:
        try:
            value = json.loads(content)
        except (ValueError, RecursionError) as error:
            raise BadRequest("invalid request: the body must be JSON") from error
        if not isinstance(value, dict):
            raise BadRequest("invalid request: the body must be a JSON object")
        return cls(value)

    def field(self, name: str, kind: type[T], default: T | None = None) -> T:
        """Return a field of this type, which is required unless it has a `default`."""
        if type(value := self.get(name, default)) is not kind:
            raise invalid_field(name, _KINDS[kind])
        return value

    def optional(self, name: str, kind: type[T]) -> T | None:
        """Return a field of this type, or None if it is null or missing."""
        if (value := self.get(name)) is not None and not isinstance(value, kind):
            raise invalid_field(name, f"{_KINDS[kind]} or null")
        return value

    def flag(self, name: str) -> bool:
        """Return whether a field is `true`. Any other value counts as false."""
        return self.get(name) is True

    def entries(self, name: str, limit: int = MAX_ENTRIES, default: list[Any] | None = None) -> list[Any]:
        if len(entries := self.field(name, list, default)) > limit:
            raise invalid_field(name, f"a list of at most {limit} entries")
        return entries

    def absolute_path(self, name: str) -> str:
        path = self.field(name, str)
        with rejecting_value_errors(f'invalid request: "{name}": '):
            encoded = os.fsencode(path)
        if b"\0" in encoded or not Path(path).is_absolute():
            raise invalid_field(name, "an absolute path")
        return path

    async def modules(self, name: str = "modules", default: list[str] | None = None) -> list[ModuleVersion]:
        """Parse a list of MODULE@VERSION strings, in a thread because the longest list takes a second."""
        names = self.entries(name, default=default)
        return await trio.to_thread.run_sync(lambda: list(map(parse_module, names)))

    async def go_sum(self) -> GoSum | None:
        try:
            text = self.get("go_sum")
            return None if text is None else await trio.to_thread.run_sync(parse_go_sum, str(text).encode())
        except (MalformedData, UnicodeError) as error:
            raise BadRequest(f"{printable(str(self.get('origin') or 'go.sum'))}: {error}") from error

    def private_lists(self) -> tuple[PrivateLists, ...]:
        with rejecting_value_errors():
            lists = tuple(map(PrivateLists.from_json, self.entries("private", MAX_PATTERN_LISTS, default=[])))
            if explicit := self.get("closed"):  # the patterns in the command's own `private` setting
                lists += (replace(PrivateLists.from_json({"private": explicit}), is_explicit=True),)
        return lists

    def goproxy(self) -> str:
        """Return the command's effective GOPROXY. An older command does not say."""
        goproxy = self.optional("goproxy", str) or ""
        if len(goproxy) > MAX_LIST_LENGTH:
            raise invalid_field("goproxy", f"at most {MAX_LIST_LENGTH} characters long")
        return goproxy

    def toolchain(self) -> str:
        return str(self.get("toolchain") or "")[:MAX_TOOLCHAIN_LENGTH]

    def build_mode(self) -> BuildMode | None:
        """Parse how the project is built. An older command does not say."""
        with rejecting_value_errors("invalid request: "):
            return None if self.get("mode") is None else BuildMode.from_json(self["mode"])
