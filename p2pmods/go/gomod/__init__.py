"""Go's formats and rules, without I/O: module paths, versions, go.mod, go.sum, GOPROXY and module zips.

Start with `module.py`, whose `ModuleVersion` and `FileKey` are used everywhere. Most other modules are ports of one
part of golang.org/x/mod or cmd/go, which their docstrings name. `zipcheck.py` is the strict zip reader; it builds on
`zipdirectory.py`, `zip_entry_hashing.py` and `inflate.py`.
"""
