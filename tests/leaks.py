"""Watch what the nodes in this process send, and record each private path that reaches a forbidden recipient.

The oracle shares no code with `Privacy` or the clients' checks. It searches the outgoing bytes for the patterns of a
node's settings, its environment, Go's env file, its teams and the commands that it has seen.
"""

from __future__ import annotations

import re
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgpack

from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.features.buckets.client import Bucket
from p2pmods.mesh.links.connection import Link
from p2pmods.mesh.links.pool import Links
from p2pmods.protocol.identity.swarm import PUBLIC
from p2pmods.protocol.wire.events import DataArrived, NoticeArrived, RequestArrived
from p2pmods.sources.upstream.proxy.http1 import UpstreamConnection

MODULE = re.compile(r"[a-z0-9-]+(?:\.[a-z0-9-]+)+(?:/[\w.~-]+)+(?=/?@|$)")
HARMLESS = ("p2pmods.invalid/control", "golang.org/toolchain")
WELL_KNOWN = ("github.com/spf13/cobra", "golang.org/x/text")  # A pattern that matches one of these is broad.

_sender: ContextVar[Secrets | None] = ContextVar("sender", default=None)


class Lists(NamedTuple):
    """The values of GOPRIVATE, GONOPROXY and GONOSUMDB."""

    private: str
    no_proxy: str
    no_sumdb: str

    @classmethod
    def of_command(cls, lists):
        """Leave out the broad patterns, which do not hide a module that the node knows to be public."""
        return cls(**{key: ",".join(filter(is_narrow, text.split(","))) for key, text in lists.to_json().items()})

    def is_private(self, path):
        return matches(",".join(self), path)


class Secrets:
    """The patterns that one node must keep from each recipient."""

    def __init__(self, settings, environ):
        self._settings = settings
        self._environ = environ
        self.teams = []  # the name and the patterns of each team that the node shares paths with
        self.commands = set()  # the Lists of the commands that the node has seen
        self.released = set()  # the paths that a command without their patterns has requested
        self.heard = set()  # the (swarm, path) of peers' requests, which a director forwards
        self.received = set()  # the (swarm, path) in peers' response bodies, such as a catalog that is passed on
        self.corporate = set()  # the (host, path) of allowed requests, which keep their proxy if GOPROXY changes

    def patterns(self):
        """Return all patterns, whichever recipient they concern."""
        texts = [self._team_patterns(), *self._own_lists(), *map(",".join, self.commands)]
        return set(filter(None, ",".join(texts).split(",")))

    def is_hidden(self, path, recipient, team=None):
        if not (hiding := self._lists_that_hide(path)):
            return False
        is_shared = matches(self._team_patterns(team), path)
        return {
            "a proxy": all(matches(lists.no_proxy, path) for lists in hiding),
            "the checksum database": all(matches(lists.no_sumdb, path) for lists in hiding),
            "the bucket": not self._settings.get("bucket_private"),
            "the public swarm": True,
            "a team": not is_shared or matches(self._settings.get("private") or "", path),
        }[recipient]

    def is_for_corporate_proxy(self, path):
        return self._own_lists().is_private(path) and not self.is_hidden(path, "a proxy")

    def _lists_that_hide(self, path):
        if (own := self._own_lists()).is_private(path):
            return [own]
        if matches(self._team_patterns(), path):
            return [Lists(path, self._settings.get("no_proxy", path), self._settings.get("no_sumdb", path))]
        return [lists for lists in self.commands if lists.is_private(path) and path not in self.released]

    def _team_patterns(self, team=None):
        return ",".join(patterns for name, patterns in self.teams if team in (None, name))

    def _own_lists(self):
        go = self._saved_go_settings() | {name: value for name, value in self._environ.items() if value}

        def read(key, variable, default=""):
            value = self._settings.get(key)
            if value is None and self._settings.get("private") is None:
                value = go.get(variable) or None
            return default if value is None else value

        private = read("private", "GOPRIVATE")
        no_proxy = read("no_proxy", "GONOPROXY", private)
        is_strict_mode = no_proxy == "p2pmods"
        return Lists(private, private if is_strict_mode else no_proxy, read("no_sumdb", "GONOSUMDB", private))

    def _saved_go_settings(self):
        with suppress(KeyError, OSError):
            lines = Path(self._environ["GOENV"]).read_text("utf-8", "replace").splitlines()
            return dict(line.split("=", 1) for line in lines if "=" in line)
        return {}


def is_narrow(pattern):
    return not any(matches(pattern, path) for path in WELL_KNOWN)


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


