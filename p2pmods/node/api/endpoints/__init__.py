"""The endpoints of the control API, in groups that each take only the parts of the node that they need.

Start with `endpoint.py`, which says what an endpoint is. `get_check_import.py`, `node.py`, `sessions.py` and
`sharing.py` each have one group, whose `endpoints` method lists its routes. `p2pmods.node.build_api` passes those
lists to the dispatcher in `p2pmods.node.api.control`, which authenticates a request before it calls a handler.

A command that must also work without a running node belongs in the table in `p2pmods.node.control.commands` instead.
`node.py` exposes that table.
"""
