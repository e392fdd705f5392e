"""A `git` script on the PATH of the node's `go` runs, which makes several runs cost the Git host as much as one.

A `go` process lists a repository's refs once, and fetches its whole history at most once. The node starts a process
for each request, so the script remembers both steps for as long as the client's command runs. It passes every
command line that it does not know to Git unchanged. Without it, as on Windows, each run repeats those steps.

The script also saves a round trip in each shallow fetch, which makes up for starting the processes.
"""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

_SCRIPT: Final = r"""#!/bin/sh
PATH=${PATH#*:}
eval "$P2PMODS_GIT_RESTORE"
tool() { PATH=$PATH:/usr/bin:/bin "$@"; }

# Git must be able to remove its lock files even if the link to the clones is gone.
if [ "$GIT_DIR" -ef . ]; then cd -P . && GIT_DIR=$PWD; fi
clone=${PWD##*/}
memo=$P2PMODS_GIT_MEMO/$clone

list_refs_once() {
    [ -f "$memo.refs" ] && return
    exec 9>>"$memo.lock"  # shows RouteFinder which runs wait for each other
    has_waited=1
    [ -f "$memo.failed" ] && has_waited=  # That failure came before this run.
    tool flock 9 2>/dev/null  # Where this program is missing, the loop does the waiting.
    until [ -f "$memo.refs" ] || tool ln -s $$ "$memo.pid" 2>/dev/null; do
        has_waited=1
        holder=$(tool readlink "$memo.pid")
        kill -0 "$holder" 2>/dev/null || break
        while [ -h "$memo.pid" ] && kill -0 "$holder" 2>/dev/null; do tool sleep 0.02 || break 2; done
    done
    [ -f "$memo.refs" ] && return
    trap 'tool rm -f "$memo.pid"' EXIT
    trap 'exit 143' TERM
    if [ "$has_waited" ] && [ -f "$memo.failed" ]; then  # Otherwise the waiting runs would time out one by one.
        tool cat "$memo.failed" >&2
        return 128
    fi
    tool rm -f "$memo.failed"
    git "$@" >"$memo.$$" 2>"$memo.$$.error" 9>&- && tool mv -f "$memo.$$" "$memo.refs" && return
    status=$?
    tool cat "$memo.$$.error" >&2
    [ $status = 128 ] && tool mv -f "$memo.$$.error" "$memo.failed"
    return $status
}

# A host ignores an offered commit if it has been offered a child of it, even a shallow one, and then resends the
# whole history. If the clone has such a parent, offer only the commits whose history is complete.
unshallow_without_resending() {
    parents=$(git --git-dir=. cat-file --batch <shallow | tool sed -n 's/^parent //p' | tool grep -vxFf shallow)
    printf '%s\n' "$parents" | git --git-dir=. cat-file --batch-check | tool grep -q ' commit ' || return
    complete=$(tool sed 's/^/--no-contains=/' shallow)
    tips=$(git --git-dir=. for-each-ref $complete --sort=-creatordate --count=16 \
        --format='--negotiation-tip=%(objectname)')
    [ "$tips" ] && git --git-dir=. fetch --unshallow -f $tips origin $(tool cat shallow) && [ ! -f shallow ]
}

local_tags() { git --git-dir=. for-each-ref --format='%(objectname)%09%(refname)' refs/tags; }

# Prints the refspec $1 with a hash as its source, and likewise the new tags of its commit, which Git would follow.
# For any other new tag, it prints only the commit.
plan_fetch() {
    local_tags | tool awk -v source="${1%%:*}" -v target="${1#*:}" '
        NR == FNR && ($1 !~ /^[0-9a-f]+$/ || $2 ~ /[*?:[]/) { is_invalid = 1 }
        NR == FNR { if (!sub(/\^[{][}]$/, "", $2)) object[$2] = $1; commit[$2] = $1 ""; next }
        { is_local[$2] = 1 }
        END {
            if (source == object["HEAD"] "") source = "HEAD"
            if (is_invalid || !(source in commit)) exit 1
            print object[source] ":" target
            for (ref in object) if (ref ~ /^refs\/tags\// && ref != source && !(ref in is_local)) {
                if (commit[ref] != commit[source]) print commit[ref]
                else if (++count > 500) exit 1  # The command line could get too long.
                else print object[ref] ":" ref
            }
        }' "$memo.refs" -
}

# A fetch by name lists the host's tags again, which takes a round trip. This returns only if that is necessary.
fetch_by_hash() {
    plan=$(plan_fetch "$1" 2>/dev/null) || return
    wanted=${plan%%:*}
    found=$(printf '%s\n' "$wanted" "$plan" | tool grep -v : | git --git-dir=. cat-file --batch-check) || return
    case $found in
    "$wanted commit "* | "$wanted tag "*)  # Another run fetched it while `go` waited for the clone's lock.
        git --git-dir=. rev-list --quiet --objects "$wanted" --not --all 2>/dev/null || return  # It was interrupted.
        git --git-dir=. update-ref "${1#*:}" "$wanted" && exit ;;
    *" commit "* | *" tree "* | *" blob "*) ;;  # Git would also follow a new tag of an older commit.
    *)
        exec git -c protocol.version=2 fetch -f --depth=1 --no-tags origin $(printf '%s\n' "$plan" | tool grep :) ;;
    esac
}

delete_stale_tags() {
    local_tags | tool grep -vxFf "$memo.refs" | while read -r hash ref; do
        git --git-dir=. update-ref -d "$ref" "$hash"
    done
}

has_all_tags() {
    [ "$(local_tags | tool grep -cxFf "$memo.refs")" = "$(tool grep -c '[[:space:]]refs/tags/[^^]*$' "$memo.refs")" ]
}

case "$*" in
"ls-remote -q "*)
    list_refs_once "$@" || exit
    if [ "$P2PMODS_GIT_FOLLOW" ]; then delete_stale_tags 2>/dev/null; fi
    tool cat "$memo.refs"
    exit ;;
"ls-remote "*://*)  # `go` tries a scheme, and ignores the output.
    memo=$P2PMODS_GIT_MEMO/reached
    tool grep -qsxF "$*" "$memo" && exit
    git "$@" && printf '%s\n' "$*" >>"$memo"
    exit ;;
"fetch -f "*" refs/tags/*:refs/tags/*")
    [ -f "$memo.fetched" ] && [ -s FETCH_HEAD ] && [ ! -f shallow ] && exit
    [ "$P2PMODS_GIT_REFERENCE" ] && exec git "$@"  # This is not the clone of the other runs.
    git "$@" && : >"$memo.fetched"
    exit ;;
"-c protocol.version=2 fetch -f --depth=1 "*"origin "* | "fetch -f --depth=1 origin "*)
    for refspec; do :; done
    [ "$P2PMODS_GIT_REFERENCE" ] || fetch_by_hash "$refspec" ;;
"fetch --unshallow "*" origin")
    unshallow_without_resending 2>/dev/null && exit ;;
"tag -l")  # If this prints nothing, `go` asks the host for the tag's commit.
    [ "$P2PMODS_GIT_FOLLOW" ] && exit ;;
"for-each-ref "*--merged*)  # If this prints nothing, `go` fetches all tags before it chooses a pseudo-version.
    [ "$P2PMODS_GIT_FOLLOW" ] && [ ! -f "$memo.fetched" ] && ! has_all_tags && exit ;;
"remote add "*)
    reference=$P2PMODS_GIT_REFERENCE/$clone
    if [ "$P2PMODS_GIT_REFERENCE" ] && [ -d "$reference/objects" ]; then
        printf '%s\n' "$reference/objects" >objects/info/alternates
        tool cp "$reference/shallow" . 2>/dev/null
    fi ;;
esac
exec git "$@"
"""


