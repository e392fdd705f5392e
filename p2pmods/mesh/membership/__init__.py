"""Tracks which nodes are in the swarm, what role they have and how to reach them.

Open `roles_driver.py` first, then `swim_driver.py`. They drive `protocol/roles` and `protocol/membership`.
`node_records.py` looks up addresses, and `address_check.py` guards against forged ones. `introductions.py` asks a
node that cannot be dialed to dial this one. `bans.py` lists the peers to avoid, `fallback_peers.py` picks the peers
to query directly, and `machine_names.py` exchanges machine names.
"""
