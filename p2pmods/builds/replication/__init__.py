"""Keeps the files that projects need before a build asks for them: this machine's projects, and its teammates'.

A cache that only has earlier downloads fails when a needed file is on a laptop that has left. So each member of a
team announces a signed *catalog*, which lists the files of its projects in *sets*, and other members copy those sets.

`missing_files.py` works out what this machine's projects lack, and `keeper.py` fetches it. For a team, start with
`replicator.py`, which announces those projects and copies the teammates' ones:

- `exchange.py` gossips the members' catalogs, and `team.py` saves them.
- `plan.py` works out what to announce and what to keep, using the rules in `p2pmods.protocol.replication`.
- `team_needs.py` passes on the files of absent members, and `confirmations.py` asks who keeps a file.
- `departure.py` deletes the private copies when this machine leaves the team.
- `toolchains.py` chooses the Go toolchains that this machine would need for them, which `keeper.py` fetches.
- `copier.py` downloads the files from peers. `seed_queue.py` gives it the extra files that peers ask a seed to copy.

`cache_filler.py` puts the private modules that `go` gets from Git into Go's own module cache, and
`cache_collector.py` stores those that `go` has fetched. `cache_observer.py` tells both what the caches have, and
`cache_needs.py` what they should have. `cache_remover.py` takes back the added files that `cache_listings.py` finds
in no go.sum.

`extras.py` lists the files that are kept besides those of projects.
`gate.py` decides when any of this may run, and `teammates.py` when a missing file is worth another attempt.
"""
