"""Directors and leaves: which of the two a node is, whom it keeps links to, and whom it still looks for.

docs/protocol/membership.md has the rules.
"""
