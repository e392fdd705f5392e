"""Pretend that a node downloads from Git with its user's login."""

from __future__ import annotations

import time

from p2pmods.store.trust.evidence import VCS_WITH_LOGIN, Source, SourceKind


def download_with_login(monkeypatch, client):
    """Make the node record that source for the files that it gets from the upstream."""
    source = Source(SourceKind.VCS, VCS_WITH_LOGIN, time.time())
    monkeypatch.setattr(client.node.upstream, "_source", lambda _step: source)
