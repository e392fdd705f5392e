"""The network lab: real nodes and real `go` commands on an emulated LAN of Linux network namespaces.

Start with README.md, and then `__main__.py`, which maps each scenario's name to the module that runs it. `netns.py`
builds the network, `machines.py` runs nodes and `go` on it, and `upstream.py`, `code_host.py` and `sumdb.py` are the
servers behind the uplink. The `*_node.py` modules run p2pmods with one part patched.

A "storm" is a run in which all machines download the same project at the same time. The fields of the result classes
are the keys of the `--json` output.
"""
