"""Small data structures and pure helpers, with no I/O and no trio.

The modules are independent, so open whichever you need first: `bounded_dict.py` (a size-limited dict),
`token_bucket.py` (rate limits), `listeners.py` (subscriptions to events), `addresses.py` (IP addresses) or
`redact.py` (hiding secrets in URLs).
"""
