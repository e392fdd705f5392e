"""Background work backs off from a bucket that denies access, and stops sending a rejected web proxy password."""

from __future__ import annotations

import base64
import ssl
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest
import trio
import trio.testing
import trustme

from p2pmods.base.concurrency.backoff import Backoff
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.concurrency.waiting_clients import client_waits
from p2pmods.base.errors import NotFound, Refused, SourceError
from p2pmods.features.buckets.client import Bucket, NoPermission
from p2pmods.features.buckets.layout import ID_KEY
from p2pmods.features.buckets.limits import DENIAL_BACKOFF, BucketLimits
from p2pmods.features.buckets.reader import BucketReader
from p2pmods.features.buckets.web_login import WebLoginRejected
from p2pmods.sources.upstream.net import login_history
from p2pmods.sources.upstream.net.login_guard import MAX_REJECTIONS, PAUSE_DURATION, LoginGuard
from p2pmods.sources.upstream.net.login_history import LoginHistory
from p2pmods.sources.upstream.net.web_proxy import WebProxies
from p2pmods.sources.upstream.proxy.pool import ConnectionPool
from tests.features.buckets.conftest import use_endpoint
from tests.features.buckets.fake_s3 import fake_s3
from tests.features.buckets.nodes import BRIEFLY, QUICK, download, uploads, wait_uploaded, writer
from tests.polling import wait_until
from tests.privacy import allow_all
from tests.sources.upstream.net.socks_server import CONNECTED, listening
from tests.sources.upstream.raw_server import pump
from tests.world import WIDGET

pytestmark = pytest.mark.slow

URL = "s3://modules"
LONG = Backoff(1000.0)


@pytest.fixture
def s3(monkeypatch):
    with fake_s3() as server:
        use_endpoint(monkeypatch, f"http://127.0.0.1:{server.server_port}")
        server.objects["key"] = b"content"
        yield server


@pytest.fixture
def clock():
    return trio.testing.MockClock(rate=1)


@pytest.mark.parametrize("denial", [(403, "InvalidAccessKeyId"), (403, "AccessDenied"), (400, "ExpiredToken")])
async def test_denied_background_reads_back_off_and_resume_but_commands_are_sent(s3, clock, denial):
    s3.denials["GET"] = denial
    limits = BucketLimits(probe_interval=Backoff(0.001, 0.001), denial_backoff=LONG)
    async with open_tasks() as tasks:
        reader = BucketReader(Bucket(URL, limits, may_send=allow_all), tasks)
        read = partial(reader.get, "key", 100, is_last_resort=True)
        for _ in range(20):
            with pytest.raises(SourceError, match="access denied"):
                await read()
            await wait_until(lambda: not reader._is_confirming)
        sent = len(s3.requests)
        assert sent <= 4
        with client_waits(), pytest.raises(Refused):
            await read()
        assert len(s3.requests) > sent

        s3.denials.clear()
        clock.jump(LONG.first)
        assert await read() == b"content"
        await wait_until(lambda: reader.problem is None)


async def test_denied_reads_of_missing_objects_hold_back_no_other_read(s3):
    s3.objects[ID_KEY], s3.missing = b"1", (403, b"<Code>AccessDenied</Code>")
    async with open_tasks() as tasks:
        reader = BucketReader(Bucket(URL, BucketLimits(denial_backoff=LONG), may_send=allow_all), tasks)
        for _ in range(4):
            with pytest.raises(NoPermission):
                await reader.get("missing", 100, is_last_resort=False)
            await wait_until(lambda: not reader._is_confirming)
        assert await reader.get("key", 100, is_last_resort=False) == b"content"


