"""The client of a bucket. It runs `obstore`'s blocking calls in worker threads, each call with a deadline."""

from __future__ import annotations

import os
import re
import ssl
import tempfile
import threading
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from http import HTTPStatus
from typing import IO, TYPE_CHECKING, Any, Final, TypeVar

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.errors import NotFound, Refused, SourceError, Unavailable, UserError, printable
from p2pmods.base.system.onefile import standalone_binary
from p2pmods.base.util.listeners import Listeners
from p2pmods.features.buckets.layout import ALIASES_KEY, alias_key
from p2pmods.features.buckets.limits import BucketLimits
from p2pmods.features.buckets.proxy_variables import proxy_overrides
from p2pmods.features.buckets.tls_relay import TlsRelay
from p2pmods.features.buckets.web_login import WebLogin, WebLoginRejected
from p2pmods.sources.upstream.limits import MAX_ZIP
from p2pmods.sources.upstream.net.tls import cert_locations, client_context
from p2pmods.sources.upstream.sink import NULL_LISTENER, BytesSink

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence

    from obstore import ObjectMeta
    from obstore.store import ClientConfig, ObjectStore, RetryConfig

    from p2pmods.sources.upstream.proxy.web_proxy_logins import WebProxyLogins
    from p2pmods.sources.upstream.sink import Sink, TransferListener

BUCKET: Final = "bucket"  # the bucket's name as a source, in errors and reports
DEFAULT_LIMITS: Final = BucketLimits()

