"""The value of the `bucket` setting."""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit

from p2pmods.config.values.values import parse_text

SCHEMES: Final = ("s3", "gs", "az", "file")


def parse_bucket_url(raw: object) -> str | None:
    """Return the URL without a trailing slash, or None for `off`. Raises ValueError."""
    if raw is False or raw == "off":
        return None
    url = urlsplit(text := parse_text(raw))
    if url.scheme not in SCHEMES:
        raise ValueError("unsupported scheme")
    if "@" in url.netloc or url.query or url.fragment:
        raise ValueError("credentials and options belong in the environment, not in the URL")
    if not (url.path.strip("/") if url.scheme == "file" else url.netloc):
        raise ValueError("missing directory" if url.scheme == "file" else "missing bucket name")
    return text.rstrip("/")
