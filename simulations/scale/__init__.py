"""Thousands of simulated nodes that run the product's state machines. docs/internals/scaling.md has the results."""
