"""The keys under which the responses to version lists and queries are saved, and their names in reports."""

from __future__ import annotations

from typing import Final

LIST: Final = "list"
LATEST: Final = "@latest"


def key_of(query: str) -> str:
    """Return the key of a branch, tag or commit hash. A branch named `list` gets a prefix."""
    return f"?{query}" if query in (LIST, LATEST) else query


def query_of(query_key: str) -> str:
    """Return the query as the user wrote it."""
    return query_key.lstrip("@?")


def list_name(path: str) -> str:
    """Return the name of a module's version list in failures and reports."""
    return f"{path}/@v/list"


def query_name(path: str, query: str | None) -> str:
    """Return the name of a query in failures and reports. None stands for `@latest`."""
    return f"{path}@{query or 'latest'}"


def request_name(path: str, query_key: str) -> str:
    """Return the `list_name` or the `query_name`."""
    return list_name(path) if query_key == LIST else query_name(path, query_of(query_key))
