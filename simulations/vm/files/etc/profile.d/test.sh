# The shell functions that the checks use in the guest.

PATH=$PATH:/usr/local/go/bin

# Usage: eventually CONDITION. Repeats the condition until it holds, for up to five minutes of the guest's time.
eventually() {
    local deadline=$((SECONDS + 300))
    until eval "$1"; do
        [ $SECONDS -lt $deadline ] || return 1
        sleep 2
    done
}

# Usage: download MODULE@VERSION. Downloads it into an empty module cache.
download() {
    GOMODCACHE=$(mktemp --directory) go mod download "$1"
}

# Usage: new_project DIRECTORY MODULE@VERSION... Creates a project that imports the modules, and enters it.
new_project() {
    mkdir "$1" && cd "$1" || return
    printf 'module example.com/project\n\ngo 1.21\n' >go.mod
    echo 'package project' >project.go
    local module
    for module in "${@:2}"; do
        echo "require ${module%@*} ${module#*@}" >>go.mod
        echo "import _ \"${module%@*}\"" >>project.go
    done
}

# Usage: new_repository DIRECTORY MODULE@VERSION. Creates a Git repository that has the module, with one package.
new_repository() {
    git init --quiet "$1" && cd "$1" || return
    echo "module ${2%@*}" >go.mod
    echo 'package code' >code.go
    git add . && git -c user.name=git -c user.email=git@git.corp.example commit --quiet --message 'Add a package' &&
        git tag "${2#*@}"
}

# Usage: with_agent COMMAND... Runs the command with an SSH agent that has the key for the Git host.
with_agent() (
    eval "$(ssh-agent)" >/dev/null
    trap 'kill $SSH_AGENT_PID' EXIT
    ssh-add -q ~/git-key && "$@"
)

# Usage: node_field NAME. Prints a field of the running node's node.json.
node_field() {
    grep --only-matching --perl-regexp "\"$1\": *\"?\K[^\",}]+" ~/.local/share/p2pmods/node.json
}

# Usage: node_api PATH. Queries the running node, which takes far less time than a p2pmods command.
node_api() {
    curl --silent --show-error --fail --header "Authorization: Bearer $(node_field token)" "$(node_field api)/-/api/v1/$1"
}
