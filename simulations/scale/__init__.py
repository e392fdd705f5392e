"""Thousands of nodes, each with the product's own machines, on the virtual network. docs/scale.md has the results."""
