"""Background work that keeps the store healthy.

Start with `tasks.py`, which runs all of it: the scan of Go's module cache, the verification queue, the scrub (which
looks for damaged files) and the disk checks. `disk_limit.py` evicts zips when the store grows too large,
`deduplication.py` shares their space with Go's module cache, and `limits.py` has the intervals.
"""
