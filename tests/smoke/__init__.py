"""The smoke test, which installs p2pmods for the current user. Only `python -m tests.smoke` runs it."""
