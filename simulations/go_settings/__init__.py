"""Compares a node with the `go` command alone, under generated Go settings. It needs Linux, Git and make.

Two laptops play the same history, and only one of them has p2pmods. No server may receive a private module path from
that laptop unless it also receives the path from the other, and every command that works without p2pmods must work
with it. Start with `histories.py`.
"""
