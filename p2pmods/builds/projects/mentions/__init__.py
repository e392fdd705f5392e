"""Searches a project for the module paths that it may call private.

A project can set GOPRIVATE, GONOPROXY or GONOSUMDB in any file and any syntax. A value that is written out *mentions*
the owners that it names, and the paths that its globs match. Any other value mentions each owner in the text around
it.

`values.py` reads one value, `passages.py` chooses the text around it, and `file_text.py` searches one file.
`owners.py` defines owners and the result. `tree_search.py` searches a working tree, and `commit_search.py` searches
commits.
"""
