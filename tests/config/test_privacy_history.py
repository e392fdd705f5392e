"""What `Privacy` concludes from earlier commands and from its saved files. Nothing here contacts a proxy."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from p2pmods.base.system.state_files import BrokenFile
from p2pmods.config import load_config
from p2pmods.config.privacy import privacy as privacy_module
from p2pmods.config.privacy.privacy import Privacy, current_decision
from p2pmods.config.privacy.saved_lists import read_saved_lists
from p2pmods.config.privacy.unchecked_paths import UncheckedPaths, read_saved_paths
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.values.private_lists import SUMDB_OFF_MARK, PrivateLists, lists_from_go_env
from p2pmods.config.values.proxy_order import UPSTREAM, ProxyOrder
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.goproxy import parse_goproxy

SECRET, OTHER = "corp.example/secret", "other.example/lib"
SAVED_PROXY, OWN_PROXY = "http://127.0.0.1:1", "http://127.0.0.1:2"


def open_privacy(data, *, is_running=False, flags=None, **options):
    environ = {"GOENV": str(data / "env"), "PATH": "", "P2PMODS_DATA": str(data), "GOPROXY": SAVED_PROXY}
    config = load_config(flags or {}, environ, lambda: {"GOPROXY": SAVED_PROXY})
    return Privacy(config, GoSettings(environ), listen=config.listen if is_running else None, **options)


def command(pattern, goproxy=SAVED_PROXY):
    """Return the lists of a command that downloads its private modules from `goproxy`."""
    return lists_from_go_env({"GOPRIVATE": pattern, "GONOPROXY": "none", "GOPROXY": goproxy})


@pytest.mark.parametrize("is_running", [True, False])
def test_only_a_running_node_logs_its_damaged_files(tmp_path, is_running):
    names = ["private.json", "unchecked.json", "doubtful.json", "cloned.json"]
    for name in names:
        (tmp_path / name).write_text("{")
    with capture_logs() as logs:
        open_privacy(tmp_path, is_running=is_running)
    logged = [name for name in names if any(name in entry["event"] for entry in logs)]
    assert logged == (names if is_running else [])


@pytest.mark.parametrize("is_sumdb_off", [True, False])
@pytest.mark.parametrize("has_own_proxy", [True, False])
def test_prefetch_inherits_gosumdb_and_goproxy_from_its_command(tmp_path, is_sumdb_off, has_own_proxy):
    privacy = open_privacy(tmp_path)
    order = ProxyOrder((*parse_goproxy(OWN_PROXY), UPSTREAM))
    lists = [SUMDB_OFF_MARK] * is_sumdb_off + [PrivateLists(order=order)] * has_own_proxy
    with privacy.serving(OTHER, lists), privacy.prefetching(SECRET):
        assert [step.url for step in privacy.route(SECRET).steps] == [OWN_PROXY] * has_own_proxy + [SAVED_PROXY]
        assert privacy.may_ask_sumdb(SECRET) == (not lists)
        assert current_decision().path == (SECRET if lists else OTHER)
    assert privacy.may_ask_sumdb(SECRET)


@pytest.mark.parametrize(
    ("proxies", "is_sent"),
    [
        ([SAVED_PROXY], True),
        ([OWN_PROXY], False),
        ([OWN_PROXY, SAVED_PROXY], True),
        ([SAVED_PROXY, OWN_PROXY], False),
        ([SAVED_PROXY, OWN_PROXY, SAVED_PROXY], True),
        ([OWN_PROXY, f"{OWN_PROXY}/other", SAVED_PROXY], True),
    ],
)
def test_last_command_that_hid_a_path_decides_whether_it_goes_upstream(tmp_path, proxies, is_sent):
    privacy = open_privacy(tmp_path)
    for proxy in proxies:
        privacy.remember([command("corp.example", proxy)])
    privacy.remember([command("unrelated.example")])
    route = privacy.route(SECRET)
    assert (route.uses_proxies, route.problem is None) == (is_sent, is_sent)
    assert privacy.may_ask_proxy(OTHER)
    privacy.record_request(SECRET)
    assert privacy.may_ask_proxy(SECRET)


def test_running_command_keeps_only_its_private_paths_from_another_proxy(tmp_path):
    privacy = open_privacy(tmp_path, sessions=lambda: [command("corp.example", OWN_PROXY)])
    assert (privacy.may_ask_proxy(SECRET), privacy.may_ask_proxy(OTHER)) == (False, True)
    with privacy.serving(SECRET, [command("corp.example")]):
        assert privacy.may_ask_proxy(SECRET)


def test_full_history_forgets_the_oldest_command(tmp_path, monkeypatch):
    monkeypatch.setattr(privacy_module, "MAX_REMEMBERED_LISTS", 3)
    privacy = open_privacy(tmp_path)
    privacy.remember([lists_from_go_env({"GOPRIVATE": "corp.example"})])
    privacy.remember([command("corp.example")])
    is_released = []
    for number in range(3):
        privacy.remember([command("unrelated.example", f"{OWN_PROXY}/{number}")])
        is_released.append(privacy.may_ask_proxy(SECRET))
    assert is_released == [True, True, False]


@pytest.mark.parametrize("is_firm", [True, False])
def test_withheld_path_is_exempt_for_a_command_a_pattern_or_a_verified_version(tmp_path, is_firm):
    verified = set()
    privacy = open_privacy(tmp_path, is_verified=verified.__contains__)
    (privacy.withhold_firmly if is_firm else privacy.withhold)({SECRET, OTHER})
    assert list(map(privacy.is_withheld, [SECRET, OTHER, "third.example/lib"])) == [True, True, False]
    with privacy.serving(SECRET, []):
        assert (privacy.is_withheld(SECRET), privacy.is_withheld(OTHER)) == (False, True)
    privacy.remember([command("corp.example")])
    verified.add(OTHER)
    assert (privacy.is_withheld(SECRET), privacy.is_withheld(OTHER)) == (False, False)


@pytest.mark.parametrize("is_firm", [True, False])
def test_assumption_releases_a_path_unless_it_is_firmly_withheld(tmp_path, is_firm):
    privacy = open_privacy(tmp_path)
    (privacy.withhold_firmly if is_firm else privacy.withhold)({SECRET})
    privacy.evidence.record_confirmed([SECRET])
    assert privacy.is_withheld(SECRET) == is_firm


def test_state_changes_when_a_path_that_a_broad_pattern_hid_is_verified(tmp_path):
    verified = {OTHER}
    privacy = open_privacy(tmp_path, is_verified=verified.__contains__)
    privacy.remember([lists_from_go_env({"GONOSUMDB": "*"})])
    state = privacy.state
    assert (privacy.may_ask_sumdb(SECRET), privacy.may_ask_sumdb(OTHER)) == (False, True)
    assert privacy.state == state
    verified.add(SECRET)
    assert privacy.may_ask_sumdb(SECRET)
    assert privacy.state != state


def test_no_path_is_revealed_beyond_the_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(privacy_module, "MAX_PUBLIC_PATHS", 2)
    privacy = open_privacy(tmp_path, is_verified=lambda _path: True)
    privacy.remember([lists_from_go_env({"GONOSUMDB": "*"})])
    paths = [f"{OTHER}{number}" for number in range(4)]
    assert list(map(privacy.may_ask_sumdb, paths)) == [True, True, False, False]
    assert len(privacy._not_exempt) <= 2


def test_requested_paths_are_hidden_again_beyond_the_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(privacy_module, "MAX_REQUESTED_PATHS", 2)
    privacy = open_privacy(tmp_path)
    privacy.remember([command("corp.example")])
    paths = [f"{SECRET}{number}" for number in range(3)]
    public = []
    for path in paths:
        privacy.record_request(path)
        public.append(list(filter(privacy.may_tell_peers, paths)))
    assert public == [paths[:1], paths[:2], paths[2:]]


def test_saved_lists_are_read_unless_they_are_damaged(tmp_path):
    assert read_saved_lists(tmp_path) == ()
    open_privacy(tmp_path).remember([command("corp.example")])
    assert [(lists.hides(SECRET), lists.hides(OTHER)) for lists in read_saved_lists(tmp_path)] == [(True, False)]
    (tmp_path / "private.json").write_text("{")
    with pytest.raises(BrokenFile, match=r"private\.json"):
        read_saved_lists(tmp_path)


def test_saved_paths_are_read_by_name_unless_they_are_damaged(tmp_path):
    assert read_saved_paths(tmp_path, DeclaredFile.UNCHECKED) == set()
    (tmp_path / "unchecked.json").write_text(f'["*", "{SECRET}"]')
    assert read_saved_paths(tmp_path, DeclaredFile.UNCHECKED) == {SECRET}
    (tmp_path / "unchecked.json").write_text("{")
    with pytest.raises(BrokenFile, match=r"unchecked\.json"):
        read_saved_paths(tmp_path, DeclaredFile.UNCHECKED)


@pytest.mark.parametrize(
    ("text", "matching"),
    [("[]", []), (f'["{SECRET}"]', [SECRET]), (f'["*", "{SECRET}"]', [SECRET, OTHER]), ("{", [SECRET, OTHER])],
)
def test_loaded_paths_get_a_new_version_with_each_change(tmp_path, text, matching):
    (tmp_path / "unchecked.json").write_text(text)
    paths = UncheckedPaths(tmp_path)
    assert list(filter(paths.matches, [SECRET, OTHER])) == matching
    paths.add([SECRET])
    versions = [paths.version]
    for change in paths.add, paths.release, paths.add:
        change([SECRET])
        versions.append(paths.version)
    assert versions[0] == versions[1] < versions[2] < versions[3]


@pytest.mark.parametrize(("path", "proxy"), [(SECRET, SAVED_PROXY), (OTHER, OWN_PROXY)])
def test_commands_own_proxy_gets_no_path_that_the_nodes_settings_send_upstream(tmp_path, path, proxy):
    privacy = open_privacy(tmp_path, flags={"private": "corp.example", "no_proxy": ""})
    steps = tuple(parse_goproxy(OWN_PROXY))
    with privacy.serving(path, [PrivateLists(order=ProxyOrder(steps, steps))]):
        route = privacy.route(path)
    assert (route.uses_proxies, [step.url for step in route.steps]) == (True, [proxy])
