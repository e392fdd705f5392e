#!/bin/sh
# Stands in for `git` in the node's `go` runs. git_wrapper.py explains why, and sets the P2PMODS_GIT_ variables.
PATH=${PATH#*:}
eval "$P2PMODS_GIT_RESTORE"
tool() { PATH=$PATH:/usr/bin:/bin "$@"; }

# Git must be able to remove its lock files even if the link to the clones is gone.
# shellcheck disable=SC3013 # -ef has been in POSIX since 2024, and in common shells for longer.
if [ "$GIT_DIR" -ef . ]; then cd -P . && GIT_DIR=$PWD; fi
clone=${PWD##*/}
memo=$P2PMODS_GIT_MEMO/$clone

report() { printf '%s\n' "$clone" >"$P2PMODS_GIT_EVENTS/$1"; }
is_listed() { [ -f "$memo.refs" ] || [ -f "$memo.failed" ]; }
is_usable() { [ ! -d objects ] || { git --git-dir=. remote get-url origin && git --git-dir=. rev-list -1 --all; }; }

# Runs Git to list the host's refs, unless another run has done so.
ask_once() {
    is_listed && return
    [ "$P2PMODS_GIT_ON_REFUSAL" = repeat ] && exit 128  # Without the login, `go` has found another repository.
    exec 9>>"$memo.lock"  # shows RouteFinder which runs wait for each other
    tool flock 9 2>/dev/null  # Where this program is missing, the loop does the waiting.
    until is_listed || tool ln -s $$ "$memo.pid" 2>/dev/null; do
        holder=$(tool readlink "$memo.pid")
        kill -0 "$holder" 2>/dev/null || break
        while [ -h "$memo.pid" ] && kill -0 "$holder" 2>/dev/null; do tool sleep 0.02 || break 2; done
    done
    is_listed && return
    trap 'tool rm -f "$memo.pid"' EXIT
    trap 'exit 143' TERM
    git "$@" >"$memo.$$" 2>"$memo.$$.error" 9>&-
    status=$?
    if [ $status = 0 ]; then
        delete_stale_tags "$memo.$$" 2>/dev/null
        tool mv -f "$memo.$$" "$memo.refs"
    elif [ $status = 128 ] && is_usable >/dev/null 2>&1; then
        tool mv -f "$memo.$$.error" "$memo.failed"
    else  # The failure does not lie with the host.
        tool cat "$memo.$$.error" >&2
        exit $status
    fi
}

# Succeeds if $memo.refs has the host's refs, and otherwise fails as Git did.
list_refs() {
    ask_once "$@"
    [ -f "$memo.refs" ] && return
    tool cat "$memo.failed" >&2
    if tool grep -qiE 'authentication failed|could not read (username|password)|error: 40[13]' "$memo.failed"; then
        report refused
        [ "$P2PMODS_GIT_ON_REFUSAL" = stop ] && kill $PPID && tool sleep 0.02
    fi
    return 128
}

# A host ignores an offered commit if it has been offered a child of it, even a shallow one, and then resends the
# whole history. If the clone has such a parent, offer only the commits whose history is complete.
unshallow_without_resending() {
    # shellcheck disable=SC2094 # Both commands only read the file.
    parents=$(git --git-dir=. cat-file --batch <shallow | tool sed -n 's/^parent //p' | tool grep -vxFf shallow)
    printf '%s\n' "$parents" | git --git-dir=. cat-file --batch-check | tool grep -q ' commit ' || return
    complete=$(tool sed 's/^/--no-contains=/' shallow)
    # shellcheck disable=SC2086 # Each line is one option.
    tips=$(git --git-dir=. for-each-ref $complete --sort=-creatordate --count=16 \
        --format='--negotiation-tip=%(objectname)')
    # shellcheck disable=SC2046,SC2086 # Each line is one option or hash.
    [ "$tips" ] && git --git-dir=. fetch --unshallow -f $tips origin $(tool cat shallow) && [ ! -f shallow ]
}

local_tags() { git --git-dir=. for-each-ref --format='%(objectname)%09%(refname)' refs/tags; }

# Prints the refspec $1 with a hash as its source, and likewise the new tags of its commit, which Git would follow.
# For any other new tag, it prints only the commit.
plan_fetch() {
    # shellcheck disable=SC2016 # The variables are those of awk.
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
        # shellcheck disable=SC2046 # Each line is one refspec, and plan_fetch rejects wildcards.
        exec git -c protocol.version=2 fetch -f --depth=1 --no-tags origin $(printf '%s\n' "$plan" | tool grep :) ;;
    esac
}

delete_stale_tags() {
    local_tags | tool grep -vxFf "$1" | while read -r hash ref; do
        git --git-dir=. update-ref -d "$ref" "$hash"
    done
}

has_all_tags() {
    [ "$(local_tags | tool grep -cxFf "$memo.refs")" = "$(tool grep -c '[[:space:]]refs/tags/[^^]*$' "$memo.refs")" ]
}

case "$*" in
"ls-remote -q "*)
    list_refs "$@" || exit
    diverted=$P2PMODS_GIT_EVENTS/diverted-refs
    if [ -f "$diverted" ]; then tool cat "$memo.refs" >"$diverted"; else tool cat "$memo.refs"; fi
    exit ;;
"ls-remote "*://*)  # `go` tries a scheme, and ignores the output.
    memo=$P2PMODS_GIT_MEMO/schemes
    tool grep -qsxF "0 $*" "$memo" && exit
    tool grep -qsxF "128 $*" "$memo" && exit 128
    git "$@"
    status=$?
    printf '%s\n' "$status $*" >>"$memo"
    exit $status ;;
"fetch -f "*" refs/tags/*:refs/tags/*")
    [ -f "$memo.fetched" ] && [ -s FETCH_HEAD ] && [ ! -f shallow ] && exit
    git "$@" && : >"$memo.fetched"
    exit ;;
"-c protocol.version=2 fetch -f --depth=1 "*"origin "* | "fetch -f --depth=1 origin "*)
    for refspec; do :; done
    fetch_by_hash "$refspec" ;;
"fetch --unshallow "*" origin")
    unshallow_without_resending 2>/dev/null && exit ;;
"tag -l")  # If this prints nothing, `go` asks the host for the tag's commit.
    [ "$P2PMODS_GIT_FOLLOW" ] && exit
    list_refs ls-remote -q origin && exit
    report unconfirmed ;;
"cat-file "*"blob "*:*)  # `go` takes any failure for a missing file, and may then invent a go.mod.
    git "$@" && exit
    for name; do :; done
    entry=$(git --git-dir=. ls-tree "${name%%:*}" -- "${name#*:}") || report damaged
    case $entry in [0-9]*" blob "*) report damaged ;; esac
    exit 128 ;;
"for-each-ref "*--merged*)  # If this prints nothing, `go` fetches all tags before it chooses a pseudo-version.
    [ "$P2PMODS_GIT_FOLLOW" ] && [ ! -f "$memo.fetched" ] && ! has_all_tags && exit ;;
esac
exec git "$@"
