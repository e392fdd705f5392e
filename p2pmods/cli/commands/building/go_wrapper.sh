#!/bin/sh
# Stands in for `go` under `p2pmods run`. run_wrapper.py explains why, and sets the _P2PMODS_ variables.
# shellcheck disable=SC3013 # -ef has been in POSIX since 2024, and in common shells for longer.
# shellcheck disable=SC2153 # GOPROXY comes from the environment.
# Its own variables start with `_`, because an assignment would change an exported variable of the same name.
_ROUTED=none,
tool() { PATH=$PATH:/usr/bin:/bin "$@"; }

# Like `exec`, but undoes the shell's changes to its own variables, where /proc has their first values.
# shellcheck disable=SC3045 # A shell whose `read` lacks -d restores nothing.
launch() {
    case $1 in -* | *=*) exec "$@" ;; esac  # `env` would not take this for a program.
    [ -r /proc/self/environ ] || exec "$@"
    [ -x /usr/bin/env ] || exec "$@"
    _is_read=
    while IFS='' read -r -d '' _entry; do
        _is_read=1
        case ${_entry%%=*} in
        _ | PWD | OLDPWD | SHLVL | IFS | PS[0-4] | OPTIND | OPTERR | SHELLOPTS | BASHOPTS | BASH | BASH_VERSION | \
            BASHPID | PPID | LINENO | RANDOM | HISTCMD) set -- "$_entry" "$@" ;;
        esac
    done 2>/dev/null </proc/self/environ
    [ "$_is_read" ] || exec "$@"
    exec /usr/bin/env -u _ -u PWD -u OLDPWD -u SHLVL "$@"
}

restore_gonoproxy() {
    if [ "$_P2PMODS_GONOPROXY" ]; then GONOPROXY=$_P2PMODS_GONOPROXY; else unset GONOPROXY; fi
}

route() { export _P2PMODS_GONOPROXY="$GONOPROXY" GONOPROXY=$_ROUTED; }

# Puts this script first on PATH, spelled as `path_entry` in run_wrapper.py does.
enter_path() {
    _found=$(command -v go) _entry=
    [ -z "$_found" ] || [ "$_found" -ef "$0" ] && return  # A script may install Go if it finds none.
    case $_found in
    /*)
        _rest=${_found%/*} _entry=${_found%/*}/.
        while [ "$_rest" ]; do _entry=$_entry/.. _rest=${_rest%/*}; done
        while [ -d "$_entry" ] && ! [ "$_entry" -ef / ]; do _entry=$_entry/..; done ;;
    esac
    PATH=$_entry${_P2PMODS_WRAPPER%/*}:$PATH
}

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
    case $1 in "$_P2PMODS_PROXY" | "$_P2PMODS_PROXY"[,\|]direct | "$_P2PMODS_PROXY"[,\|]off) return ;; esac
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

# Sets $_directory from a -C flag at the start of the arguments, and $_used to its number of words.
read_directory() {
    case $1 in
    -C | --C) _value=$2 _used=2 ;;
    -C=* | --C=*) _value=${1#*=} _used=1 ;;
    *) return 1 ;;
    esac
    [ "$_value" ] && _directory=$_value
}

# Launches the `go` command $1 with the remaining arguments, and with the -C flag if there was one.
launch_go() {
    _name=$1 && shift
    launch "$_go" "$_name" ${_directory:+-C "$_directory"} "$@"
}

# Tells `p2pmods run` that a failure may have this cause.
bypass_node() { [ -d "$_P2PMODS_SCRATCH" ] && : >"$_P2PMODS_SCRATCH/bypassed"; }

# Downloads what a command needs, in a run that starts no program.
download_for() {
    (route && launch_go "$_command" -n "$@") </dev/null >/dev/null 2>&1
}

# `go generate` takes `go` from GOROOT, so it gets one that links to this script, and to the rest of the real one.
replace_goroot() {
    _links=$_P2PMODS_SCRATCH/goroot$_goroot
    [ -d "$_P2PMODS_SCRATCH" ] && [ -x "$_goroot/bin/go" ] && tool mkdir -p "$_links/bin" || return
    tool ln -s "$_P2PMODS_WRAPPER" "$_links/bin/" 2>/dev/null
    tool ln -s "$_goroot"/bin/* "$_links/bin/" 2>/dev/null
    tool ln -s "$_goroot"/* "$_links/" 2>/dev/null
    [ "$_links/bin/go" -ef "$0" ] || return
    export GOROOT="$_links" PATH="$_goroot/bin:$PATH"
    _go=$_goroot/bin/go
}

if [ "$1" = --start-program ]; then  # from `go run -exec`, which has put GOROOT/bin first on PATH
    shift
    restore_gonoproxy
    enter_path
    launch "$@"
fi
if [ "$1" = --start-command ]; then  # from a launcher such as `mise exec`, which has put its own Go first on PATH
    shift
    enter_path
    launch "$@"
fi

_path=$PATH _go=go
leave_path
# If this script was not on PATH, a tool has saved its path, which starts with the directory of the `go` that it means.
[ "$PATH" = "$_path" ] && [ -x "${0%%/./../*}/go" ] && _go=${0%%/./../*}/go
_go=${_P2PMODS_GO:-$_go}
unset _P2PMODS_GO
# A script may have saved this file's path, and then dropped Go from PATH, or put a `go` there that runs that path.
if [ "$_P2PMODS_PID" = $$ ] || ! command -v "$_go" >/dev/null; then _go=${_P2PMODS_FALLBACK:-$_go}; fi
export _P2PMODS_PID=$$
[ "$_P2PMODS_PROXY" ] || launch "$_go" "$@"  # `p2pmods run` has ended.
case $GOROOT in "$_P2PMODS_SCRATCH"/goroot/*) GOROOT=${GOROOT#"$_P2PMODS_SCRATCH"/goroot} ;; esac

if ! has_only_the_node "$GOPROXY"; then
    [ "$GONOPROXY" = $_ROUTED ] && restore_gonoproxy
    bypass_node
    launch "$_go" "$@"
fi
[ "$_P2PMODS_PATTERNS" ] || launch "$_go" "$@"

# `go` accepts -C only as its first flag, before or after the command.
_directory=
read_directory "$@" && shift "$_used"
case $1 in
build | doc | fix | generate | get | install | list | mod | run | test | tool | vet | work) _command=$1 && shift ;;
*) launch "$_go" ${_directory:+-C "$_directory"} "$@" ;;
esac
[ -z "$_directory" ] && read_directory "$@" && shift "$_used"

{
    read -r _patterns; read -r _goproxy; read -r _goflags; read -r _goroot
    read -r _goos; read -r _goarch; read -r _hostos; read -r _hostarch
} <<SETTINGS
$(launch_go env GONOPROXY GOPROXY GOFLAGS GOROOT GOOS GOARCH GOHOSTOS GOHOSTARCH 2>/dev/null </dev/null)
SETTINGS

case " $_goflags $*" in *-toolexec* | *-vettool* | *-fixtool*) _patterns= ;; esac  # These start other programs.
has_only_the_node "$_goproxy" || _patterns=  # A version manager's `go` may set the project's own variables.
if [ -z "$_patterns" ] || ! are_known "$_patterns"; then
    bypass_node
    launch_go "$_command" "$@"
fi

case $_command in
generate) download_for "$@"; replace_goroot ;;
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
launch_go "$_command" "$@"
