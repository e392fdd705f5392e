"""The lines that point a guest's `go` command at a share or an exported directory until the terminal is closed.

- GOPROXY is `SHARE|PROXIES|CACHE,,OWN`. OWN is the guest's own list, and PROXIES is the same without `direct` or
  `off`. `go` skips the empty entry, which tells a later line what to replace.

  `SHARE|OWN` would not do. `go` takes "requires a newer Go" for an error of the proxy, and switches toolchains only
  if the last proxy that it tries has that error too. CACHE, the class's module cache, has it whichever proxy sent the
  module. It comes after PROXIES, because its version lists are incomplete.
- GONOPROXY gains every private path, because the share is plain HTTP on someone else's machine. It stays empty if
  there are none: any value changes how `go` resolves `-u=patch` and replaced modules.
- NO_PROXY gains the share's host, which a web proxy cannot reach. `go` reads no_proxy only while NO_PROXY is empty,
  so the line continues the list that was in effect. The host has no port or brackets, which not all tools can parse.
  A lone `*` stays as it is, because curl and Git ignore it in a list.
- GOPATH and GOMODCACHE are new for each class. `go` saves tree heads of the checksum database in both, and cannot
  reconcile those with the proxy's while offline.
- GOBIN stays where it was. It is added to PATH, because handouts expect tools in `$(go env GOPATH)/bin`.

The settings are read with GOTOOLCHAIN=local, because even `go env` downloads the toolchain that go.mod requires.
There is no line for cmd, which would parse the `|` and `&` in the guest's settings as commands.
"""

from __future__ import annotations

import time
from typing import Final
from urllib.parse import urlsplit

CACHE_DIRECTORY: Final = "go-class-cache"  # In the guest's home directory. It contains the GOPATH of each class.
POSIX_CLEANUP: Final = f"chmod -R u+w ~/{CACHE_DIRECTORY} && rm -r ~/{CACHE_DIRECTORY}"
POWERSHELL_CLEANUP: Final = f"Remove-Item -Recurse -Force ~/{CACHE_DIRECTORY}"
_GO_ENV: Final = "GOTOOLCHAIN=local go env"
_PRIVATE_LISTS: Final = "GOPRIVATE GONOPROXY GONOSUMDB"


def posix_line(url: str) -> str:
    """Return a share's line for sh, bash, zsh, and fish 3.4 or later."""
    own = f'''GOPROXY="$({_GO_ENV} GOPROXY|sed 's/.*,,//')"'''
    proxies = """$(echo "$GOPROXY"|sed 's/,[a-z]*$//;y/,/|/')"""
    proxy = f'GOPROXY="{url}|{proxies}|file://$GOPATH/pkg/mod/cache/download,,$GOPROXY"'
    private = f'GONOPROXY="$({_GO_ENV} {_PRIVATE_LISTS}|grep .|paste -sd, -)"'
    no_proxy = '$(echo "$NO_PROXY"|grep .||echo "$no_proxy")'
    direct = f'''NO_PROXY="$(echo "{urlsplit(url).hostname},{no_proxy}"|sed 's/^[^,]*,[*]$/*/')"'''
    return f"{_posix([own, private, direct], _class_name(url))} {proxy}"


def powershell_line(url: str) -> str:
    """Return a share's line for PowerShell 5.1 or later."""
    own = "$p=$p -replace '.*,,'"
    cache = r"'|file:///'+$env:GOMODCACHE.Replace('\','/').TrimStart('/')+'/cache/download,,'"
    proxy = f"$env:GOPROXY='{url}|'+($p -replace ',[a-z]*$' -replace ',','|')+{cache}+$p"
    private = "$env:GONOPROXY=$n -ne '' -join ','"
    no_proxy = "($env:NO_PROXY,$env:no_proxy)[!$env:NO_PROXY]"
    direct = f"$env:NO_PROXY=('{urlsplit(url).hostname},'+{no_proxy}) -replace '^[^,]*,[*]$','*'"
    return _powershell(
        f"$b,$g,$p,$n=go env GOBIN GOPATH GOPROXY {_PRIVATE_LISTS}", [own, proxy, private, direct], _class_name(url)
    )


def posix_drive_line(class_name: str, *, has_private: bool) -> str:
    """Return the line for an export in the current directory.

    It has no fallback, which would learn private paths, and whose modules have no checksum records in the export.
    """
    private = ["GONOPROXY=none"] if has_private else []
    return _posix(['GOPROXY="file://$PWD"', *private], class_name)


def powershell_drive_line(class_name: str, *, has_private: bool) -> str:
    """Like `posix_drive_line`, for PowerShell."""
    proxy = r"$env:GOPROXY='file:///'+$PWD.Path.Replace('\','/')"
    private = ["$env:GONOPROXY='none'"] if has_private else []
    return _powershell("$b,$g=go env GOBIN GOPATH", [proxy, *private], class_name)


def _class_name(url: str) -> str:
    """Return a name that depends on the instructor and the day, but not on the share's address."""
    word = url.rpartition("/")[2]
    return f"{word}-{time.strftime('%y%m%d')}"


def _posix(settings: list[str], class_name: str) -> str:
    # The list is cut at `:/`, because in Git Bash a colon also follows the drive letter.
    gobin = f"$({_GO_ENV} GOBIN GOPATH|sed '2s,:/.*,,;2s,$,/bin,'|grep -m1 .)"
    return (
        f'export {" ".join(settings)} GOBIN="{gobin}" GOPATH="$HOME/{CACHE_DIRECTORY}/{class_name}"; '
        'export GOMODCACHE="$GOPATH/pkg/mod" PATH="$PATH:$GOBIN"'
    )


def _powershell(read_settings: str, settings: list[str], class_name: str) -> str:
    statements = [
        "[Console]::OutputEncoding=[Text.UTF8Encoding]::new()",  # Windows would garble a user name such as José.
        "$t=$env:GOTOOLCHAIN",
        "$env:GOTOOLCHAIN='local'",
        read_settings,
        "$env:GOTOOLCHAIN=$t",
        "$s=[IO.Path]::PathSeparator",
        "$env:GOBIN=if($b){$b}else{Join-Path $g.Split($s)[0] bin}",
        f"$env:GOPATH=Join-Path $HOME {CACHE_DIRECTORY}/{class_name}",
        "$env:GOMODCACHE=Join-Path $env:GOPATH pkg/mod",
        '$env:PATH+="$s$env:GOBIN"',
        *settings,
    ]
    return f"&{{{'; '.join(statements)}}}"  # The block keeps the variables local.
