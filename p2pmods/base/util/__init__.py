"""Small data structures and pure helpers, with no I/O and no trio.

Open whichever module you need first: `bounded_dict.py` (a size-limited dict),
`token_bucket.py` (rate limits), `listeners.py` (subscriptions to events), `addresses.py` (IP addresses),
`redact.py` (hiding secrets in URLs) or `host_text.py` (hiding those in error output).
"""
