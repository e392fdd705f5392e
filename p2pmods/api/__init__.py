"""A node's HTTP interface: the module proxy, the checksum database proxy, the control API and the dashboard.

Start with `app.py`, which checks each request and dispatches it:

- `module_proxy.py` and `sumdb.py` serve the `go` command. `routes.py` parses its request paths, and
  `module_proxy_responses.py` and `response_cache.py` build the responses.
- `control.py` and `endpoints/` serve the `p2pmods` commands and the dashboard (`dashboard.py`, `static/`).
  `bulk_fetch.py` downloads for `p2pmods get`. What the commands do is implemented, without HTTP, in
  `p2pmods.control`.
- `publishing.py` accepts uploads, `metrics.py` serves Prometheus, and `share.py` and `share_page.py` serve the guests
  of `p2pmods share`.

A session holds what the node knows about one command (`sessions.py`, `session_stats.py`). `go_sessions.py` opens one
for each local `go` process that connects, using `client_process.py`, `project_read_threads.py` and
`prefix_searches.py`. `build_watcher.py` finds the builds that never connect, using `build_processes.py` and
`build_start_detector.py`.
"""
