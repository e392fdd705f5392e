"""The settings and named tokens of a team server."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal

from p2pmods.config.state.tokens import Token, editing_tokens, hash_secret, new_secret
from p2pmods.go.gomod.module import ModuleVersion

if TYPE_CHECKING:
    from pathlib import Path

    from tests.world import World

API_TOKEN = "the-api-token"
SECRET = ModuleVersion("example.org/acme/secret", "v1.0.0")  # The upstream has it, and no pattern covers it.
CORP = ModuleVersion("corp.example/lib", "v1.0.0")
SERVER: dict[str, Any] = {"api_token": API_TOKEN, "private": "corp.example", "no_proxy": "none"}


def tokens_file(world: World) -> Path:
    (world.directory / "node").mkdir(exist_ok=True)
    return world.directory / "node" / "tokens.json"


def create(world: World, name: str, scope: Literal["public", "private"] = "public") -> str:
    secret = new_secret()
    with editing_tokens(tokens_file(world)) as tokens:
        tokens.append(Token(name, scope, 0, hash_secret(secret)))
    return secret


def bearer(secret: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {secret}"}
