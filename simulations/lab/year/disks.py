"""Finds the copies in a data directory by their contents, damages them, and fills the disk."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import zlib
from base64 import b64encode
from collections import Counter
from contextlib import contextmanager, suppress
from functools import lru_cache
from io import BytesIO
from pathlib import Path
from typing import TYPE_CHECKING, Final
from zipfile import BadZipFile, ZipFile

if TYPE_CHECKING:
    import random
    from collections.abc import Iterator, Mapping

    from simulations.lab.workstation import Workstation

_NO_COPIES: Final = frozenset(
    {"tmp", "quarantine", "evidence", "clones", "home"}
)  # A node serves nothing from these.
AMPLE_LIMIT: Final = "60%"  # The disk_limit with which a small disk has room for everything.
SMALL_DISK_SIZE: Final = 30_000_000
_FILLER: Final = "filler"


def hash_files(files: Mapping[str, bytes]) -> str:
    """Return the hash that go.sum has for these files."""
    lines = "".join(f"{hashlib.sha256(files[name]).hexdigest()}  {name}\n" for name in sorted(files))
    return "h1:" + b64encode(hashlib.sha256(lines.encode()).digest()).decode()


def find_copies(data: Path) -> dict[Path, str]:
    """Return the hash of every readable zip and go.mod file in a data directory."""
    found = {}
    for directory, subdirectories, names in os.walk(data):
        if directory == str(data):
            subdirectories[:] = set(subdirectories) - _NO_COPIES
        for file in (Path(directory, name) for name in names if name.endswith((".zip", ".mod"))):
            with suppress(FileNotFoundError, BadZipFile, zlib.error, EOFError):
                if not file.is_symlink():
                    found[file] = _hash_content(file.suffix, file.read_bytes())
    return found


def measure_copies(data: Path) -> Counter[str]:
    """Return the bytes that the copies with each hash take."""
    sizes = Counter[str]()
    for file, h1 in find_copies(data).items():
        with suppress(FileNotFoundError):
            sizes[h1] += file.stat().st_size
    return sizes


@lru_cache(1000)
def _hash_content(suffix: str, content: bytes) -> str:
    if suffix == ".mod":
        return hash_files({"go.mod": content})
    with ZipFile(BytesIO(content)) as archive:
        return hash_files({name: archive.read(name) for name in archive.namelist()})


def damage(file: Path, rng: random.Random) -> str:
    """Delete a file, or change it but keep its modification time. Return what was done."""
    status, content = file.stat(), bytearray(file.read_bytes())
    way = rng.choice(["deleted", "emptied", "one bit flipped"])
    if way == "deleted" or status.st_nlink > 1:  # Go's module cache has the other link, and must stay intact.
        file.unlink()
    if way != "deleted":
        content[len(content) // 2] ^= 1
        file.write_bytes(b"" if way == "emptied" else content)
        os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))
    return way


@contextmanager
def small_disk(laptop: Workstation) -> Iterator[None]:
    """Give a new data directory a small file system of its own. Its files stay afterward, for `--keep`."""
    laptop.data.mkdir(parents=True)
    options = f"size={SMALL_DISK_SIZE},mode=700"
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "lab", laptop.data], check=True)
    try:
        (laptop.data / "config.toml").write_text(f'disk_limit = "{AMPLE_LIMIT}"\n')
        yield
        saved = laptop.data.with_name("saved")
        with suppress(shutil.Error):  # The node may still be changing them.
            shutil.copytree(laptop.data, saved, ignore=shutil.ignore_patterns(_FILLER))
    finally:
        subprocess.run(["umount", "--lazy", laptop.data], check=True)
    saved.replace(laptop.data)


def move_small_disk(old: Path, new: Path) -> None:
    subprocess.run(["mount", "--bind", old, new], check=True)
    subprocess.run(["umount", "--lazy", old], check=True)


def fill(data: Path) -> None:
    """Take every free byte of a `small_disk`."""
    assert data.is_mount()
    with (data / _FILLER).open("ab", buffering=0) as filler, suppress(OSError):
        while True:
            filler.write(bytes(1 << 20))


def free(data: Path) -> bool:
    """Undo `fill`, and return whether the disk was filled."""
    was_filled = (data / _FILLER).exists()
    (data / _FILLER).unlink(missing_ok=True)
    return was_filled
