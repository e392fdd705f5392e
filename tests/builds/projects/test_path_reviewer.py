"""The facts that `PathReviewer` gathers from real projects and a real store."""

from __future__ import annotations

import json
import time
from contextlib import closing
from unittest.mock import Mock

import pytest

from p2pmods.builds.projects.known.registry import BuildSettings, Committed, Projects
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.mentions.file_text import mentions_in
from p2pmods.builds.projects.requirements.needs import needs_of
from p2pmods.builds.projects.review.reviewer import PathReviewer
from p2pmods.config import load_config
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.values.private_lists import PrivateLists, lists_from_go_env
from p2pmods.config.values.proxy_order import UPSTREAM, ProxyOrder
from p2pmods.go.gocmd.intent import Intent
from p2pmods.go.gocmd.project import find_go_files
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.goproxy import parse_goproxy
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.proxy.ingest.public_paths import PublicPaths
from p2pmods.store.trust.evidence import Source, SourceKind
from tests.builds.projects.samples import session_request, write_files
from tests.store.opening import open_store
from tests.store.samples import content_of, key, put, verified

SECRET = ModuleVersion("corp.example/secret", "v1.0.0")
SIBLING = ModuleVersion("corp.example/sibling", "v1.0.0")
OTHER = ModuleVersion("other.example/lib", "v1.0.0")
NOT_IN_SUMDB = lists_from_go_env({"GONOSUMDB": "corp.example"})


class Machine:
    """A reviewer with everything that it reads."""

    def __init__(self, home, store):
        environ = {"GOENV": str(home / "env"), "PATH": "", "P2PMODS_DATA": str(store.data)}
        self.shop, self.store = home / "shop", store
        self.privacy = Privacy(load_config({}, environ, lambda: None), GoSettings(environ))
        self.projects = Projects(store.data, time.time, ProjectLimits())
        self.public = PublicPaths(store, self.privacy)
        self.reviewer = PathReviewer(self.projects, self.privacy, self.public, store, None)

    def use(self, *modules, private=(), is_added=False):
        session_request(self.shop, *modules)
        project = find_go_files(self.shop, {"GOWORK": "off"}).read()
        described = str(self.shop), BuildSettings(private=private), needs_of(project)
        if is_added:
            self.projects.add(*described, is_local=False)
        else:
            self.projects.use(*described)
        return project

    def put(self, file, source):
        content = content_of(file)
        with self.store.temp() as temp:
            temp.write(content)
            temp.sync()
            self.store.commit(verified(file, content, source=Source(source, "source", 1000.0)), temp)

    def forbidden(self, *modules):
        self.privacy.remember([NOT_IN_SUMDB])
        self.reviewer.review_routes(module.path for module in modules)
        return [module for module in modules if self.reviewer.forbids_download(module.path)]


@pytest.fixture
def machine(tmp_path):
    with closing(open_store(tmp_path / "data")) as store:
        yield Machine(tmp_path, store)


@pytest.mark.parametrize(
    ("file", "source", "forbidden"),
    [
        (key("zip", SIBLING), SourceKind.UPSTREAM, []),
        (key("zip", SIBLING), SourceKind.VCS, [SECRET]),
        (key("zip", SIBLING), SourceKind.MODULE_CACHE, [SECRET]),
        (key("mod", SIBLING), SourceKind.UPSTREAM, [SECRET]),
        (key("zip", OTHER), SourceKind.UPSTREAM, [SECRET]),
    ],
)
def test_only_a_private_zip_from_the_upstream_shows_the_proxy(machine, file, source, forbidden):
    machine.use(SECRET, SIBLING, OTHER)
    machine.put(file, source)
    assert machine.forbidden(SECRET, OTHER) == forbidden


@pytest.mark.parametrize("evidence", ["none", "added", "own proxy"])
def test_user_or_goproxy_shows_the_proxy(machine, evidence):
    order = PrivateLists(order=ProxyOrder((*parse_goproxy("http://127.0.0.1:1"), UPSTREAM)))
    machine.use(SECRET, private=(order,) if evidence == "own proxy" else (), is_added=evidence == "added")
    assert machine.forbidden(SECRET) == ([SECRET] if evidence == "none" else [])


