"""The attempts of one search for one file, with a module for each kind of source. `search.py` defines their order.

Each public async method is one attempt, and returns a `SourceOutcome`. Attempts can run in parallel. They know of
each other only through the error that a failed one has recorded.

- `local.py` and `upstream.py` are all that a node without peers needs.
- `optional.py` has the interface for further sources, such as a bucket.
- `swarm.py` asks peers for public modules, and `team.py` asks teammates for private ones.
- `early_lookup.py` verifies a possibly private path, so that the public swarm may be asked for its zip.
- `shared.py` lets searches for the same file share one result.
"""