_MIN_PROGRESS: Final = 4 << 10  # bytes of a download that must arrive within its timeout
# A worker thread returns what has arrived once it has this many bytes, or has read for this many seconds.
_BATCH_SIZE: Final = 256 << 10
_BATCH_TIME: Final = 0.05
_WRITE_UNIT: Final = 1 << 20  # bytes of an upload for each `write_timeout`
_PARALLEL_PARTS: Final = 2
_PART_SIZE: Final = 5 << 20  # the smallest part of a multipart upload that S3 accepts
_PAGE_SIZE: Final = 1000
_S3_ENDPOINT: Final = "AWS_ENDPOINT_URL_S3"
_ENDPOINT_VARIABLES: Final = {
    "s3": (_S3_ENDPOINT, "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
    "gs": ("GOOGLE_BASE_URL",),
    "az": ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"),
}
_STATUS: Final = re.compile(r"status code: (\d{3})")
_ERROR_CODE: Final = re.compile(r"<Code>(\w{1,60})</Code>", re.ASCII)
_OS_ERROR: Final = re.compile(r'Os \{\s+code: -?\d+,\s+kind: \w+,\s+message: "([^"]+)"')
_MISSING_BUCKET_CODES: Final = ("NoSuchBucket", "ContainerNotFound")
_EXPIRED_TOKEN_CODES: Final = ("ExpiredToken", "InvalidToken", "TokenRefreshRequired")  # S3 sends them with a 400.
_PROXY_REJECTION: Final = "ProxyAuthRequired"  # the cause of an error after a 407 for CONNECT
_NETWORK_CAUSES: Final = {
    "TimedOut": "timed out",
    "dns error": "cannot resolve the host name",
    "IncompleteBody": "the response was cut short",
    "IncompleteMessage": "the server closed the connection",
}

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class ObjectInfo:
    """An object in a listing. `key` is relative to the bucket's URL, and `size` is in bytes."""

    key: str
    size: int


class TooLarge(Unavailable):
    """An object is larger than any valid file of its kind."""


class InvalidKey(Unavailable):
    """`obstore` has ended a listing at a key such as `a//b` or `a/../b`, which it cannot skip."""


class KeyWithheld(Unavailable):
    """A request was not sent, because the bucket must not see its key. The bucket has not failed."""


class _NeedsRelay(Unavailable):
    """`obstore` has rejected the server's certificate or a SOCKS proxy, either of which the node may accept."""


class NoPermission(Refused):
    """The credentials are valid, but do not allow this request."""


class Bucket:
    """Reads and writes the objects under `url`. The cloud's usual environment variables supply the credentials.

    Creating it sends no request. It raises UserError if `obstore` is not installed or the endpoint is not a URL. The
    directory of a `file://` URL is created by the first write, or with `may_create` by the first request.

    Methods raise NotFound for a missing object, Refused if the credentials are wrong or lack a permission, and
    Unavailable for any other failure. The errors contain no secrets.

    `may_send` is asked about the key of each request, in the worker thread that is about to send it. With
    `web_logins`, background work stops sending a password that the web proxy has rejected.
    """

    def __init__(
        self,
        url: str,
        limits: BucketLimits = DEFAULT_LIMITS,
        *,
        may_send: Callable[[str], bool],
        may_create: bool = False,
        web_logins: WebProxyLogins | None = None,
    ) -> None:
        try:
            from obstore.store import from_url
        except ImportError as error:
            what = "it" if standalone_binary() is None else "p2pmods, instead of the standalone binary,"
            raise UserError(
                f"cannot use the bucket {printable(url)}: the obstore package is not installed\n"
                f"hint: install {what} with `pip install 'p2pmods[bucket]'`"
            ) from error
        _trim_credentials()
        self.url = url
        self.limits = limits
        # Called with the key of an object that failed verification, so that a writer can replace it.
        self.on_damaged: Listeners[[str]] = Listeners()
        self._from_url: Callable[..., ObjectStore] = from_url
        self._may_send = may_send
        self._may_create = may_create
        self._endpoint = _endpoint(url)
        self._relay = TlsRelay(self._endpoint)
        self._web_login = WebLogin(BUCKET, url, self._endpoint, web_logins)
        self._has_aliases = url.startswith("s3:")
        self._lacks_aliases = self._has_aliases  # until `add_missing_aliases` has succeeded
        self._stores: dict[tuple[float, str, int], ObjectStore] = {}  # by upload timeout, proxy and retries
        self._stores_lock = threading.Lock()
        self._read_limiter = trio.CapacityLimiter(limits.max_reads)
        self._write_limiter = trio.CapacityLimiter(limits.max_writes)

    async def get(self, key: str, limit: int) -> bytes:
        """Return an object. Raises TooLarge if it has more than `limit` bytes."""
        sink = BytesSink()
        await self.download(key, sink, limit)
        return sink.getvalue()

    async def download(
        self, key: str, sink: Sink, limit: int, listener: TransferListener = NULL_LISTENER, *, timeout: float = 0.0
    ) -> None:
        """Write an object to `sink` as it arrives. Raises TooLarge if it has more than `limit` bytes.

        `timeout`, if given, replaces `read_timeout` as the longest time without progress.
        """

        def start(store: ObjectStore) -> tuple[int, Iterator[bytes], bytes]:
            response = store.get(key)
            size, chunks = response.meta["size"], response.stream(_MIN_PROGRESS)
            return size, chunks, _next_batch(chunks) if size <= limit else b""

        size, chunks, chunk = await self._read(key, start, timeout)
        if size > limit:
            raise TooLarge(BUCKET, f"{printable(key)} has {size} bytes, which exceeds the limit of {limit}")
        listener.on_response(size)
        received = len(chunk)
        while chunk and received < size:
            sink.write(chunk)
            chunk = await self._call(None, lambda _: _next_batch(chunks), timeout or self.limits.read_timeout)
            received += len(chunk)
        if received != size:
            raise Unavailable(BUCKET, f"received {received} of the {size} bytes of {printable(key)}")
        sink.write(chunk)

    async def head(self, key: str) -> int | None:
        """Return an object's size in bytes, or None if it does not exist."""
        return await self._size(key, reveals=key)

    async def _size(self, key: str, *, reveals: str | None) -> int | None:
        try:
            return await self._read(reveals, lambda store: store.head(key)["size"])
        except NotFound:
            return None

    async def pages(self, prefix: str = "", *, timeout: float = 0.0) -> AsyncIterator[list[ObjectInfo]]:
        """Yield the objects under `prefix`, which is a whole number of path elements, in pages and in any order."""
        start = partial(_start_listing, prefix)
        stream, page = await self._read(prefix, start, timeout)
        while page:
            yield [ObjectInfo(found["path"], found["size"]) for found in page]
            page = await self._call(prefix, lambda _: next(stream, ()), timeout or self.limits.read_timeout)

    async def put(self, key: str, content: bytes | IO[bytes], size: int = 0) -> None:
        """Create or replace an object atomically. `content` may be a file of `size` bytes, which is sent in parts."""
        for name in self._names(key):
            await self._write(key, partial(_put, name, content), size)

    async def delete(self, key: str) -> None:
        """Delete an object. Some stores raise NotFound if it does not exist."""
        for name in self._names(key):
            await self._write(key, partial(lambda name, store: store.delete(name), name))

    async def add_missing_aliases(self) -> None:
        """Copy the objects that an older release wrote without an alias. This lists the bucket once in its life."""
        if self._lacks_aliases and await self.head(ALIASES_KEY) is None:
            async for page in self.pages():
                for found in page:
                    if "+" in found.key and found.size <= MAX_ZIP:
                        await self._add_alias(found)
            await self.put(ALIASES_KEY, b"")
        self._lacks_aliases = False

    async def _add_alias(self, found: ObjectInfo) -> None:
        if await self._size(alias_key(found.key), reveals=None) is None:
            with suppress(NotFound):  # It has been deleted since.
                await self._write(None, partial(_copy_to_alias, found.key), found.size)

    def _names(self, key: str) -> list[str]:
        """Return the keys of an object's copies. The alias is first, so that an interrupted change is repeated."""
        return [alias_key(key), key] if self._has_aliases and "+" in key else [key]

    async def _read(self, reveals: str | None, call: Callable[[ObjectStore], T], timeout: float = 0.0) -> T:
        async with self._web_login.turn():
            return await self._call(reveals, call, timeout or self.limits.read_timeout)

    async def _write(self, reveals: str | None, call: Callable[[ObjectStore], object], size: int = 0) -> None:
        units, timeout = 1 + size // _WRITE_UNIT, self.limits.write_timeout
        request_units = 1 if units == 1 else _PARALLEL_PARTS * _PART_SIZE // _WRITE_UNIT
        async with self._web_login.turn():
            await self._call(reveals, call, timeout * units, upload_timeout=timeout * request_units)

    async def _call(
        self, reveals: str | None, call: Callable[[ObjectStore], T], timeout: float, *, upload_timeout: float = 0.0
    ) -> T:
        """Run `call`, which sends the key `reveals`. That is None if the bucket itself has supplied the object."""
        retries = self.limits.retries if self._web_login.allows_retries else 0
        rejected_logins = self._relay.rejected_logins

        def check_relay_login() -> None:
            if self._relay.rejected_logins > rejected_logins:
                raise WebLoginRejected(BUCKET) from None

        def run() -> T:
            if reveals is not None and not self._may_send(reveals):
                raise KeyWithheld(BUCKET, "not used for private modules, or on behalf of guests")
            try:
                return call(self._store(upload_timeout, retries))
            except BaseException as error:  # A panic in Rust is not an Exception.
                check_relay_login()
                raise _translate(error) from None

        limiter = self._write_limiter if upload_timeout else self._read_limiter
        with lag_tolerant_timeout(timeout):
            try:
                return await trio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=limiter)
            except _NeedsRelay:
                if not self._endpoint.startswith("https:") or not await self._relay.start():
                    check_relay_login()
                    raise
            return await trio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=limiter)
        raise Unavailable(BUCKET, f"no response within {timeout:g} s")

    def _store(self, upload_timeout: float, retries: int) -> ObjectStore:
        """Return the store for uploads, or for reads if `upload_timeout` is 0. Its first use loads the certificates.

        The two differ because the stall timeout would also count the time that an upload takes to send.
        """
        with self._stores_lock:
            key = upload_timeout, self._relay.proxy_url, retries
            if key not in self._stores:
                # This variable would override the relay's endpoint, and `obstore` has no option that matches it.
                overrides = {_S3_ENDPOINT: None} if key[1] else proxy_overrides(os.environ, self._endpoint)
                options = self._options(*key)
                with _environment(overrides):
                    self._stores[key] = self._from_url(self.url, **options)
            return self._stores[key]

    def _options(self, upload_timeout: float, relay_url: str, retries: int) -> dict[str, Any]:
        if self.url.startswith("file:"):
            return {"mkdir": bool(upload_timeout) or self._may_create}
        limits, config = self.limits, {}
        client: ClientConfig = {"connect_timeout": timedelta(seconds=limits.connect_timeout)}
        if upload_timeout:
            client["timeout"] = timedelta(seconds=upload_timeout)
        else:
            client["timeout"] = timedelta(days=1)  # Each chunk has its own deadline.
            client["read_timeout"] = timedelta(seconds=limits.stall_timeout)
        if relay_url:
            client["proxy_url"] = relay_url
            config = {"base_url" if self.url.startswith("gs:") else "endpoint": self._relay.plain_endpoint}
        elif any(cert_locations(os.environ)):  # `obstore` ignores them on macOS and Windows.
            roots = client_context(os.environ, []).get_ca_certs(binary_form=True)
            client["root_certificate"] = "".join(map(ssl.DER_cert_to_PEM_cert, roots))
        if relay_url or self._endpoint.startswith("http://"):
            client["allow_http"] = True
        retry: RetryConfig = {"max_retries": retries, "retry_timeout": timedelta(seconds=limits.stall_timeout)}
        return {"client_options": client, "retry_config": retry, **config}


