"""Go's own formats and rules.

- `gomod/` has the rules for paths, versions, go.mod, go.sum and zips.
- `sumdb/` parses and verifies the data of a checksum database.
- `gocmd/` runs the user's `go` command, and reads its settings, arguments and project files.
"""
