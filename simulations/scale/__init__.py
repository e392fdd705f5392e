"""Thousands of simulated nodes that run the product's state machines. docs/internals/benchmarks.md has the results.

Start with `scenarios.py`, which lists what is simulated, then `run.py`, which runs one scenario and measures it.
`disruptions.py` injects faults, and `table.py` and `plot.py` present the results. docs/internals/protocol/index.md
defines director, leaf, home and lease.
"""
