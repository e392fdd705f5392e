"""The projects that this machine builds, and the files that they need.

To build offline, a project must have its dependencies on this machine before the outage begins. So the node remembers
each project that a command uses, and works out its *needs*: the module files and toolchains that `go` would download
for it.

Sessions add projects to the list in `known`. `follower.py` keeps their needs up to date, using `repository_needs.py`
for their commits. `reports.py` and `gaps.py` say what is missing, and `p2pmods.builds.replication` fetches it.
`change_detector.py` and `new_worktrees.py` notice sooner what Go's module cache needs.

- `git` reads repositories, and `requirements` turns their go.mod and go.sum files into needs.
- `mentions` finds the owners that a project may call private, and `review` withholds the doubtful paths.
- `retention` tracks the files that must be kept.
- `go_cache` works on Go's own module caches.
"""
