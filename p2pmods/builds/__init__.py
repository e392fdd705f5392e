"""Follows this machine's `go` commands, and prepares what later builds will need.

- `projects/` identifies the commands, and learns which files their projects need.
- `replication/` keeps those files, and copies of the files that teammates' projects need.
- `buildcache/` shares compiled packages within a team.
"""
