"""The line that points a guest's `go` command at a share until the terminal is closed."""

from __future__ import annotations


def posix_line(url: str) -> str:
    """Return the line for bash, zsh and fish."""
    return (
        f'export GOPROXY="{url}|$(go env GOPROXY)" GONOPROXY="$(go env GONOSUMDB)" '
        'GOBIN="$(go env GOPATH)/bin" GOPATH="$HOME/go-class"'
    )
