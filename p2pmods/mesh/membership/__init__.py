"""Tracks which nodes are in the swarm, what role they have and how to reach them.

A node is either a director, which accepts connections and keeps part of the directory, or a leaf, which uses the
directory through links to directors.

Open `roles_driver.py` first, then `swim_driver.py`. They drive `protocol/roles` and `protocol/membership`.
`node_records.py` looks up addresses, and `address_check.py` guards against forged ones. `introductions.py` asks a
node that cannot be dialed to dial this one. `bans.py` lists the peers to avoid, `fallback_peers.py` picks the peers
to query directly, `machine_names.py` exchanges machine names, and `teammate_status.py` tracks who is on a VPN or is
not uploading.
"""