def wrap_git(
    directory: Path, environ: Mapping[str, str], *, memo: Path, follows_host: bool, reference: Path | None
) -> dict[str, str]:
    """Write the script under `directory`, and return the variables that enable it in `environ`. Raises OSError.

    Runs with the same `memo` directory see the same refs. With `follows_host`, a clone's tags count only if the host
    still has them, as if the clone were new. A new clone reads the objects of its counterpart in `reference`, if any,
    like one made by `git clone --reference`.
    """
    path = environ.get("PATH", "")
    if sys.platform == "win32" or os.pathsep in str(directory) or shutil.which("git", path=path) is None:
        return {}
    if not os.access("/bin/sh", os.X_OK):
        return {}
    script = directory / "bin" / "git"
    if not os.access(script, os.X_OK):
        script.parent.mkdir(exist_ok=True)
        script.write_text(_SCRIPT)
        script.chmod(0o700)
    if not os.access(script, os.X_OK):  # The file system is mounted with `noexec`.
        return {}
    memo.mkdir(exist_ok=True)
    return {
        "PATH": f"{script.parent}{os.pathsep}{path}",
        "P2PMODS_GIT_MEMO": str(memo),
        "P2PMODS_GIT_FOLLOW": "1" if follows_host else "",
        "P2PMODS_GIT_REFERENCE": str(reference or ""),
        "P2PMODS_GIT_RESTORE": "",
    }


def override_for_go(environ: Mapping[str, str], overrides: Mapping[str, str]) -> dict[str, str]:
    """Return `environ`, in which the script must be enabled, with `overrides` that Git does not see."""
    commands = [
        f"export {name}={shlex.quote(environ[name])}" if name in environ else f"unset {name}" for name in overrides
    ]
    return {**environ, **overrides, "P2PMODS_GIT_RESTORE": "; ".join(commands)}
