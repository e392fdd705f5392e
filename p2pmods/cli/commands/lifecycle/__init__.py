"""The commands that start and stop a node.

`p2pmods up` begins in `node_process.py` and runs the node in `up.py`. `service.py` keeps a node in the background.
`installation_watch.py` makes that node restart after an upgrade.
"""
