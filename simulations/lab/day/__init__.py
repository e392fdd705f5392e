"""The `day` scenario: a team does a random day's work, and must be able to repeat it during an outage.

Start with `runner.py`. `catalog.py` has the public modules, `site.py` the machines and their network, `work.py` the
day and the record of it, and `outage.py` the checks that follow from that record. `fetched_commits.py` adds the
commits that members first build during the outage.

`twin.py` runs one member's commands with `go` alone too, and `twin_rules.py` compares the results. `troubled_work.py`
gives that member more work, with the repositories of `monorepo.py` and the faults of `trouble.py`. `mishaps.py` adds
typos, expired logins and the like, with the repositories of `library.py`. `cache_work.py` adds moved tags, hotfixes
and deleted caches.

`side_effects.py` adds the events in which p2pmods could do harm unnoticed, and `side_effect_rules.py` judges them.
`login_use.py`, `environments.py` and `leftovers.py` observe the logins, the programs under `run` and the disk.

`git_down/` is a part of its own, in which only the Git host fails.

`company.py` has the private paths. `laptop.py`, `logins.py` and `toolchain.py` have a machine's user and its Go.
"""
