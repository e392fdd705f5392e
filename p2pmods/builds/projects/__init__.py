"""The projects that this machine builds, and the files that they need.

Sessions add projects to `registry.py`. `follower.py` keeps their needs up to date, using `working_tree.py` for a
working tree and `repository_needs.py` for commits. `used_files.py` records the other files that commands use.
`inventory.py` knows which needed files the node has, and `reports.py` reports on them. `p2pmods.builds.replication`
fetches the rest.

`needs.py` and `committed_needs.py` choose among the files in go.sum. `large_graphs.py` finds the exceptions.
`path_review.py` withholds the paths that may be private, for the reasons in `withheld_reasons.py`. Its sources are
`privacy_hints.py` and `cached_copies.py`.

`known_project.py` has the entries of the registry, `projects_file.py` saves them, and `overflow.py` limits them.

`location.py` finds the repository of a project or a command, and `exclusions.py` has the local and the removed ones.
`source_trees.py` finds the modules of a directory or a commit for `p2pmods get`.

For Go's own module cache, `cache_writer.py` adds files, `cache_history.py` remembers what it has had,
`clone_infos.py` reads commit times from its clones, and `placeholders.py` removes made-up `.info` files.
`known_caches.py` lists these caches.
"""