@pytest.mark.limits(bucket_uploads=replace(QUICK, denial_backoff=DENIAL_BACKOFF))
async def test_denied_uploads_back_off_and_stay_queued_while_reads_go_on(world, s3, monkeypatch):
    delays = []

    def delay(backoff, failures, original=Backoff.delay):
        if backoff is not DENIAL_BACKOFF:
            return original(backoff, failures)
        delays.append(original(backoff, failures))
        return BRIEFLY.first

    monkeypatch.setattr(Backoff, "delay", delay)
    world.publish(WIDGET)
    s3.denials["PUT"] = 403, "AccessDenied"
    async with writer(world, URL) as seed:
        await download(seed, WIDGET)
        await wait_until(lambda: DENIAL_BACKOFF.max_delay in delays)
        assert "access denied" in (await uploads(seed))["problem"]
        assert (await seed.status())["bucket"]["problem"] is None
        s3.denials.clear()
        await wait_uploaded(seed, WIDGET)


class WebProxy:
    """Tunnels to `port` for the user `ada`."""

    def __init__(self, port):
        self.port, self.password, self.rejected = port, b"new", 0

    async def serve(self, stream):
        request = bytes(await stream.receive_some())
        if request.startswith(b"\x05"):
            await stream.send_all(b"\x05\x02")
            is_valid = (await stream.receive_some())[6:] == self.password
            self.rejected += not is_valid
            await stream.send_all(b"\x01\0" if is_valid else b"\x01\x01")
            if not is_valid or not await stream.receive_some():
                return
            await stream.send_all(CONNECTED)
        elif base64.b64encode(b"ada:" + self.password) not in request:
            self.rejected += 1
            await stream.send_all(b"HTTP/1.1 407 No\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            return
        elif request.startswith(b"CONNECT"):
            await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
        async with await trio.open_tcp_stream("127.0.0.1", self.port) as server, trio.open_nursery() as tasks:
            if request.startswith(b"GET"):
                await server.send_all(request.replace(b"http://127.0.0.1:%d" % self.port, b"", 1))
            tasks.start_soon(pump, server, stream)
            await pump(stream, server)
            tasks.cancel_scope.cancel()


@pytest.mark.parametrize(("scheme", "has_tls"), [("http", False), ("http", True), ("socks5", True)])
@pytest.mark.parametrize("resumes_by", ["command", "next day"])
async def test_rejected_web_proxy_password_is_not_repeated(tmp_path, monkeypatch, scheme, has_tls, resumes_by):
    authority, tls, now = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), 1e9
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    monkeypatch.setattr(WebProxies, "_is_direct", lambda *_: False)  # Use the proxy even for loopback.
    monkeypatch.setattr(login_history, "HASH_ITERATIONS", 1)

    def start_node():
        pool = ConnectionPool({}, 0, LoginGuard(LoginHistory(tmp_path), lambda: now))
        return Bucket(URL, may_send=allow_all, web_logins=pool.logins)

    async def read_in_background():
        with pytest.raises(WebLoginRejected):
            await bucket.get("key", 100)

    with fake_s3(tls if has_tls else None) as s3:
        s3.objects["key"] = b"content"
        proxy = WebProxy(s3.server_port)
        async with listening(proxy.serve) as address:
            use_endpoint(monkeypatch, f"{'https' if has_tls else 'http'}://127.0.0.1:{s3.server_port}")
            monkeypatch.delenv("no_proxy", raising=False)
            monkeypatch.setenv("NO_PROXY", "other.example")
            monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
            monkeypatch.setenv("HTTPS_PROXY" if has_tls else "HTTP_PROXY", f"{scheme}://ada:old@{address}")
            for _ in range(2):
                bucket = start_node()
                async with trio.open_nursery() as nursery:
                    for _ in range(10):
                        nursery.start_soon(read_in_background)
                with pytest.raises(WebLoginRejected):
                    await anext(bucket.pages())
            assert proxy.rejected == MAX_REJECTIONS
            with client_waits(), suppress(WebLoginRejected):
                await bucket.get("key", 100)
            assert proxy.rejected == MAX_REJECTIONS + 1

            proxy.password = b"old"
            if resumes_by == "command":
                with client_waits(), pytest.raises(NotFound):
                    await bucket.get("missing", 100)
            else:
                now += PAUSE_DURATION
            assert await bucket.get("key", 100) == b"content"
