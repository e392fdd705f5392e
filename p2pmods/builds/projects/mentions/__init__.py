"""Searches a project for the owners that it may call private.

A project can set GOPRIVATE in any file and any syntax, so no file is parsed. An owner is *mentioned* if it appears in
a text file that also contains GOPRIVATE, GONOPROXY or GONOSUMDB.

`owners.py` defines owners, and `file_text.py` finds them in one file. `tree_search.py` searches a working tree, and
`commit_search.py` searches commits.
"""
