"""Watch what the nodes of a `World` send, and record each private path that reaches a forbidden recipient.

The oracle shares no code with `Privacy` or the clients' checks. It searches the outgoing bytes for the patterns in a
node's settings, its environment and its teams. A test of patterns that come and go, such as those of one command,
must inspect the traffic itself.
"""

from __future__ import annotations

import re
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from fnmatch import fnmatchcase
from functools import partial

import msgpack

from p2pmods.config.team_paths import SharedPaths
from p2pmods.mesh.links.connection import Link
from p2pmods.sources.bucket.client import Bucket
from p2pmods.sources.upstream.proxy.http1 import UpstreamConnection

MODULE = re.compile(r"[a-z0-9-]+(?:\.[a-z0-9-]+)+(?:/[\w.~-]+)+(?=/?@|$)")
HARMLESS = ("p2pmods.invalid/control", "golang.org/toolchain")

_sender: ContextVar[Secrets | None] = ContextVar("sender", default=None)


class Secrets:
    """The patterns that one node must keep from each recipient."""

    def __init__(self, settings, environ):
        def read(key, variable, default=""):
            value = settings.get(key)
            if value is None and settings.get("private") is None:
                value = environ.get(variable) or None
            return default if value is None else value

        self.private = read("private", "GOPRIVATE")
        self.no_proxy = read("no_proxy", "GONOPROXY", self.private)
        self.no_sumdb = read("no_sumdb", "GONOSUMDB", self.private)
        self.explicit = settings.get("private") or ""
        self.has_private_bucket = bool(settings.get("bucket_private"))
        self.team_patterns = ""
        self.heard = set()  # the (swarm, path) of peers' requests, which a director forwards

    def is_hidden(self, path, recipient):
        is_private = matches(f"{self.private},{self.no_proxy},{self.no_sumdb},{self.team_patterns}", path)
        return {
            "a proxy": matches(self.no_proxy, path),
            "the checksum database": matches(self.no_sumdb, path),
            "the bucket": is_private and not self.has_private_bucket,
            "the public swarm": is_private,
            "a team": matches(self.explicit, path) or (is_private and not matches(self.team_patterns, path)),
        }[recipient]

    def __bool__(self):
        return any((self.private, self.no_proxy, self.no_sumdb, self.team_patterns))


def matches(patterns, path):
    elements = path.split("/")
    globs = (pattern.split("/") for pattern in patterns.split(",") if pattern)
    return any(len(glob) <= len(elements) and all(map(fnmatchcase, elements, glob)) for glob in globs)


def paths_in_url(url):
    if "@" not in url:
        return []
    unescaped = re.sub(r"(?:!|%21)(.)", lambda found: found[1].upper(), url)
    return MODULE.findall(unescaped.rpartition("lookup/")[2].partition("@")[0] + "@")


def paths_in_message(value):
    """Yield the module paths in an encoded message, and in the messages inside it."""
    if isinstance(value, bytes):
        with suppress(ValueError, TypeError, msgpack.UnpackException):
            yield from paths_in_message(msgpack.unpackb(value))
    elif isinstance(value, list):
        for item in value:
            yield from paths_in_message(item)
    elif isinstance(value, str) and (found := MODULE.match(value)):
        yield found[0]


@contextmanager
def sending_as(secrets):
    """Attribute the traffic of this block, and of the tasks started in it, to a node that has `secrets`."""
    token = _sender.set(secrets)
    try:
        yield
    finally:
        _sender.reset(token)


class LeakWatch:
    """Taps the connections to proxies, the links to peers and the bucket's store, each below the client's check."""

    def __init__(self, monkeypatch):
        self.found = []
        self._tap_teams(monkeypatch)
        self._tap_http(monkeypatch)
        self._tap_links(monkeypatch)
        self._tap_bucket(monkeypatch)

    def assert_none(self):
        found, self.found = self.found, []
        assert not found, f"private paths have leaked: {sorted(set(found))}"

    def _inspect(self, secrets, paths, recipient):
        for path in paths:
            if path not in HARMLESS and secrets.is_hidden(path, recipient):
                self.found.append(f"{path} to {recipient}")

    def _tap_teams(self, monkeypatch):
        from_config = SharedPaths.from_config

        def record(*arguments, **options):
            shared = from_config(*arguments, **options)
            if (secrets := _sender.get()) is not None:
                secrets.team_patterns = ",".join(team.patterns.text for team in shared.swarms)
            return shared

        monkeypatch.setattr(SharedPaths, "from_config", record)

    def _tap_http(self, monkeypatch):
        send_request = UpstreamConnection.send_request

        def send(connection, request):
            if secrets := _sender.get():
                url = request.split()[1].decode()
                recipient = "the checksum database" if "/lookup/" in url else "a proxy"
                self._inspect(secrets, paths_in_url(url), recipient)
            return send_request(connection, request)

        monkeypatch.setattr(UpstreamConnection, "send_request", send)

    def _tap_links(self, monkeypatch):
        run = Link.run

        def run_tapped(link):
            if (secrets := _sender.get()) is not None:
                recipient = "the public swarm" if link._owner._server_name is None else "a team"
                link.mux.request = partial(send, secrets, recipient, link.mux.request)
                link.mux.notify = partial(send, secrets, recipient, link.mux.notify)
                link._dispatcher._start_call = partial(receive, secrets, recipient, link._dispatcher._start_call)
            return run(link)

        def receive(secrets, swarm, start_call, request, data, nursery):
            if secrets:
                secrets.heard.update((swarm, path) for path in paths_in_message(data))
            start_call(request, data, nursery)

        def send(secrets, swarm, write, data, **options):
            if secrets:
                paths = (path for path in paths_in_message(data) if (swarm, path) not in secrets.heard)
                self._inspect(secrets, paths, swarm)
            return write(data, **options)

        monkeypatch.setattr(Link, "run", run_tapped)

    def _tap_bucket(self, monkeypatch):
        open_store = Bucket._store

        def open_tapped(bucket, upload_timeout):
            store, secrets = open_store(bucket, upload_timeout), _sender.get()
            if not secrets:
                return store
            return _TappedStore(store, lambda key: self._inspect(secrets, paths_in_url(key), "the bucket"))

        monkeypatch.setattr(Bucket, "_store", open_tapped)


class _TappedStore:
    def __init__(self, store, on_key):
        self._store = store
        self._on_key = on_key

    def __getattr__(self, name):
        def call(key, *arguments, **options):
            self._on_key(key or "")
            return getattr(self._store, name)(key, *arguments, **options)

        return call
