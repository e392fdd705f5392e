"""The TLS context for upstreams, which trusts the same root certificates as the go command on this system."""

from __future__ import annotations

import os
import re
import ssl
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import truststore

from p2pmods.gocmd.env import go_release
from p2pmods.protocol.wire.tls import refuse_cuts
from p2pmods.system.files import reading

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

MAX_BUNDLE: Final = 16 << 20  # bytes read of one file; the usual system bundles have some 220 kB

_NAMED_EVERYWHERE: Final = (1, 27)  # the first Go that reads these variables on macOS and Windows too

# As crypto/x509 (root_linux.go, loadSystemRoots): the first file that can be read, and all directories
_SYSTEM_FILES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
_SYSTEM_DIRECTORIES: Final = ("/etc/ssl/certs", "/etc/pki/tls/certs")

# Python's defaults, and what crypto/tls also accepts from old servers: HMAC-SHA1, RSA keys of 1024 bits.
_CIPHERS: Final = "@SECLEVEL=1:ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:DHE+AES:!aNULL:!eNULL:!aDSS:!AESCCM"
_OP_LEGACY_SERVER_CONNECT: Final = 0x4  # accept servers without RFC 5746; in the ssl module from Python 3.12 on

_CERTIFICATE: Final = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----")


def client_context(environ: Mapping[str, str], alpn: Sequence[str]) -> ssl.SSLContext:
    """A context that verifies the server. Raises OSError when certificates exist and none can be read."""
    named = named_roots(environ)
    context: ssl.SSLContext
    if sys.platform in ("win32", "darwin") and not any(named):
        context = truststore.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.hostname_checks_common_name = False
        context.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN  # as in Go, each one is a trust anchor
        _trust(context, _read_roots(*named))
    refuse_cuts(context)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(_CIPHERS)
    context.options |= _OP_LEGACY_SERVER_CONNECT
    context.set_alpn_protocols(list(alpn))
    return context


def named_roots(environ: Mapping[str, str], platform: str = sys.platform) -> tuple[str, str]:
    """SSL_CERT_FILE and SSL_CERT_DIR, or nothing where the go command here looks at neither."""
    named = environ.get("SSL_CERT_FILE", ""), environ.get("SSL_CERT_DIR", "")
    if any(named) and platform in ("win32", "darwin") and go_release(environ) < _NAMED_EVERYWHERE:
        return "", ""
    return named


def _read_roots(file: str, directories: str) -> list[bytes]:
    """All certificates in PEM, without duplicates. Missing files are skipped."""
    found: dict[bytes, None] = {}
    failure: OSError | None = None
    for name in [file] if file else _SYSTEM_FILES:
        try:
            found.update(_read_certificates(Path(name)))
            break
        except FileNotFoundError:
            continue
        except OSError as error:
            failure = failure or error
    for name in directories.split(os.pathsep) if directories else _SYSTEM_DIRECTORIES:
        try:
            entries = sorted(path for path in Path(name).iterdir() if not _is_second_name(path))  # as in Go
        except FileNotFoundError:
            continue
        except OSError as error:
            failure = failure or error
            continue
        for entry in entries:
            try:
                found.update(_read_certificates(entry))
            except OSError:  # as in Go, unreadable files in a directory are ignored
                continue
    if failure is not None and not found:
        raise failure
    return list(found)


def _is_second_name(path: Path) -> bool:
    """Whether `path` is a link to another file of its directory: many directories have one for each certificate."""
    try:
        return path.is_symlink() and path.readlink().parent == Path()
    except OSError:
        return False


def _read_certificates(path: Path) -> dict[bytes, None]:
    if path.exists() and not path.is_file():  # opening a pipe would block
        raise IsADirectoryError(f"{path} is not a regular file")
    with reading(path) as file:
        return dict.fromkeys(_CERTIFICATE.findall(file.read(MAX_BUNDLE)))


def _trust(context: ssl.SSLContext, roots: Sequence[bytes]) -> None:
    """Load all certificates at once; if one is invalid, load them one by one and skip it."""
    try:
        if roots:
            context.load_verify_locations(cadata=b"\n".join(roots).decode("latin-1"))
    except (ssl.SSLError, ValueError):
        if len(roots) > 1:
            for root in roots:
                _trust(context, [root])
