"""What most commands need first: the settings, the data directory, or its store when no node runs."""

from __future__ import annotations

import contextlib
import os
from contextvars import ContextVar
from typing import TYPE_CHECKING

from p2pmods.cli.terminal.output import warn
from p2pmods.errors import UserError
from p2pmods.hints import hint, select

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import Path

    from p2pmods.config import Config
    from p2pmods.store.store import Store

# While this is true, the next lookup of the data directory also compares the node's version with the program's.
version_check_pending: ContextVar[bool] = ContextVar("version_check_pending", default=False)


def load(flags: Mapping[str, object], *, show_notices: bool = True) -> Config:
    """The settings in force for `flags` and this process's environment; notices go to stderr."""
    from p2pmods.config.load import GO_KEYS, load_config
    from p2pmods.gocmd.env import go_env_reader

    data_directory_of_flags(flags)  # what is said of the settings may hold hints
    config = load_config(flags, os.environ, go_env_reader(GO_KEYS, os.environ))
    for text in config.notices if show_notices else ():
        warn(text)
    return config


def data_directory(data: Path | None) -> Path:
    """The data directory alone, without running `go env`."""
    return data_directory_of_flags({"data": str(data) if data else None})


def data_directory_of_flags(flags: Mapping[str, object]) -> Path:
    """Like `data_directory`, from the settings given as flags."""
    from p2pmods.config.sources import data_directory_of

    data = data_directory_of({"data": flags.get("data")}, os.environ)
    speak_of(data)
    if version_check_pending.get():
        version_check_pending.set(False)
        from p2pmods.cli.client.version_check import warn_if_node_differs

        warn_if_node_differs(data)
    return data


def speak_of(data: Path) -> None:
    """Have hints name the node of `data`."""
    from p2pmods.config.sources import selection_of

    select(*selection_of(data, os.environ))


class NoStore(UserError):
    """No node ever ran on the data directory."""


@contextlib.contextmanager
def opened_store(data: Path) -> Iterator[Store]:
    """The store of `data`. NoStore when no node ever ran there, as this must not create one."""
    from p2pmods.store.store import Store

    if not (data / "modules").is_dir():
        raise NoStore(f"the cache is empty: no node has used {data} yet\nhint: start one with `{hint('up')}`")
    store = Store.open(data)
    try:
        yield store
    finally:
        store.close()
