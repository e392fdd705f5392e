"""Compares a node with the `go` command alone, in generated projects and Go settings. It needs Linux, Git and make.

Two laptops play the same history, and only one of them has p2pmods. No server may receive a private module path from
that laptop unless it also receives the path from the other, and every command that works without p2pmods must work
with it. The node must also prefetch the public modules, and serve them to a teammate during an outage. Start with
`histories.py`. `promises.py` has the limits of both promises, and `first_day.py` plays a whole team's first day.
`new_owners.py` varies the commit that names a pattern, and `pattern_files.py` its file and its syntax.
"""