@contextmanager
def _environment(overrides: Mapping[str, str | None]) -> Iterator[None]:
    """Change environment variables during the block. None removes one."""

    def apply(values: Mapping[str, str | None]) -> None:
        for name, value in values.items():
            if value is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = value

    earlier = {name: os.environ.get(name) for name in overrides}
    apply(overrides)
    try:
        yield
    finally:
        apply(earlier)


def _start_listing(prefix: str, store: ObjectStore) -> tuple[Iterator[Sequence[ObjectMeta]], Sequence[ObjectMeta]]:
    """Return the pages of a listing after the first, and the first."""
    pages = store.list(prefix or None, chunk_size=_PAGE_SIZE)
    return pages, next(pages, ())


def _next_batch(chunks: Iterator[bytes]) -> bytes:
    """Return the next bytes of a download, or none at its end. Blocks for one chunk longer than _BATCH_TIME."""
    batch, deadline = bytearray(), time.monotonic() + _BATCH_TIME
    for chunk in chunks:
        batch += chunk
        if len(batch) >= _BATCH_SIZE or time.monotonic() >= deadline:
            break
    return bytes(batch)


def _trim_credentials() -> None:
    """Remove the final newline that a mounted secret often has. `obstore` reads these variables by itself."""
    for name, value in list(os.environ.items()):
        if name.startswith(("AWS_", "AZURE_", "GOOGLE_")) and value.endswith("\n"):
            os.environ[name] = value.rstrip("\r\n")