@pytest.mark.parametrize("action", ["none", "use", "download", "get", "add"])
def test_command_withholds_vendored_paths_until_the_user_runs_add_or_get(machine, action):
    write_files(machine.shop, {"vendor/modules.txt": ""})
    project = machine.use(OTHER, is_added=action == "add")
    if action == "none":
        machine.projects.remove(str(machine.shop))
    elif action in ("download", "get"):
        machine.projects.confirm(str(machine.shop), (), is_get=action == "get")
    machine.reviewer.record_command(project, (), Intent(), has_downloaded=False)
    assert machine.privacy.is_withheld(OTHER.path) == (action not in ("get", "add"))


@pytest.mark.parametrize("is_mentioned", [True, False])
@pytest.mark.parametrize("has_pattern", [True, False])
def test_download_confirms_a_project_unless_it_has_bypassed_the_makefile(machine, is_mentioned, has_pattern):
    related = ModuleVersion("example.com/lib", "v1.0.0")  # The project is called example.com/main.
    write_files(machine.shop, {"Makefile": "export GOPRIVATE=corp.example\n" * is_mentioned})
    private = (lists_from_go_env({"GOPRIVATE": OTHER.path}),) * has_pattern
    project = machine.use(SECRET, OTHER, related, private=private)
    machine.reviewer.record_command(project, private, Intent(), has_downloaded=True)
    has_bypassed = is_mentioned and not has_pattern
    assert machine.privacy.is_withheld(SECRET.path) == is_mentioned
    assert machine.privacy.is_withheld(related.path) == has_bypassed
    assert machine.projects.find(str(machine.shop)).is_confirmed != has_bypassed


@pytest.mark.parametrize("path", ["gitlab.com/partner/lib", "gopkg.in/partner/lib.v1"])
@pytest.mark.parametrize("is_cloned", [True, False])
def test_older_release_withholds_a_path_firmly_while_it_is_mentioned(machine, path, is_cloned):
    def restart_and_review(makefile):
        restarted = Machine(machine.shop.parent, machine.store)
        restarted.use(ModuleVersion(path, "v1.0.0"), OTHER, is_added=True)
        listed = restarted.projects.find(str(machine.shop)).listed
        restarted.projects.update_search(str(machine.shop), listed, mentions_in("Makefile", makefile))
        restarted.projects.update_commits(str(machine.shop), (), (), Committed())
        restarted.reviewer.update()
        return restarted.privacy

    def firm_for_older_release():
        files = (machine.store.data / name for name in ("cloned.json", "unchecked.json"))
        return {path, OTHER.path}.intersection(*(json.loads(file.read_text()) for file in files))

    privacy = restart_and_review("GOPRIVATE=gitlab.com,gopkg.in/partner")
    assert (privacy.is_withheld(path), privacy.is_firmly_withheld(path)) == (True, False)
    assert firm_for_older_release() == {path}
    if is_cloned:
        privacy.withhold_firmly({path})
    assert restart_and_review("").may_tell_peers(path) != is_cloned
    assert firm_for_older_release() == ({path} if is_cloned else set())


def test_evidence_is_stale_only_after_a_file_or_a_pattern_has_changed(machine):
    public = machine.public
    changes = lambda: public.on_rows_changed([key("mod", OTHER)]), lambda: machine.privacy.remember([NOT_IN_SUMDB])
    assert public.is_stale
    for change in changes:
        public.update()
        assert not public.is_stale
        change()
        assert public.is_stale


def test_go_mod_is_read_once_for_paths_that_it_does_not_mention(machine, monkeypatch):
    put(machine.store, key("mod"), proven=True)
    open_file = Mock(wraps=machine.store.open_file)
    monkeypatch.setattr(machine.store, "open_file", open_file)
    reads = []
    for module in SECRET, OTHER, SECRET, OTHER:
        assert machine.public.without_evidence({module.path}) == {module.path}
        reads.append(open_file.call_count)
    assert reads == [1, 2, 2, 2]
