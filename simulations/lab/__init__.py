"""The network lab: real nodes and real `go` commands on an emulated LAN of Linux network namespaces.

Start with README.md, and then `__main__.py`. The scenarios are:

- `room`: `flash_crowd.py`, with the kinds of upstream in `mirrors.py`.
- `overhead`: `lan_overhead.py`, with `time_breakdown.py`.
- `upgrade`: `upgrade.py`.
- `faults`: `faults.py`, `fault_scenario.py` and `fault_runner.py`.
- `day`: the package `day`.
- `year`: the package `year`.
- `commute`: the package `commute`.
- `workshop` and `crowd`: the package `workshop`.
- `replication`: `replication_cost.py`.
- `compiled`: `build_cache.py`.
- `arrival`: `simultaneous_start.py`.
- `quiet`: `idle.py`.
- `soak`: `soak.py`.

`netns.py` and `tunnel.py` build the network, and `machines.py` runs nodes and `go` on it. `upstream.py`,
`code_host.py`, `github.py`, `ssh_host.py` and `name_server.py` are the servers. The `*_node.py` modules run p2pmods
with one part patched.

A "storm" is a run in which all machines download the same project at the same time. The fields of the result classes
are the keys of the `--json` output.
"""
