"""The instructions that `p2pmods share` shows to guests: an HTML page, without scripts, on setting GOPROXY."""

from __future__ import annotations

import platform
from html import escape
from typing import TYPE_CHECKING, Final

from p2pmods.base.httpd.message import Response

if TYPE_CHECKING:
    from collections.abc import Iterable

BINARY_PATH: Final = "p2pmods"  # the URL of the standalone binary, relative to the page
_HEADERS: Final = [
    ("Content-Type", "text/html; charset=utf-8"),
    ("Cache-Control", "no-store"),
    ("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'"),
]
_SHELLS: Final = (
    ("Linux and macOS (bash, zsh, fish)", "export {name}={value}"),
    ("Windows (PowerShell)", '$env:{name}="{value}"'),
    ("Windows (cmd)", "set {name}={value}"),
)
_FRESH_GOPATH_COMMANDS: Final = (
    ("Linux and macOS (bash, zsh, fish)", 'export GOPATH="$HOME/go-here"'),
    ("Windows (PowerShell)", '$env:GOPATH="$HOME\\go-here"'),
    ("Windows (cmd)", "set GOPATH=%USERPROFILE%\\go-here"),
)
_PAGE: Final = """<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>Go module proxy</title>
<style>:root{{color-scheme:light dark}}body{{font:1.1em/1.5 system-ui;max-width:46em;margin:2em auto;padding:0 1em}}
pre{{font-size:1.1em;padding:.6em;border:1px solid #8888;border-radius:.3em;overflow:auto;user-select:all}}</style>
<h1>Go modules on your LAN</h1>
<p>Someone on this network is sharing their cached Go modules. To use them, run the command for your shell, then use
<code>go</code> as usual in the same terminal.</p>
{lines}
<p>The setting lasts until you close the terminal.</p>
<p>This connection is not encrypted, so <code>go</code> has to verify each download. Go before 1.25.13 and 1.26.6
can be tricked into skipping that check. With those versions, use this page only on a network that you trust.</p>
<h2>If <code>go</code> fails with “initializing sumdb.Client” or “checking tree”</h2>
<p>Without internet access, <code>go</code> cannot reconcile its saved checksum database state with this proxy's.
Use a fresh GOPATH in this terminal:</p>
{fresh_gopath}
{more}
<h2>Use this proxy in every terminal</h2>
<pre>go env -w GOPROXY={url}</pre>
<p>Undo this before you leave the network:</p>
<pre>go env -u GOPROXY</pre>
"""
_TOOLCHAINS_SECTION: Final = """<h2>Go toolchains</h2>
<p>This proxy also serves these toolchains: {names}. The <code>go</code> command downloads one automatically when a
project requires that exact version. If it reports “toolchain not available”, also run:</p>
{lines}"""
_BINARY_SECTION: Final = """<h2>Get p2pmods</h2>
<p>To share modules yourself, download the standalone binary for {system} and make it executable with
<code>chmod +x</code>. It needs no installation.</p>
<pre><a href="{url}">{url}</a></pre>"""


def export_commands(url: str, name: str = "GOPROXY") -> list[tuple[str, str]]:
    """Return each shell's name and the command that sets the variable `name` until the terminal is closed."""
    return [(shell, line.format(name=name, value=url)) for shell, line in _SHELLS]


def instructions_page(url: str, toolchains: Iterable[str], *, has_binary: bool, user_agent: str = "") -> Response:
    """Return the page for the share at `url`. `toolchains` are names such as `go1.26.5`, newest last."""
    names, more = list(toolchains), ""
    if names:
        lines = _commands_html(export_commands(f"{names[-1]}+auto", "GOTOOLCHAIN"))
        more += _TOOLCHAINS_SECTION.format(names=escape(", ".join(names)), lines=lines)
    if has_binary:
        system = f"{platform.system()} {platform.machine()}"
        more += _BINARY_SECTION.format(system=escape(system), url=escape(f"{url}/{BINARY_PATH}"))
    text = _PAGE.format(
        url=escape(url),
        lines=_commands_html(export_commands(url)),
        fresh_gopath=_commands_html(_FRESH_GOPATH_COMMANDS),
        more=more,
    )
    return Response(200, _HEADERS, text.encode())


def _commands_html(lines: Iterable[tuple[str, str]]) -> str:
    return "".join(f"<p>{escape(shell)}</p><pre>{escape(line)}</pre>" for shell, line in lines)
