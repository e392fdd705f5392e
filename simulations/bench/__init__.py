"""Benchmarks of a node, as ratios against `file://`, direct downloads and Go's own file server.

README.md explains the results. Start with `__main__.py`, which lists the parts that `--only` selects:

- `cold`, `warm`: `downloads.py`, with the projects in `graphs.py`.
- `small`, `zip`, `huge`: `serving.py`, with the built-in upstream in `upstream.py`.
- `hash`: `hashing.py`.
- `start`: `startup.py`.
- `link`: `link_throughput.py`, which runs `link_peer.py`.
- `mesh`, `peer`: `mesh_overhead.py`.
- `held`: `large_cache.py`, which runs `event_loop_pauses.py`.
- `everyday`: the package `everyday`.
- `far`: `remote_downloads.py` and `remote_upstream.py`.
- `bucket`, `https`: `bucket.py` and `https_clients.py`, with `team_server.py` and `minio.py`.

`plan.py` sets the rounds and sizes, and `table.py` formats the results. `workspace.py`, `children.py`, `nodes.py` and
`process_usage.py` run and measure the processes.
"""
