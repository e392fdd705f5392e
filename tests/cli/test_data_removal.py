"""Names such as `modules` count as p2pmods's only in a directory that it once had to itself."""

from pathlib import Path

import pytest

from p2pmods.cli.installer.data_removal import UsedDirectory
from p2pmods.store.datadir.identity_file import load_or_create
from tests.disks import as_ordinary_user

__all__ = ["as_ordinary_user"]
pytestmark = pytest.mark.posix("permission bits")


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """A directory that a node has had to itself, and to which the user has added a file."""
    path = tmp_path / "data"
    path.mkdir(mode=0o700)
    load_or_create(path, bytes(32))
    (path / ".gitignore").write_text("*\n")
    (path / "modules").mkdir()
    (path / "modules" / "main.tf").touch()
    (path / "notes.txt").touch()
    return path


def names_after_deletion(data: Path) -> set[str]:
    directory = UsedDirectory.at(data)
    assert directory is not None
    directory.delete(keep="")
    return {path.name for path in data.iterdir()}


def test_nodes_own_gitignore_shows_that_everything_but_the_added_files_is_its_own(data: Path) -> None:
    assert names_after_deletion(data) == {"notes.txt"}


@pytest.mark.parametrize(
    "difference", ["repository", "worktree", "home", "open to others", "other rules", "link", "no file"]
)
def test_only_secrets_are_deleted_if_the_user_may_have_written_the_gitignore(
    data: Path, monkeypatch: pytest.MonkeyPatch, difference: str
) -> None:
    gitignore = data / ".gitignore"
    match difference:
        case "repository":
            (data / ".git").mkdir()
        case "worktree":
            (data / ".git").write_text("gitdir: ../main/.git/worktrees/data\n")
        case "home":
            monkeypatch.setenv("HOME", str(data))
        case "open to others":
            data.chmod(0o755)
        case "other rules":
            gitignore.write_text("*\n!notes.txt\n")
        case "link":
            gitignore.symlink_to(gitignore.rename(data.parent / "ignore-all"))
        case "no file":
            gitignore.unlink()
    before = {path.name for path in data.iterdir()}
    assert names_after_deletion(data) == before - {"identity.key"}
    assert (data / "modules" / "main.tf").exists()


def test_secret_that_cannot_be_deleted_is_reported(as_ordinary_user: Path) -> None:
    load_or_create(as_ordinary_user, bytes(32))
    (as_ordinary_user / "notes.txt").touch()
    as_ordinary_user.chmod(0o500)
    with pytest.raises(PermissionError, match=r"identity\.key"):
        names_after_deletion(as_ordinary_user)


def test_read_only_directories_of_the_node_are_deleted(as_ordinary_user: Path) -> None:
    load_or_create(as_ordinary_user, bytes(32))
    (as_ordinary_user / ".gitignore").write_text("*\n")
    (as_ordinary_user / "notes.txt").touch()
    unpacked = as_ordinary_user / "tmp" / "module"
    unpacked.mkdir(parents=True)
    (unpacked / "go.mod").touch()
    unpacked.chmod(0o500)  # as `go` leaves it
    assert names_after_deletion(as_ordinary_user) == {"notes.txt"}
