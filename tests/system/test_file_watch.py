"""FileWatch reports each change to a file once."""

import pytest

from p2pmods.system.file_watch import CHECK_INTERVAL, FileWatch


def test_creating_editing_and_deleting_a_file_are_each_reported_once(tmp_path):
    file, now = tmp_path / "tokens.json", 0.0
    watch = FileWatch(file, clock=lambda: now)
    assert not watch.has_changed()
    for change in (lambda: file.write_text("a"), lambda: file.write_text("bb"), file.unlink):
        change()
        assert not watch.has_changed()
        now += CHECK_INTERVAL
        assert watch.has_changed()
        now += CHECK_INTERVAL
        assert not watch.has_changed()


@pytest.mark.posix("symbolic links")
def test_swapping_a_linked_directory_is_a_change(tmp_path):
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "tls.crt").write_text(name)
        (tmp_path / f"{name}.link").symlink_to(name)
    watch = FileWatch(tmp_path / "old.link" / "tls.crt")
    (tmp_path / "new.link").replace(tmp_path / "old.link")
    assert watch.has_changed()
