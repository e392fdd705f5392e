"""DATA/build-cache.json: it is there while the user lets this machine share compiled packages."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.config.ownfile import make_data_directory, write_own
from p2pmods.files import reading

if TYPE_CHECKING:
    from pathlib import Path

FILE_NAME: Final = "build-cache.json"


def is_on(data: Path) -> bool:
    with suppress(OSError):
        return (data / FILE_NAME).is_file()
    return False


def wrote_trimpath(data: Path) -> bool:
    """Whether `build-cache on` put -trimpath into go's settings."""
    with suppress(OSError, ValueError, TypeError, KeyError), reading(data / FILE_NAME) as file:
        return json.loads(file.read(1 << 10))["trimpath"] is True
    return False


def switch_on(data: Path, *, trimpath: bool) -> None:
    """Raises OSError."""
    make_data_directory(data)
    write_own(data / FILE_NAME, {"trimpath": trimpath})


def switch_off(data: Path) -> None:
    """Raises OSError."""
    (data / FILE_NAME).unlink(missing_ok=True)
