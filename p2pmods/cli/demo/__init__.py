"""The script of `p2pmods demo`.

Start with `steps.py`, which runs the steps and checks their results. `environment.py` provides the mock upstream, the
checksum database and the client. `nodes.py` starts the nodes.
"""
