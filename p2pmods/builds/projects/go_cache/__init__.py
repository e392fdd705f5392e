"""Works on Go's own module caches, which `known_caches.py` lists.

`direct_files.py` finds the files that `go` does not request from the node, and `cache_writer.py` adds files.
`cache_history.py` remembers what a cache has had, `clone_infos.py` reads commit times from its clones, and
`placeholders.py` removes made-up `.info` files. `added_files.py` recognizes the files that were added unasked, and
`addition_notes.py` tells the node about those of a command.
"""
