"""Use a node's HTTP API as a remote client does: connect with TLS, publish a zip and read a metric."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING

import httpx

from p2pmods.config.state.publish_token import ensure_publish_token
from tests.base.httpd.certificates import client_context

if TYPE_CHECKING:
    from tests.world import Client

UPLOAD_ROUTE = "/api/packages/acme/go/upload"


def metric(text: str, name: str) -> float:
    found = re.search(rf"^p2pmods_{name} (\S+)$", text, re.MULTILINE)
    assert found is not None, name
    return float(found[1])


def https(node: Client) -> httpx.AsyncClient:
    url = json.loads((node.node.config.data / "node.json").read_text())["https"]
    return httpx.AsyncClient(base_url=url, verify=client_context(), trust_env=False, timeout=30)


async def put(
    node: Client, data: bytes, *, token: str | None = None, query: str = "", path: str = ""
) -> httpx.Response:
    password = ensure_publish_token(node.node.config.data) if token is None else token
    return await node.http.put(f"{path}{UPLOAD_ROUTE}{query}", content=data, auth=("ann", password))
