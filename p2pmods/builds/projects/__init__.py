"""The `go` commands that run on this machine, and the projects that they build.

A session holds what the node knows about one command (`sessions.py`, `session_stats.py`). `go_sessions.py` opens one
for each local `go` process that connects, using `client_process.py` and `project_read_threads.py`.
`build_watcher.py` finds the builds that never connect, using `build_processes.py` and `build_start_detector.py`.

Both add projects to `registry.py`. `follower.py` keeps their needs up to date, using `working_tree.py` for a
working tree and `repository_needs.py` for commits. `used_files.py` records the other files that commands use.
`inventory.py` knows which needed files the node has, and `reports.py` reports on them. `p2pmods.builds.replication`
fetches the rest.

`location.py` finds the repository of a project or a command, and `exclusions.py` has the local and the removed ones.
`source_trees.py` finds the modules of a directory or a commit for `p2pmods get`.
"""
