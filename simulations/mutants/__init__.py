"""Mutation testing of the code that sends module paths, deletes files or verifies them.

`targets.toml` lists that code and its tests, and `equivalent.toml` the mutants that change no behavior.
`operators.py` lets cosmic-ray choose the mutants, and `ranking.py` chooses their tests. `trial.py` runs those in the
sandbox of `sandbox.py`, where `plugin.py` reports on them.
"""
