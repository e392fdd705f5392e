#!/bin/sh
# Stands in for `go` under `p2pmods run`. run_wrapper.py explains why, and sets the _P2PMODS_ variables.
# shellcheck disable=SC3013 # -ef has been in POSIX since 2024, and in common shells for longer.
# shellcheck disable=SC2153 # GOPROXY comes from the environment.
# Its own variables start with `_`, because an assignment would change an exported variable of the same name.
_ROUTED=none,
tool() { PATH=$PATH:/usr/bin:/bin "$@"; }

restore_gonoproxy() {
    if [ "$_P2PMODS_GONOPROXY" ]; then GONOPROXY=$_P2PMODS_GONOPROXY; else unset GONOPROXY; fi
}

route() { export _P2PMODS_GONOPROXY="$GONOPROXY" GONOPROXY=$_ROUTED; }

# A version manager's `go` may search PATH again, and must not find this script.
leave_path() {
    _rest=$PATH: _kept=
    while [ "$_rest" ]; do
        _entry=${_rest%%:*} _rest=${_rest#*:}
        [ "$_entry/go" -ef "$0" ] || _kept=$_kept:$_entry
    done
    PATH=${_kept#:}
}

has_only_the_node() {
    case $GOPROXY in "$_P2PMODS_PROXY" | "$_P2PMODS_PROXY"[,\|]direct | "$_P2PMODS_PROXY"[,\|]off) return ;; esac
    return 1
}

# The node may be unable to read the variables of `go`, and would forward the paths of a pattern that is new to it.
are_known() {
    _rest=$1,
    while [ "$_rest" ]; do
        _pattern=${_rest%%,*} _rest=${_rest#*,}
        case ,$_P2PMODS_PATTERNS,, in *,"$_pattern",*) ;; *) return 1 ;; esac
    done
}

# Follows a -C flag at the start of the arguments, and sets $_used to its number of words.
enter_directory() {
    case $1 in
    -C | --C) _directory=$2 _words=2 ;;
    -C=* | --C=*) _directory=${1#*=} _words=1 ;;
    *) return 1 ;;
    esac
    [ -d "$_directory" ] && CDPATH='' cd -P -- "$_directory" && _used=$_words
}

# Tells `p2pmods run` that a failure may have this cause.
bypass_node() { [ -d "$_P2PMODS_SCRATCH" ] && : >"$_P2PMODS_SCRATCH/bypassed"; }

# Downloads what a command needs, in a run that starts no program.
download_for() {
    (route && exec "$_go" "$_command" -n "$@") </dev/null >/dev/null 2>&1
}

# `go generate` takes `go` from GOROOT, so it gets one that links to this script, and to the rest of the real one.
generate() {
    _links=$_P2PMODS_SCRATCH/goroot$_goroot
    [ -d "$_P2PMODS_SCRATCH" ] && [ -x "$_goroot/bin/go" ] && tool mkdir -p "$_links/bin" || return
    tool ln -s "$_P2PMODS_WRAPPER" "$_links/bin/" 2>/dev/null
    tool ln -s "$_goroot"/bin/* "$_links/bin/" 2>/dev/null
    tool ln -s "$_goroot"/* "$_links/" 2>/dev/null
    [ "$_links/bin/go" -ef "$0" ] && GOROOT=$_links PATH=$_goroot/bin:$PATH exec "$_goroot/bin/go" generate "$@"
}

if [ "$1" = --start-program ]; then  # from `go run -exec`, which has put GOROOT/bin first on PATH
    shift
    restore_gonoproxy
    PATH=${0%/*}:$PATH exec "$@"
fi

_go=${_P2PMODS_GO:-go}
unset _P2PMODS_GO
leave_path
# A script may have saved this file's path, and then dropped Go from PATH, or put a `go` there that runs that path.
if [ "$_P2PMODS_PID" = $$ ] || ! command -v "$_go" >/dev/null; then _go=${_P2PMODS_FALLBACK:-$_go}; fi
export _P2PMODS_PID=$$
[ "$_P2PMODS_PROXY" ] || exec "$_go" "$@"  # A tool has saved the path of this script.
case $GOROOT in "$_P2PMODS_SCRATCH"/goroot/*) GOROOT=${GOROOT#"$_P2PMODS_SCRATCH"/goroot} ;; esac

if ! has_only_the_node; then
    [ "$GONOPROXY" = $_ROUTED ] && restore_gonoproxy
    bypass_node
    exec "$_go" "$@"
fi
[ "$_P2PMODS_PATTERNS" ] || exec "$_go" "$@"

# `go` accepts -C only as its first flag, before or after the command.
_used=0 && enter_directory "$@" && shift $_used
case $1 in
build | doc | fix | generate | get | install | list | mod | run | test | tool | vet | work) _command=$1 && shift ;;
*) exec "$_go" "$@" ;;
esac
[ $_used = 0 ] && enter_directory "$@" && shift $_used

{
    read -r _patterns; read -r _goflags; read -r _goroot
    read -r _goos; read -r _goarch; read -r _hostos; read -r _hostarch
} <<SETTINGS
$("$_go" env GONOPROXY GOFLAGS GOROOT GOOS GOARCH GOHOSTOS GOHOSTARCH 2>/dev/null </dev/null)
SETTINGS

case " $_goflags $*" in *-toolexec* | *-vettool* | *-fixtool*) _patterns= ;; esac  # These start other programs.
if [ -z "$_patterns" ] || ! are_known "$_patterns"; then
    bypass_node
    exec "$_go" "$_command" "$@"
fi

case $_command in
generate) download_for "$@"; generate "$@" ;;
test | tool) download_for "$@" ;;
run)
    # The user's own -exec, or the program that `go` looks up for another platform, must not be replaced.
    case " $_goflags $*" in *[\ \'\"-]-exec[\ =]*) _has_runner=1 ;; *) _has_runner= ;; esac
    if [ "$_has_runner" ] || [ "$_goos/$_goarch" != "$_hostos/$_hostarch" ]; then
        download_for "$@"
    else
        route
        set -- -exec "'$_P2PMODS_WRAPPER' --start-program" "$@"
    fi ;;
*) route ;;
esac
exec "$_go" "$_command" "$@"
