"""The `year` scenario: whatever happens to a team in a year, its nodes must not lose the last copy of a module.

Start with `runner.py`. `history.py` generates the events, `team.py` plays them on the machines of `day`, and
`oracle.py` judges the result. `origins.py` has the modules and their servers, and `disks.py` the data directories.
`homes.py` moves directories. `clocks.py` moves the time, which `shifted_time.py` shows to the nodes.
"""
