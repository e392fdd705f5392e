"""Thousands of simulated nodes that run the product's state machines. docs/internals/scaling.md has the results.

Start with `scenarios.py`, which lists what is simulated, then `run.py`, which runs one scenario and measures it.
"""
