"""A `Reloading` value follows its files, and recovers from a failed read."""

import errno
import itertools
import time
import weakref

import pytest

from p2pmods.base.errors import UserError
from p2pmods.base.system.file_watch import CHECK_INTERVAL, SLOW_RETRY_INTERVAL, Reloading


def test_creating_editing_and_deleting_a_file_are_each_loaded_once(tmp_path):
    file, now = tmp_path / "tokens.json", 0.0
    watched = Reloading([file], lambda: file.read_text() if file.exists() else "", clock=lambda: now)
    assert not watched.refresh()
    for text in ("a", "bb", ""):
        file.write_text(text) if text else file.unlink()
        assert not watched.refresh()
        now += CHECK_INTERVAL
        assert (watched.refresh(), watched.value) == (True, text)
        now += CHECK_INTERVAL
        assert not watched.refresh()


@pytest.mark.posix("symbolic links")
def test_swapping_a_linked_directory_is_a_change(tmp_path):
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "tls.crt").write_text(name)
        (tmp_path / f"{name}.link").symlink_to(name)
    file = tmp_path / "old.link" / "tls.crt"
    watched = Reloading([file], file.read_text)
    (tmp_path / "new.link").replace(tmp_path / "old.link")
    assert (watched.refresh(), watched.value) == (True, "new")


def loading(*outcomes):
    remaining = iter(outcomes)

    def load():
        if isinstance(outcome := next(remaining), Exception):
            raise outcome
        return outcome

    return load


@pytest.mark.parametrize("error", [OSError(errno.EMFILE, "too many open files"), UserError("cannot read")])
def test_a_failed_read_is_reported_once_and_retried_without_a_change(tmp_path, monkeypatch, error):
    monkeypatch.setattr(time, "thread_time", float)
    file, problems = tmp_path / "file", []
    watched = Reloading([file], loading("old", error, error, "new"), on_problem=problems.append, interval=0)
    file.touch()
    for _ in range(2):
        assert (watched.refresh(), watched.value, watched.problem) == (False, "old", str(error))
    assert (watched.refresh(), watched.value, watched.problem) == (True, "new", None)
    assert not watched.refresh()
    assert problems == [str(error)]


def test_the_first_failure_is_raised_unless_there_is_a_fallback():
    with pytest.raises(UserError):
        Reloading([], loading(UserError("damaged")))
    watched = Reloading([], loading(UserError("damaged")), fallback="")
    assert (watched.value, watched.problem) == ("", "damaged")


def test_a_mistake_in_a_large_file_is_not_parsed_at_every_check(monkeypatch):
    monkeypatch.setattr(time, "thread_time", itertools.count().__next__)
    now = 0.0
    watched = Reloading([], loading(UserError("damaged"), "new"), fallback="", clock=lambda: now)
    now += CHECK_INTERVAL
    assert not watched.refresh()
    now += SLOW_RETRY_INTERVAL
    assert watched.refresh()


def test_a_reload_frees_the_previous_value():
    watched = Reloading([], set)
    previous = weakref.ref(watched.value)
    watched.refresh(force=True)
    assert previous() is None
