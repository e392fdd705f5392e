"""The commands that start and stop a node.

`p2pmods up` begins in `node_process.py` and runs the node in `up.py`. `service.py` keeps a node in the background.
"""
