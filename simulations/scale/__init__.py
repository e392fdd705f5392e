"""Thousands of simulated nodes that run the product's state machines. docs/internals/scaling.md has the results.

Start with `scenarios.py`, which lists what is simulated, then `run.py`, which runs one scenario and measures it.
`disruptions.py` injects faults, and `table.py` and `plot.py` present the results. docs/glossary.md defines director,
leaf, home and lease.
"""
