"""Builds the client of the node's bucket."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.bucket.client import Bucket

if TYPE_CHECKING:
    from p2pmods.node.build_core import NodeContext


def build_bucket(context: NodeContext) -> Bucket | None:
    """Build the client without contacting the bucket, or return None if there is no bucket. Raises UserError."""
    url = context.config.bucket
    return None if url is None else Bucket(url, context.limits.bucket)
