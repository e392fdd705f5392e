"""The JSON output of `p2pmods token`."""

from __future__ import annotations

from typing import Literal, NotRequired, TypedDict


class TokenReport(TypedDict):
    """A named token. Only `token create` knows the secret, `token`."""

    name: str
    scope: Literal["public", "private"]
    created: int
    token: NotRequired[str]


class TokenListReport(TypedDict):
    """The output of `token list`."""

    file: str
    tokens: list[TokenReport]
