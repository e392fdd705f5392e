"""The health checks report a `private` setting that leaves out a path in GOPRIVATE."""

from __future__ import annotations

import pytest


@pytest.mark.parametrize(("private", "is_reported"), [("a.example", True), ("a.example,b.example", False)])
async def test_a_path_that_only_goprivate_lists_needs_attention(world, tmp_path, private, is_reported):
    (tmp_path / "env").write_text("GOPRIVATE=b.example\n")
    async with world.node(environ={"GOENV": str(tmp_path / "env")}, private=private) as client:
        attention = (await client.status())["verdict"]["attention"]
    assert any("omits b.example" in item["text"] for item in attention) == is_reported
