"""Withholds the module paths that may be private.

`path_review.py` decides, for the reasons in `withheld_reasons.py`. `cached_copies.py` tells it what `go` has cloned.
"""
