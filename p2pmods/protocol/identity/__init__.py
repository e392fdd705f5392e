"""The identities of nodes and swarms.

Start with `key.py`, which defines a node's key, ID and signatures. `records.py` has the signed record in which a node
publishes its addresses. `swarm.py` derives a swarm's keys from its shared secret, and `certificate.py` turns both
into the TLS certificates that authenticate links.
"""
