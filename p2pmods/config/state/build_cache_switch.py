"""Read and write DATA/build-cache.json, which exists while sharing of compiled packages is enabled."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.config.state.data_directory import make_data_directory
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.secret_files import write_private_json

if TYPE_CHECKING:
    from pathlib import Path

FILE_NAME: Final = DeclaredFile.BUILD_CACHE.file_name


@dataclass(frozen=True, slots=True)
class GoflagsEdit:
    """A change to the GOFLAGS line of the Go env file `file`. `before` is None if there was no such line."""

    file: str
    before: str | None
    after: str

    def __post_init__(self) -> None:
        if not all(isinstance(text, str) for text in (self.file, self.before or "", self.after)):
            raise TypeError("the fields of a GOFLAGS edit must be strings")


def is_on(data: Path) -> bool:
    with suppress(OSError):
        return (data / FILE_NAME).is_file()
    return False


def wrote_trimpath(data: Path) -> bool:
    """Return whether `p2pmods build-cache on` added -trimpath to Go's settings."""
    return _read_field(data, "trimpath") is True


def goflags_edit(data: Path) -> GoflagsEdit | None:
    """Return the edit by which `build-cache on` added -trimpath, if one was recorded."""
    with suppress(TypeError):
        return GoflagsEdit(**_read_field(data, "goflags"))
    return None


def _read_field(data: Path, key: str) -> Any:
    with suppress(BrokenFile):
        return read_json(data / FILE_NAME, DeclaredFile.BUILD_CACHE.limit, lambda table: table[key])
    return None


def enable(data: Path, *, trimpath: bool, edit: GoflagsEdit | None = None) -> None:
    """Enable sharing, and record any change made to GOFLAGS so that it can be undone. Raises OSError."""
    make_data_directory(data)
    write_private_json(data / FILE_NAME, {"trimpath": trimpath, "goflags": edit and asdict(edit)})


def disable(data: Path) -> None:
    """Disable sharing. Raises OSError."""
    (data / FILE_NAME).unlink(missing_ok=True)
