"""Compiled packages, shared in swarms of the user's own by writing them into go's build cache beside a running go.

Start with `build_cache.py`. Nothing here is in go's way: what comes late, or not at all, go compiles as ever.
"""
