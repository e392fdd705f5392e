"""The routes of the control API that need a running node.

Start with `p2pmods.node.control.route_table`, which says what a route is. The handlers here receive the
`NodeServices` of `services.py`, and may return a complete `Response`. `p2pmods.node.api.control` imports their
modules, and authenticates a request before it calls one of them.
"""
