"""What the `p2pmods` commands do inside a node, without HTTP.

Start with `route_table.py`, the table of the control API's routes, and `request_body.py`, which parses their bodies.
The routes in `commands.py` work both in a running node and on the data directory of a stopped one. They use
`store_commands.py`, `alarm_commands.py` and `store_reports.py`. The commands in `running_node_commands.py`,
`get_and_check.py`, `mesh_commands.py`, `importing.py` and `publishing.py` need a running node. `verdict.py` sums up a
status report.

`p2pmods.node.api` exposes all of them over HTTP, and `p2pmods.base.reports` has the types of their results. In names,
`held` means cached on this machine, and `proven` means verified against the checksum database.
"""
