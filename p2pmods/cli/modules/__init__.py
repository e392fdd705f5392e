"""The module handling behind `get`, `publish`, `export` and `import`.

Start with `get_plan.py`, which turns the targets of `get` (parsed by `targets.py`) into files to download.
`get_download.py` downloads them, and `get_with_go.py` then lets the `go` command find the rest. `publish` reads a
module with `source_tree.py` and packs it with `make_zip.py`. `export` and `import` use `proxy_tree.py`, a directory
in the layout of a module proxy, and `export_index.py` writes its version lists. `moved_contents.py` keeps what a
later export would overwrite.

`get_repository.py` repeats the steps of `get` for the other modules and branches of a directory.
"""
