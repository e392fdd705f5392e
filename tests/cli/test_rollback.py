"""Tests that a rollback restores files exactly, and finishes whatever happens."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import UserError
from p2pmods.cli.installer.rollback import MAX_FILE_SIZE, Rollback

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.posix("symbolic links")
def test_a_linked_file_is_restored_in_place_and_a_new_file_is_removed(tmp_path: Path) -> None:
    target, link, new = tmp_path / "dotfiles-env", tmp_path / "env", tmp_path / "new"
    target.write_bytes(b"B=1\r\nA=\xff")
    link.symlink_to(target)
    rollback = Rollback()
    rollback.keep_go_file(link, records=[])
    rollback.keep_file(new)
    link.write_text("A=2\n")
    new.touch()
    assert rollback.run() == []
    assert (link.is_symlink(), target.read_bytes(), new.exists()) == (True, b"B=1\r\nA=\xff", False)


def test_records_stay_if_the_file_that_they_describe_cannot_be_restored(tmp_path: Path) -> None:
    file, record, rollback = tmp_path / "env", tmp_path / "setup.json", Rollback()
    file.write_text("A=1\n")
    rollback.keep_go_file(file, records=[record])
    record.touch()
    file.unlink()
    file.mkdir()
    assert (len(rollback.run()), record.exists()) == (1, True)


def test_neither_a_failure_nor_a_second_ctrl_c_stops_the_rollback() -> None:
    def fail() -> None:
        raise UserError("it is stuck\nhint: wait")

    done, rollback, handler = list[str](), Rollback(), signal.getsignal(signal.SIGINT)
    rollback.add("undo the first step", lambda: done.append("first"))
    rollback.add("stop the node", fail)
    rollback.add("press Ctrl-C", lambda: signal.raise_signal(signal.SIGINT))
    rollback.add("undo the last step", lambda: done.append("last"))
    assert rollback.run() == ["failed to stop the node: it is stuck"]
    assert (done, signal.getsignal(signal.SIGINT)) == (["last", "first"], handler)


def test_a_file_that_is_too_large_to_restore_is_refused_before_it_is_changed(tmp_path: Path) -> None:
    (file := tmp_path / "env").write_bytes(bytes(MAX_FILE_SIZE + 1))
    with pytest.raises(OSError, match="too large"):
        Rollback().keep_file(file)
