"""How commands run the `go` command and change its settings.

Start with `goproxy.py`, which edits GOPROXY for `p2pmods setup`; `goprivate.py` and `trimpath.py` do the same for
GOPRIVATE and GOFLAGS. `package_loader.py` has `go` load a project's packages for `check` and `get`. `check` runs it
against `offline_proxy_server.py`, or falls back to the list in `required_files.py`. `team_pattern_check.py` guards
against team patterns that match public modules.
"""
