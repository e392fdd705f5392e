"""Which Git hosts are checked, and how their states are shown."""

from __future__ import annotations

from p2pmods.builds.projects.known.known_project import KnownProject
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.node.control.git_hosts import host_text, outage_problems, private_paths
from p2pmods.protocol.replication.needs import Need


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