def paths_in_body(data, patterns):
    """Yield the paths in a part of a body that begin like one of `patterns`. A zip has its path in each file name."""
    for pattern in patterns:
        start = re.split(r"[*?[]", pattern)[0]
        if "." in start:
            found = re.findall(rb"(?<!require )(?<!\t)%s[\w./~-]*" % re.escape(start.encode()), data)
            yield from {path.decode() for path in found}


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
        self._tap_commands(monkeypatch)
        self._tap_http(monkeypatch)
        self._tap_links(monkeypatch)
        self._tap_bucket(monkeypatch)

    def assert_none(self):
        found, self.found = self.found, []
        assert not found, f"private paths have leaked: {sorted(set(found))}"

    def _inspect(self, secrets, paths, recipient, team=None):
        for path in paths:
            if path not in HARMLESS and secrets.is_hidden(path, recipient, team):
                self.found.append(f"{path} to {recipient}")

    def _tap_teams(self, monkeypatch):
        from_config = SharedPaths.from_config

        def record(*arguments, **options):
            shared = from_config(*arguments, **options)
            if secrets := _sender.get():
                secrets.teams = [(team.name, team.patterns.text) for team in shared.swarms]
            return shared

        monkeypatch.setattr(SharedPaths, "from_config", record)

    def _tap_commands(self, monkeypatch):
        remember, serving = Privacy.remember, Privacy.serving

        def record_command(privacy, client_lists):
            remember(privacy, client_lists)
            if secrets := _sender.get():
                secrets.commands = secrets.commands.union(map(Lists.of_command, client_lists))

        def record_request(privacy, path, client_lists, *arguments, **options):
            is_private = any(Lists.of_command(lists).is_private(path) for lists in client_lists or ())
            if (secrets := _sender.get()) and not is_private:
                secrets.released.add(path)
            return serving(privacy, path, client_lists, *arguments, **options)

        monkeypatch.setattr(Privacy, "remember", record_command)
        monkeypatch.setattr(Privacy, "serving", record_request)

    def _tap_http(self, monkeypatch):
        send_request = UpstreamConnection.send_request

        def send(connection, request):
            if secrets := _sender.get():
                url = request.split()[1].decode()
                if "/lookup/" in url:
                    self._inspect(secrets, paths_in_url(url), "the checksum database")
                else:
                    inspect_download(secrets, re.search(rb"(?im)^host: (.*)", request)[1], paths_in_url(url))
            return send_request(connection, request)

        def inspect_download(secrets, host, paths):
            secrets.corporate.update((host, path) for path in paths if secrets.is_for_corporate_proxy(path))
            self._inspect(secrets, (path for path in paths if (host, path) not in secrets.corporate), "a proxy")

        monkeypatch.setattr(UpstreamConnection, "send_request", send)

    def _tap_links(self, monkeypatch):
        create_pool, run = Links.__init__, Link.run

        def create_labeled_pool(pool, swarm, *arguments, **options):
            create_pool(pool, swarm, *arguments, **options)
            pool.watched_swarm = swarm

        def run_tapped(link):
            if secrets := _sender.get():
                _LinkTap(secrets, link._owner.watched_swarm, self._inspect).attach(link.mux)
            return run(link)

        monkeypatch.setattr(Links, "__init__", create_labeled_pool)
        monkeypatch.setattr(Link, "run", run_tapped)

    def _tap_bucket(self, monkeypatch):
        open_store = Bucket._store

        def open_tapped(bucket, upload_timeout, retries):
            store, secrets = open_store(bucket, upload_timeout, retries), _sender.get()
            if not secrets:
                return store
            return _TappedStore(store, lambda key: self._inspect(secrets, paths_in_url(key), "the bucket"))

        monkeypatch.setattr(Bucket, "_store", open_tapped)


class _LinkTap:
    def __init__(self, secrets, swarm, inspect):
        self._secrets = secrets
        self._swarm = swarm.name
        self._recipient = "the public swarm" if swarm == PUBLIC else "a team"
        self._inspect = inspect

    def attach(self, mux):
        for name in ("request", "notify", "respond", "respond_with_body"):
            setattr(mux, name, partial(self._send_message, getattr(mux, name)))
        mux.send = partial(self._send_body, mux.send)
        mux.receive_data = partial(self._receive, mux.receive_data)

    def _receive(self, receive_data, data, **options):
        secrets, events = self._secrets, receive_data(data, **options)
        for event in events:
            if isinstance(event, RequestArrived | NoticeArrived) and secrets.patterns():
                secrets.heard.update((self._swarm, path) for path in paths_in_message(event.message))
            elif isinstance(event, DataArrived):
                secrets.received.update((self._swarm, path) for path in paths_in_body(event.data, secrets.patterns()))
        return events

    def _send_message(self, write, *arguments, **options):
        if self._secrets.patterns():
            self._inspect_own(paths_in_message(list(arguments)), passed_on=self._secrets.heard)
        return write(*arguments, **options)

    def _send_body(self, write, request, data):
        self._inspect_own(paths_in_body(data, self._secrets.patterns()), passed_on=self._secrets.received)
        write(request, data)

    def _inspect_own(self, paths, passed_on):
        own = (path for path in paths if (self._swarm, path) not in passed_on)
        self._inspect(self._secrets, own, self._recipient, self._swarm)


class _TappedStore:
    def __init__(self, store, on_key):
        self._store = store
        self._on_key = on_key

    def __getattr__(self, name):
        def call(key, *arguments, **options):
            self._on_key(key or "")
            return getattr(self._store, name)(key, *arguments, **options)

        return call
