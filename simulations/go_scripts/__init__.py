"""Go's own script tests, with a node in front of their proxy. `__main__.py` describes the comparison."""
