"""How commands run the `go` command and change its settings.

Start with `editor.py`, which makes every change to GOPROXY and the private lists. `goproxy.py` displays the
edits, `goprivate.py` explains the result for a team's paths, and `trimpath.py` edits GOFLAGS. `package_loader.py` has
`go` load a project's packages for `check` and `get`. `check` runs it against `offline_proxy_server.py`, or falls back
to the files in go.sum. `team_pattern_check.py` guards against team patterns that match public modules.
"""
