"""State that threads share stays correct when a second thread runs in the middle of a change."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager
from unittest.mock import Mock, patch

from p2pmods.base.concurrency.locked_bounded_dict import LockedBoundedDict
from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.review.path_review import PathReview
from p2pmods.go.gomod.module import ModuleVersion
from tests.store.opening import open_store

MODULE = ModuleVersion("example.org/widget", "v1.0.0")


@contextmanager
def interrupted(owner, name, rival):
    """Run `rival` in another thread just before the next call of a method. If a lock stops it, it ends later."""
    original, futures = getattr(owner, name), []

    def call(*args, **named):
        setattr(owner, name, original)
        futures.append(pool.submit(rival))
        wait(futures, timeout=0.1)
        return original(*args, **named)

    with patch.object(owner, name, call), ThreadPoolExecutor(1) as pool:
        yield
    futures[0].result()


def test_review_covers_a_project_that_is_visible_but_not_yet_committed(tmp_path):
    projects = Projects(tmp_path, time.time, ProjectLimits())
    review = PathReview(projects, Mock(), Mock(), Mock(), None)
    reviewed = []
    review._review_projects = lambda: reviewed.append(len(projects.all()))
    review.update()
    with interrupted(projects, "_commit", review.update):
        projects.use(str(tmp_path / "shop"), BuildSettings())
    assert reviewed == [0, 1]
    review.update()
    assert reviewed == [0, 1]


def test_slow_flush_does_not_revive_an_expired_verdict(tmp_path):
    def expire():
        store.verdicts.expire(MODULE)
        store.verdicts.flush()

    with closing(open_store(tmp_path / "data")) as store:
        store.verdicts.record(MODULE, "upstream")
        with interrupted(store.verdicts._database, "write", expire):
            store.verdicts.flush()
        assert not store.verdicts.is_fresh(MODULE, "upstream")


def test_verdict_that_expires_at_the_end_of_a_flush_stays_expired(tmp_path):
    class PatchableDict(dict):
        pass

    with closing(open_store(tmp_path / "data")) as store:
        verdicts = store.verdicts
        verdicts._unsaved = PatchableDict()
        verdicts.record(MODULE, "upstream")
        with interrupted(verdicts._unsaved, "pop", lambda: verdicts.expire(MODULE)):
            verdicts.flush()
        assert not verdicts.is_fresh(MODULE, "upstream")
        verdicts.record(MODULE, "upstream")
        verdicts.flush()
        assert verdicts.is_fresh(MODULE, "upstream")


def test_entry_may_be_discarded_while_it_is_assigned():
    entries = LockedBoundedDict(2)
    entries["kept"] = 1
    with interrupted(entries, "move_to_end", lambda: entries.discard("dropped")):
        entries["dropped"] = 2
    assert entries == {"kept": 1}
