"""A node's HTTP interface: the module proxy, the checksum database proxy, the control API and the dashboard.

Start with `app.py`, which checks each request and dispatches it:

- `module_proxy.py` and `sumdb.py` serve the `go` command. `routes.py` parses its request paths, and `responses.py`
  and `response_cache.py` build the responses.
- `control.py` and `endpoints/` serve the `p2pmods` commands and the dashboard (`dashboard.py`, `static/`). What the
  commands do is implemented, without HTTP, in `p2pmods.control`.
- `publishing.py`, `metrics.py` and `share.py` serve uploads, Prometheus and the guests of `p2pmods share`.

A session holds what the node knows about one command (`sessions.py`). `go_sessions.py` opens one for each local `go`
process that connects, and `build_watcher.py` finds the builds that never connect.
"""
