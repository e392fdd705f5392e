"""The directory: a distributed index of which nodes have, or are downloading, each module version.

The index is spread over the directors, the swarm's supernodes (see `roles/machine.py`, which also explains leaves and
crowd mode). A *key* is the keyed hash of a file's name, and three directors, its *homes*, store its entries.

Start with `home.py`, which explains leases and claims. `claimant.py` is the other side of that exchange, and
`messages.py` defines what the two send each other. The remaining files are:

- `rendezvous.py`: assigns each key to its homes.
- `lease.py`, `key_state.py`, `renewals.py`, `claim_pacing.py`: a home's state for the leases that it tracks.
- `home_selection.py`, `slow_peer.py`, `bans.py`: which home a claimant asks, and when it gives up on a peer.
- `advertiser.py`, `advert_log.py`: how a node advertises its files to their homes.
- `providers.py`, `leaf_index.py`: how homes and directors store those advertisements.
- `lookup.py`: finds the providers of many zips at once, without claiming them.
- `replication_queue.py`: the files that a seed has been asked to replicate.
- `actions.py`, `limits.py`: the outputs of the state machines, and their limits.

Nothing here does I/O; the drivers are in `p2pmods/mesh/directory`.
`docs/internals/protocol/directory.md` is the specification.
"""
