"""The script of `p2pmods demo`.

Start with `story.py`, which runs the steps and checks their results. `world.py` provides the mock upstream, the
checksum database and the client. `cli/commands/demo.py` starts the nodes.
"""