def _put(key: str, content: bytes | IO[bytes], store: ObjectStore) -> None:
    if not isinstance(content, bytes):
        content.seek(0)
    store.put(key, content, chunk_size=_PART_SIZE, max_concurrency=_PARALLEL_PARTS)


def _copy_to_alias(key: str, store: ObjectStore) -> None:
    with tempfile.TemporaryFile() as file:  # Not every S3-compatible server can copy an object itself.
        file.writelines(store.get(key).stream(_BATCH_SIZE))
        _put(alias_key(key), file, store)


def _endpoint(url: str) -> str:
    """Return the endpoint that the environment sets for the cloud of `url`, or "". Raises UserError."""
    for name in _ENDPOINT_VARIABLES.get(url.partition(":")[0], ()):
        if (endpoint := os.environ.get(name)) is not None:
            if not re.fullmatch(r"https?://[!-~]+", endpoint):
                raise UserError(
                    f"cannot use the bucket {printable(url)}: {name} is not an http:// or https:// URL\n"
                    f"hint: set it to a URL such as https://s3.example.com:9000, or unset it"
                )
            return endpoint
    return ""


def _translate(error: BaseException) -> SourceError:
    """Turn an error of `obstore` into one short line.

    The original has many lines, and quotes the URL and the response body, either of which may contain credentials.
    So of a response, only the status and the error code are kept.
    """
    text = str(error)
    summary = text.partition("\n")[0]
    status, code = _STATUS.search(summary), _ERROR_CODE.search(text)
    if code and code[1] in _MISSING_BUCKET_CODES:
        return Unavailable(BUCKET, "the bucket does not exist", advice="create it, or correct the `bucket` setting")
    if isinstance(error, FileNotFoundError):
        return NotFound(BUCKET, "not found")
    if _PROXY_REJECTION in text or (status and int(status[1]) == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED):
        return WebLoginRejected(BUCKET)
    if status:
        reason = f"HTTP {status[1]}{f' ({code[1]})' if code else ''}"
        if code and code[1] == "AccessDenied":
            advice = "allow the credentials to list the bucket and to access its objects"
            return NoPermission(BUCKET, f"access denied: {reason}", advice=advice)
        is_expired = code is not None and code[1] in _EXPIRED_TOKEN_CODES
        if is_expired or int(status[1]) in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            return Refused(BUCKET, f"access denied: {reason}", advice="check the credentials and their permissions")
        return Unavailable(BUCKET, reason)
    if not isinstance(error, Exception):
        return Unavailable(BUCKET, "invalid endpoint or credentials", advice="check them for stray whitespace")
    if "InvalidCertificate" in text:
        advice = "check the endpoint, or set SSL_CERT_FILE to a file with the certificate of the server or its CA"
        return _NeedsRelay(BUCKET, "the server's certificate is invalid or not trusted", advice=advice)
    if "unsupported scheme socks" in text:
        advice = "check the proxy and set the cloud's endpoint variable to an https:// URL, or add it to NO_PROXY"
        return _NeedsRelay(BUCKET, "cannot connect through the SOCKS proxy", advice=advice)
    os_error = _OS_ERROR.search(text)
    cause = os_error[1] if os_error else next((said for mark, said in _NETWORK_CAUSES.items() if mark in text), "")
    cause = cause or re.sub(r"\S+://\S+", "URL", summary)
    reason = printable(cause[:1].lower() + cause[1:])
    if "TokenRequest" in text or "/latest/api/token" in summary:
        return Unavailable(BUCKET, f"cannot get credentials: {reason}", advice="set the cloud's credential variables")
    return (InvalidKey if "invalid path" in summary.lower() else Unavailable)(BUCKET, reason)
