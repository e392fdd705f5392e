"""What commands learn from the `go` command and its caches.

Start with `package_loader.py`, which has `go` load a project's packages for `check` and `get`. `check` runs it
against `offline_proxy_server.py`, or falls back to the files in go.sum.
"""
