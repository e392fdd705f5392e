"""Fetch files from a module proxy that is a local directory (a `file://` entry in GOPROXY)."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO
from urllib.parse import unquote, urlsplit

import trio

from p2pmods.base.errors import NotFound, SourceError, printable
from p2pmods.sources.upstream.errors import UpstreamFailed, UpstreamNotFound, UpstreamRefused, UpstreamUnavailable
from p2pmods.sources.upstream.proxy.transfer import Transfer
from p2pmods.store.datadir.fs import is_inside, stream_regular

if TYPE_CHECKING:
    from p2pmods.sources.upstream.limits import ResourceKind
    from p2pmods.sources.upstream.sink import Sink

_READ_SIZE = 1 << 20


def file_path(url: str, path: str, *, windows: bool = os.name == "nt") -> str:
    """Return the local path of `path` under a file:// URL.

    The URL is percent-decoded once. On Windows, `file:///C:/x` becomes `C:/x`.
    """
    directory = unquote(urlsplit(url).path)
    if windows and directory[:1] == "/" and directory[2:3] == ":":
        directory = directory[1:]
    return f"{directory.rstrip('/')}/{path}"


async def fetch_from_directory(
    url: str, path: str, kind: ResourceKind, sink: Sink, *, follow_links: bool = True
) -> None:
    """Copy the file at `path` into `sink`, like `ProxyClient.fetch`. A permission error is treated like a 403.

    If `follow_links` is false, a file that symbolic links place outside the directory is reported as not found. On a
    disk that someone else wrote, a link could point to any file on this machine.
    """
    elements = path.split("/")
    if ".." in elements or "\0" in path or "\\" in path or (os.name == "nt" and ":" in path):
        raise UpstreamNotFound(url, "invalid module proxy path")
    transfer = Transfer(url, kind, sink)
    try:
        with await trio.to_thread.run_sync(_open, url, path, follow_links) as file:
            while data := await trio.to_thread.run_sync(file.read, _READ_SIZE):
                transfer.receive(data)
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError) as error:
        raise UpstreamNotFound(url, f"no such file: {printable(path)}") from error
    except PermissionError as error:
        raise UpstreamRefused(url, f"permission denied: {printable(path)}") from error
    except OSError as error:
        raise UpstreamUnavailable(url, f"{error.strerror}: {printable(path)}") from error
    transfer.finish()


def is_read_failure(error: SourceError) -> bool:
    """Return whether `error` means that a file could not be read, rather than that it is missing or invalid."""
    is_invalid = isinstance(error, UpstreamFailed) and error.attempts[-1].status == 200  # as `Transfer` reports it
    return not is_invalid and not isinstance(error, NotFound)


def _open(url: str, path: str, follow_links: bool) -> BinaryIO:
    name = Path(file_path(url, path))
    if not follow_links and not is_inside(Path(file_path(url, "")), name):
        raise FileNotFoundError(name)
    try:
        return stream_regular(name)
    except OSError as error:
        if error.errno == errno.ELOOP:  # not a regular file, or a symbolic link loop
            raise FileNotFoundError(name) from error
        raise
