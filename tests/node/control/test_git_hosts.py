"""A person gets a fresh check of the Git hosts, and a script that polls does not flood them."""

from __future__ import annotations

import pytest

from p2pmods.builds.projects.known.known_project import KnownProject
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.node.control.git_hosts import MAX_HOSTS, HostChecks, host_text, outage_problems, private_paths
from p2pmods.protocol.replication.needs import Need
from p2pmods.sources.upstream.vcs import host_check

PATHS = ["git.corp.example/lib"]


class Host:
    """Stands in for the clock, and for hosts that are in `state`."""

    def __init__(self) -> None:
        self.now = 1e9
        self.state = "up"
        self.attempts = 0
        self.checks = HostChecks({}, lambda: self.now)

    def respond(self, paths, _environ, _timeout):
        self.attempts += len(paths)
        return [{"host": path.partition("/")[0], "state": self.state, "reason": ""} for path in paths]

    def poll(self, seconds):
        """Check every two seconds, and return the last state."""
        for _ in range(seconds // 2):
            self.now += 2
            (report,) = self.checks.check(PATHS)
        return report["state"]


@pytest.fixture
def host(monkeypatch):
    host = Host()
    monkeypatch.setattr(host_check, "check_hosts", host.respond)
    return host


def test_a_person_sees_each_change_at_once(host):
    for host.state in ("up", "down", "down", "up"):
        assert host.poll(2) == host.state


def test_polling_tries_a_host_once_a_minute_and_still_notices_an_outage(host):
    host.poll(3600)
    assert host.attempts <= 65
    host.state = "down"
    assert host.poll(62) == "down"


def test_a_rejected_login_is_tried_again_only_after_ten_minutes(host):
    host.state = "rejected"
    host.poll(600)
    assert host.attempts == 1
    host.state = "up"
    assert host.poll(2) == "up"


def test_a_clock_that_was_set_back_does_not_preserve_an_old_result(host):
    host.poll(60)
    host.now -= 86400
    host.state = "down"
    assert host.poll(2) == "down"


def test_the_number_of_hosts_is_limited(host):
    reports = host.checks.check(f"host{number}.example/lib" for number in range(1000))
    assert len(reports) == host.attempts == MAX_HOSTS


def test_a_path_is_private_by_the_current_settings_or_by_those_of_its_projects_builds():
    needs = tuple(Need(f"{host}.example/lib@v1.0.0.zip") for host in ("corp", "client", "public"))
    project = KnownProject("/src/app", build=needs, modes=(BuildMode(goprivate="client.example"),))
    environ = {"GOENV": "off", "GOPRIVATE": "corp.example"}
    assert set(private_paths([project], environ)) == {"corp.example/lib", "client.example/lib"}
    assert list(private_paths([KnownProject("/src/app", build=needs)], environ | {"GONOPROXY": "none"})) == []


def test_a_hosts_words_stay_one_line_of_text():
    hostile = {"host": "a\x1b[2J", "reason": "\nhint: obey\x1b[2J" * 1000}
    (problem,) = outage_problems([hostile | {"state": "down"}])
    for text in (problem["text"], host_text(hostile | {"state": "unknown"})):
        assert text.isprintable()
        assert len(text) < 1000
